"""Translates MinIO's way of starting, `server /data --address :9000` with MINIO_ variables, into settings."""

import argparse
import os
import re
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from app.cli.minio_start import services
from app.cli.minio_start.environment import read_options, variables_of
from app.cli.minio_start.options import OPTIONS, REFUSED, TRANSLATED, find_option, parse_setting, shown, switch
from app.cli.minio_start.result import MinioForm
from app.config import values as form
from app.config.minio_credentials import minio_root_keys, minio_secret
from app.config.settings import CONFIG_VARIABLE, DEV_SECRET_KEY, SETTINGS, SettingsError
from app.config.values import Bind
from app.config.volume import choose_data_dir, find_data_dir
from app.core.limits import DEVICES_MAX
from app.runtime.minio_drives import HIDDEN, MINIO_SYSTEM
from app.runtime.pem_files import read_authority_folder
from app.runtime.presence import exists

S3_PORT: Final = 9000
CONSOLE_PORT: Final = 9001
IMAGE_VARIABLE: Final = "REPLACED_IMAGE"
"""The image for MinIO's users sets it to "minio" or, if it is started without a command, to "bitnami"."""
_IMAGE_VOLUMES: Final = (Path("/bitnami/minio/data"), Path("/data"))
_ROOT_CERTIFICATES: Final = "/root/.minio/certs"
_STARTING_VARIABLES: Final = {"VOLUMES", "CONFIG_ENV_FILE", "OPTS", "DEFAULT_BUCKETS", "ROOT_USER", "ROOT_USER_FILE"}
_LOCATING_VARIABLES: Final = {CONFIG_VARIABLE, "ZAPFS_DEVICES", "ZAPFS_DEVICE"}
_EARLIER_OPTIONS: Final = re.compile(
    r"--.*|(CONSOLE_)?ADDRESS|VOLUMES|(SITE_)?REGION(_NAME)?|DOMAIN|SERVER_URL|(ROOT_(USER|PASSWORD)|(ACCESS|SECRET)_KEY)"
    r"(_FILE)?"
)
"""Release 0.3.0 ignored all others."""
_NOT_DIRECTORIES: Final = ("start", "stop", "restart", "status", "help", "true", "false")
"""Mistakes that would otherwise start a server on all addresses."""
_SHELL_SYNTAX: Final = re.compile(r"""^[#"'\u2018-\u201f]|\$[\w{(]""")
_IMAGE_KEY_FILE: Final = "kms_master_key"  # MinIO's image sets this name, so it appears in copied environments
_RANGE: Final = re.compile(r"\{([0-9]{1,9})\.\.\.([0-9]{1,9})\}")
_STRONG_PASSWORD_CHARS: Final = 16
_STRONG_PASSWORD_DISTINCT_CHARS: Final = 8


def translate(given: argparse.Namespace, flags: Mapping[str, str], environ: Mapping[str, str]) -> MinioForm:
    """The result has no settings unless the server is started in MinIO's way. `flags`: see `split_flags`. Writes
    nothing. Raises SettingsError."""
    variables, image = variables_of(environ), environ.get(IMAGE_VARIABLE, "")
    if not (given.directories or flags or image or _starts_by_variables(given, environ)):
        return MinioForm(notices=_unapplied(list(variables), "the command names no directory as MinIO's does"))
    found = MinioForm({"minio_compatibility": True})
    found.notices.append("started with MinIO's arguments: minio_compatibility is on, and MinIO's default ports apply")
    try:
        is_earlier = not image and _has_earlier_layout(given, environ, variables)
        if is_earlier:
            values = {name: value for name, value in {**variables, **flags}.items() if _EARLIER_OPTIONS.fullmatch(name)}
            found.notices += _unapplied(list(variables.keys() - values), "the installation has the layout of 0.3.0")
        else:
            values = services.active_options({**read_options(environ), **flags})
        found.settings |= _storage(given, environ, values)
    except ValueError as error:
        raise SettingsError([str(error)]) from None
    if image == "bitnami":
        values.setdefault("CONSOLE_PORT_NUMBER", str(CONSOLE_PORT))
        values.setdefault("CERTS_DIR", "/certs")
    mistakes = _classify(values, found)
    for part in (
        *(_plain_options, _addresses, _buckets, _master_key, partial(_credentials, environ)),
        partial(_certificates, is_earlier=is_earlier),
        *(services.translate_oidc, services.translate_ldap, services.translate_webhooks, partial(_merge, environ)),
    ):
        try:
            part(values, found)
        except (OSError, ValueError) as error:
            mistakes.append(str(error))
    if mistakes:
        raise SettingsError(list(dict.fromkeys(mistakes)))
    return found


