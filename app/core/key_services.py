"""Key material that a key service outside ZapFS holds, such as Vault's transit engine or AWS KMS.

The control state has the service's ciphertext in place of material that a master key encrypts: a byte 3, then JSON with
the fields of HeldMaterial, whose names are part of the stored format.
"""

import json
import re
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from app.core.errors import Corrupt

_FORM: Final = b"\x03"  # 1 and 2 are encrypted under a master key
VAULT: Final = "vault"
AWS: Final = "aws-kms"


class HeldMaterial(NamedTuple):
    """Key material that is encrypted by an external key service.

    `service`: its name in the setting kms_services. `key`: the key's name there. `ciphertext`: what the service made
    and can decrypt, as it writes it.
    """

    service: str
    key: str
    ciphertext: str

    def encode(self) -> bytes:
        return _FORM + json.dumps(self._asdict(), separators=(",", ":")).encode()


def held_material(stored: bytes) -> HeldMaterial | None:
    """None for material that a master key encrypts. Raises Corrupt."""
    if stored[:1] != _FORM:
        return None
    try:
        return HeldMaterial(**json.loads(stored[1:]))
    except (ValueError, TypeError) as error:
        raise Corrupt("the key material from a key service cannot be parsed") from error


class ServiceAddress(NamedTuple):
    """The parsed address of a key service.

    `url`: of the service's API. `place`: the mount path of Vault's transit engine, or AWS's region. `options`: of
    the query: ca, namespace, profile.
    """

    kind: str
    url: str
    place: str
    options: Mapping[str, str]


_OPTIONS: Final[Mapping[str, tuple[str, ...]]] = {VAULT: ("ca", "namespace"), AWS: ("ca", "endpoint", "profile")}
_PLACE: Final = {VAULT: r"[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*", AWS: r"[a-z0-9-]{3,64}"}
_LOOPBACK: Final = ("127.0.0.1", "::1", "localhost")


def parse_service_url(url: str) -> ServiceAddress:
    """The address in `vault://HOST:PORT/MOUNT`, `vault+http://127.0.0.1:PORT/MOUNT` or `aws-kms://REGION`. Raises
    ValueError with what is wrong."""
    kind, plain, found = url.partition("://")[0], False, urlsplit(url)
    if kind == f"{VAULT}+http":
        kind, plain = VAULT, True
    if kind not in _OPTIONS or not found.hostname or "@" in found.netloc:
        raise ValueError("its URL must be vault://HOST:PORT/MOUNT or aws-kms://REGION")
    options = {}
    for pair in filter(None, found.query.split("&")):
        name, _, value = pair.partition("=")
        if name not in _OPTIONS[kind] or not value:
            raise ValueError(f"its query string accepts only {', '.join(_OPTIONS[kind])}, each with a value")
        options[name] = unquote(value)
    if not options.get("ca", "/").startswith("/"):
        raise ValueError("ca must be an absolute path")
    place = found.path.strip("/") or "transit" if kind == VAULT else found.netloc
    if not re.fullmatch(_PLACE[kind], place):
        raise ValueError("its URL must end with the transit engine's mount path" if kind == VAULT else "no such region")
    if kind == VAULT:
        api = f"{'http' if plain else 'https'}://{found.netloc}"
    else:
        api = options.get("endpoint", f"https://kms.{place}.amazonaws.com").rstrip("/")
    _check_api(api)
    return ServiceAddress(kind, api, place, options)


def _check_api(api: str) -> None:
    if not re.fullmatch(r"https?://([A-Za-z0-9._-]+|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?", api):
        raise ValueError("its URL must contain HOST or HOST:PORT")
    if api.startswith("http://") and urlsplit(api).hostname not in _LOOPBACK:
        raise ValueError("TLS is required unless the key service is on a loopback address")