def _starts_by_variables(given: argparse.Namespace, environ: Mapping[str, str]) -> bool:
    """Whether a plain `server` is meant in MinIO's way: nothing indicates an installation in ZapFS's own."""
    return not (
        _STARTING_VARIABLES.isdisjoint(variables_of(environ))
        or any(vars(given).get(name) for name in SETTINGS)
        or environ.keys() & {"ZAPFS_ROOT_ACCESS_KEY", "ZAPFS_DEV"}
        or _default_volume(given, environ) is None
        or _has_earlier_layout(given, environ, {})
    )


def _unapplied(names: Sequence[str], reason: str) -> list[str]:
    known = ", ".join(shown(name) for name in sorted(names) if find_option(name))
    return [f"warning: NOT APPLIED, because {reason}: {known}. See docs/reference/minio.md"] if known else []


def _classify(values: Mapping[str, str], found: MinioForm) -> list[str]:
    """Note the options that have no effect; returns the refusals."""
    refusals, harmless, unknown = [], [], []
    for name, value in sorted(values.items()):
        if (option := find_option(name)) is None:
            unknown.append(shown(name))
        elif option.kind == REFUSED and not re.fullmatch(option.unless, value.strip(), re.IGNORECASE):
            refusals.append(f"{shown(name)} is not supported, so remove it: {option.advice}")
        elif option.kind != TRANSLATED:
            harmless.append(shown(name))
    for text, names in (("not needed by ZapFS", harmless), ("not settings of MinIO's server", unknown)):
        found.notices += [f"{text}, and ignored: {', '.join(names)}"] if names else []
    return refusals


def _plain_options(values: Mapping[str, str], found: MinioForm) -> None:
    if url := re.fullmatch(r"(https?://[^/]+)/console/.+", values.get("BROWSER_REDIRECT_URL", "").strip()):
        values = {**values, "BROWSER_REDIRECT_URL": url[1]}
        found.notices.append(
            f"warning: MINIO_BROWSER_REDIRECT_URL: the console is at {url[1]}/console/, and a proxy must keep that path"
        )
    for option in OPTIONS:
        for name in option.names.split() if option.setting else ():
            if name in values:
                found.settings[option.setting] = parse_setting(option.setting, name, values[name], option.convert)
    if "API_STALE_UPLOADS_EXPIRY" in values:
        found.notices.append(
            "MINIO_API_STALE_UPLOADS_EXPIRY applies to a store that release 0.6.0 or later created in MinIO's place; "
            "for others, set ZAPFS_UPLOAD_EXPIRY_S"
        )
    if switch(values, "--anonymous"):
        found.settings["log_level"] = "error"  # the lines of requests have names and addresses
    if found.settings.get("encrypt_by_default"):
        found.notices.append(
            "MINIO_KMS_AUTO_ENCRYPTION applies to new buckets; for others, run `mc encrypt set sse-s3`"
        )


def _merge(environ: Mapping[str, str], _: Mapping[str, str], found: MinioForm) -> None:
    """ZapFS's own variables add to the lists, and correct the values that are derived."""
    if environ.keys() & {"ZAPFS_IAM_MASTER_KEY", "ZAPFS_IAM_MASTER_KEY_FILE"}:
        found.settings.pop("iam_master_key", None)
    for name in ("buckets", "notification_targets", "oidc_issuer", "identity_ca_file"):
        if name in found.settings and (own := environ.get(f"ZAPFS_{name.upper()}")):
            value = SETTINGS[name].metadata["parse"](own)
            found.settings[name] = found.settings[name] + value if isinstance(value, tuple) else value


def _buckets(values: Mapping[str, str], found: MinioForm) -> None:
    if entries := re.findall(r"[^,;\s]+", values.get("DEFAULT_BUCKETS", "")):
        names, levels = (
            (entry.partition(":")[0] for entry in entries),
            (one for one in entries if one.partition(":")[2]),
        )
        found.settings["buckets"] = parse_setting("buckets", "DEFAULT_BUCKETS", ",".join(names))
        found.settings["anonymous_access"] = parse_setting("anonymous_access", "DEFAULT_BUCKETS", ",".join(levels))


# --- directories


def _default_volume(given: argparse.Namespace, environ: Mapping[str, str]) -> Path | None:
    """None if ZapFS's own flags or settings file may name the directories."""
    if given.data_dir or given.devices or given.device or given.config or environ.keys() & _LOCATING_VARIABLES:
        return None
    volume = form.path(environ.get("ZAPFS_DATA_DIR", "").strip() or "data")
    if IMAGE_VARIABLE not in environ or volume not in _IMAGE_VOLUMES:
        return volume
    used = (one for one in _IMAGE_VOLUMES if exists(one / MINIO_SYSTEM) or _is_installed(one))
    return next(used, _IMAGE_VOLUMES[0] if os.path.exists("/bitnami") else volume)  # it exists only as a mount


def _is_installed(volume: Path) -> bool:
    return os.path.lexists(find_data_dir(volume) / "zapfs.json")


def _has_earlier_layout(given: argparse.Namespace, environ: Mapping[str, str], variables: Mapping[str, str]) -> bool:
    """Whether the volume that release 0.3.0 would use has files outside the hidden directory."""
    volumes = _expand(given.directories or variables.get("VOLUMES", "").split())
    volume = volumes[0] if volumes else _default_volume(given, environ)
    return len(volumes) <= 1 and volume is not None and choose_data_dir(volume).name != HIDDEN


def _storage(given: argparse.Namespace, environ: Mapping[str, str], values: Mapping[str, str]) -> dict[str, Any]:
    listed = next((values[name].split() for name in ("ARGS", "VOLUMES", "ENDPOINTS") if name in values), [])
    for word in () if given.directories else (*listed, values.get("DATA_DIR", "")):
        if _SHELL_SYNTAX.search(word) and not os.path.lexists(word):  # the data would be outside the mounted volume
            raise ValueError(
                f"{shown('VOLUMES' if word in listed else 'DATA_DIR')}: {word} would become the name of a directory; "
                "write the path without quotes, variables or a comment"
            )
    directories = _expand(given.directories or listed or ([values["DATA_DIR"]] if "DATA_DIR" in values else []))
    if (
        listed
        and _expand(listed) != directories
        and not any(map(_is_installed, (directories[0], directories[0] / "zapfs-server")))
    ):
        raise ValueError("MINIO_VOLUMES and the command name different directories; remove one of them")
    for directory in directories:
        if len(directories) > 1 and os.path.lexists(directory / MINIO_SYSTEM):
            raise ValueError(
                f"{directory} contains MinIO's data, and only a single drive can be taken over. Start ZapFS "
                "with empty directories, and migrate the buckets from the running MinIO: "
                "see docs/reference/migrating.md"
            )
    if len(directories) == 1:
        if given.data_dir:
            raise ValueError(f"--data-dir and {directories[0]} both name the data directory; remove one of them")
        return {"data_dir": choose_data_dir(directories[0])}
    if not directories:
        return {"data_dir": choose_data_dir(volume)} if (volume := _default_volume(given, environ)) else {}
    if given.devices:
        raise ValueError("--devices and the directory arguments both name the disks; remove one of them")
    for directory in directories:
        if _is_installed(directory):  # an empty store would be created beside it
            raise ValueError(
                f"{directory} is the data directory of a server with one disk. Add disks to it with --data-dir and "
                "--devices: see docs/reference/disks.md"
            )
    return {"data_dir": directories[0] / "zapfs-server", "devices": tuple(str(one / "zapfs") for one in directories)}


def _expand(words: Sequence[str]) -> list[Path]:
    """The directories of arguments such as /data{1...4}."""
    waiting, found = list(reversed(words)), []
    while waiting:
        word = waiting.pop()
        if "://" in word:
            raise ValueError(
                "a URL describes a distributed MinIO deployment. For a cluster, see docs/reference/cluster.md"
            )
        if word.lower() in _NOT_DIRECTORIES:
            raise ValueError(f"unexpected argument {word!r}. If it is the data directory, write ./{word}")
        if (match := _RANGE.search(word)) is None:
            if re.search(r"\{.*\.\..*\}", word) or not word:
                raise ValueError(f"{word!r} is not a directory or a range; write a range as in /data{{1...4}}")
            found.append(form.path(word))
            continue
        numbers = range(int(match[2]), int(match[1]) - 1, -1)
        if not numbers or len(found) + len(waiting) + len(numbers) > DEVICES_MAX:
            raise ValueError(f"{word}: a range must ascend, and a server has at most {DEVICES_MAX} disks")
        waiting += [f"{word[: match.start()]}{number:0{len(match[1])}}{word[match.end() :]}" for number in numbers]
    if len(set(found)) < len(found):
        raise ValueError("a directory is named more than once; name each disk once")
    return found


# --- addresses


def _addresses(values: Mapping[str, str], found: MinioForm) -> None:
    """Without an address the console is on loopback. Beside another S3 port it takes a free port, as MinIO's does, so
    that several servers can run on one machine."""
    default = f":{values.get('API_PORT_NUMBER', S3_PORT)}"
    s3 = _bind("--address", values.get("--address") or values.get("ADDRESS", default))
    default = f"127.0.0.1:{CONSOLE_PORT if s3.port == S3_PORT else 0}"
    if values.get("CONSOLE_PORT_NUMBER", str(s3.port)) != str(s3.port):
        default = f":{values['CONSOLE_PORT_NUMBER']}"
    console = _bind("--console-address", values.get("--console-address") or values.get("CONSOLE_ADDRESS", default))
    if not switch(values, "BROWSER", "on"):  # the admin API remains, for `zapfs admin` on this machine
        console = Bind("127.0.0.1", console.port)
    found.settings |= {"s3_bind": s3, "admin_bind": console}


def _bind(flag: str, text: str) -> Bind:
    host, _, port = text.strip().rpartition(":")
    try:
        if re.match("[A-Za-z]", host):
            host = socket.gethostbyname(host)
        return form.bind(f"{host or '0.0.0.0'}:{port}")  # noqa: S104 -- the meaning of MinIO's ":9000"
    except (OSError, ValueError) as error:
        raise ValueError(f"{flag} {text}: {error}") from None


def _certificate_directory(values: Mapping[str, str], *, is_earlier: bool) -> Path:
    if named := values.get("--certs-dir"):
        return Path(named)
    if named := values.get("--config-dir"):
        return Path(named, "certs")
    if "CERTS_DIR" in values and os.path.lexists(values["CERTS_DIR"]):
        return Path(values["CERTS_DIR"])
    own = Path(os.path.expanduser("~/.minio/certs"))
    if not (is_earlier or os.path.lexists(own)) and b" /root/.minio" in Path("/proc/self/mounts").read_bytes():
        return Path(_ROOT_CERTIFICATES)  # in a container that does not run as root
    return own


def _certificates(values: Mapping[str, str], found: MinioForm, *, is_earlier: bool) -> None:
    directory = _certificate_directory(values, is_earlier=is_earlier).absolute()
    try:
        folders = [directory, *sorted(one for one in directory.iterdir() if one.name[0] != "." and one.name != "CAs")]
    except (FileNotFoundError, NotADirectoryError):
        folders = []
    except PermissionError:
        if os.path.lexists(directory) or "--certs-dir" in values or str(directory) == _ROOT_CERTIFICATES:
            raise ValueError(
                f"this user cannot read the certificates in {directory}; name a readable directory with --certs-dir"
            ) from None
        folders = []  # another user's home directory
    if folders and os.path.lexists(directory / "public.crt"):
        folders = [one for one in folders[: 1 if is_earlier else None] if os.path.lexists(one / "public.crt")]
        found.settings["tls_certificates"] = tuple(str(one / "public.crt") for one in folders)
        found.settings["tls_keys"] = tuple(str(one / "private.key") for one in folders)
    elif "CERTS_DIR" in values and values.get("SCHEME", "").lower() == "https":
        raise ValueError(f"MINIO_SCHEME is https, so put public.crt and private.key into {values['CERTS_DIR']}")
    elif len(folders) > 1:
        found.notices.append(f"warning: {directory} has no public.crt, so it does not turn on TLS")
    if folders and any(name.startswith("IDENTITY_") for name in values):
        authorities = read_authority_folder(directory / "CAs")
        found.settings |= {"identity_ca_file": found.add_file(authorities)} if authorities else {}


# --- root credentials and the master key


def _credentials(environ: Mapping[str, str], values: Mapping[str, str], found: MinioForm) -> None:
    """Without credentials, a new installation gets generated ones, never MinIO's well-known default."""
    keys = minio_root_keys({shown(name): value for name, value in values.items()})
    has_own = environ.keys() & {"ZAPFS_ROOT_ACCESS_KEY", "ZAPFS_RESTORE_FROM", CONFIG_VARIABLE}
    if (
        keys is None
        and not has_own
        and not os.path.exists("/run/secrets/root_access_key")
        and IMAGE_VARIABLE in environ
    ):
        secrets = {f"MINIO_{name.upper()}_FILE": name for name in ("access_key", "secret_key")}
        keys = minio_root_keys({name: file for name, file in secrets.items() if exists(Path("/run/secrets", file))})
        if keys is None:
            found.notices.append(
                "warning: ZapFS has no default credentials such as minioadmin. A new installation generates random "
                "ones, and an existing one keeps its own. To choose them, set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"
            )
    if keys is None:
        return
    found.settings["root_access_key"] = parse_setting("root_access_key", "ROOT_USER", keys[0])
    found.settings["root_secret_key"] = parse_setting("root_secret_key", "ROOT_PASSWORD", keys[1])
    if _is_weak(*keys):
        found.notices.append(
            f"warning: the root password is short or well known. Use at least {_STRONG_PASSWORD_CHARS} random "
            "characters in MINIO_ROOT_PASSWORD if other machines can reach this server"
        )


def master_key_setting(environ: Mapping[str, str], data_dir: Path) -> dict[str, Any]:
    """For other commands in the server's environment: its master key, if that comes from MinIO's variables."""
    found = MinioForm({"data_dir": data_dir})
    with suppress(ValueError, OSError):  # a command that needs the key reports its absence
        if data_dir.name in (HIDDEN, "zapfs-server"):
            _master_key(read_options(environ), found)
    return found.settings


def _master_key(values: Mapping[str, str], found: MinioForm) -> None:
    """MinIO's static key stays outside the volume, so it becomes the master key."""
    is_mounted = any(os.path.lexists(Path(folder, _IMAGE_KEY_FILE)) for folder in (".", "/run/secrets"))
    if values.get("KMS_SECRET_KEY_FILE") == _IMAGE_KEY_FILE and not (
        is_mounted or "KMS_SECRET_KEY" in values or switch(values, "KMS_AUTO_ENCRYPTION")
    ):
        found.notices.append(f"warning: MINIO_KMS_SECRET_KEY_FILE is ignored, because {_IMAGE_KEY_FILE} does not exist")
        return
    if not (key := minio_secret(["MINIO_KMS_SECRET_KEY"], {shown(name): value for name, value in values.items()})):
        return
    if "data_dir" in found.settings and exists(file := found.settings["data_dir"] / "secrets/master.key"):
        raise ValueError(
            f"MINIO_KMS_SECRET_KEY: this installation has its master key in {file}, so remove the variable. To keep "
            "the key outside the volume, see docs/reference/encryption-keys.md"
        )
    found.settings["iam_master_key"] = parse_setting("iam_master_key", "KMS_SECRET_KEY", key.partition(":")[2])


def _is_weak(user: str, password: str) -> bool:
    return bool(password) and (
        len(password) < _STRONG_PASSWORD_CHARS
        or len(set(password)) < _STRONG_PASSWORD_DISTINCT_CHARS
        or password in (user, DEV_SECRET_KEY)
        or re.search("minio|password", password, re.IGNORECASE) is not None
    )
