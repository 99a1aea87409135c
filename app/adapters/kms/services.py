"""The configured key services, and a cache of their recent responses.

A response is asked for again after KEY_FRESH_SECONDS. While a service does not respond, reads continue with its last
responses for KEY_KEPT_SECONDS; writes end at once, so that nothing is encrypted under a key that may be lost. Material
that a service refuses is evicted from the cache.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

import gevent
from gevent.lock import BoundedSemaphore

from app.core import limits
from app.core.errors import Unavailable
from app.core.key_services import HeldMaterial
from app.ports.key_services import CredentialsRefused, KeyRefused, KeyService

Report = Callable[[str, str], object]
UNANSWERED: Final = "key service does not answer"
REFUSED: Final = "key service refuses a key"
NOT_RENEWED: Final = "key service token not renewed"
_NEVER: Final = float("-inf")


class _Answer:
    """A cached response of a key service.

    `secret`: b"" for none. `at`: when it was received. `asking`: held during a request to the service.
    """

    __slots__ = ("asking", "at", "secret")

    def __init__(self) -> None:
        self.secret = b""
        self.at = _NEVER
        self.asking = BoundedSemaphore()


class ConfiguredKeyServices:
    """See KeyServices. One per process. `monotonic()`: seconds. `report`: gets an event and its reason when a service
    stops responding, when it responds again, and when it refuses a key."""

    def __init__(self, services: Mapping[str, KeyService], monotonic: Callable[[], float], report: Report) -> None:
        self._services = services
        self._monotonic = monotonic
        self._report = report
        self._answers: OrderedDict[HeldMaterial, _Answer] = OrderedDict()
        self._refused: set[HeldMaterial] = set()
        self._silent: dict[str, tuple[float, str]] = {}  # service -> when it did not respond, and why
        self._expiry: dict[str, float] = {}  # service -> when its token expires
        self.token_warnings: dict[str, str] = {}  # by service, as of the last `keep_access`

    def create(self, service: str, key: str) -> HeldMaterial:
        """See KeyServices."""
        held = HeldMaterial(service, key, self._service(service).create(key))
        self._service(service).decrypt(key, held.ciphertext)  # a key that only encrypts would lose what it encrypts
        return held

    def open(self, held: HeldMaterial, *, writing: bool) -> bytes:
        """See KeyServices."""
        response = self._answer(held)
        age = self._monotonic() - response.at
        if age >= limits.KEY_FRESH_SECONDS:
            if writing or age >= limits.KEY_KEPT_SECONDS:
                self._ask(held, response)
            elif not response.asking.locked():
                gevent.spawn(self._ask_quietly, held, response)
        return response.secret

    def renew(self, wanted: Iterable[HeldMaterial]) -> None:
        """Have responses for all of these, none older than KEY_RENEWED_SECONDS while the service responds; forget those
        that are too old for use. Called every minute, as each worker has to know what any client may read next."""
        for held in islice(wanted, limits.KEYS_RENEWED_MAX):
            response = self._answer(held)
            if self._monotonic() - response.at >= limits.KEY_RENEWED_SECONDS:
                self._ask_quietly(held, response)
        oldest = self._monotonic() - limits.KEY_KEPT_SECONDS
        for held, response in list(self._answers.items()):
            if response.at < oldest and not response.asking.locked():
                del self._answers[held]

    def keep_access(self) -> None:
        """Have every service keep accepting this server. Called every KEY_ACCESS_SECONDS."""
        for name, service in self._services.items():
            try:
                seconds = service.keep_access()
            except (KeyRefused, Unavailable) as error:
                if isinstance(error, CredentialsRefused):
                    self._expiry[name] = self._monotonic()
                    self.token_warnings[name] = f"the key service {name} rejects the credentials"
                self._report(NOT_RENEWED, f"{name}: {error}")
                continue
            before = self._expiry.pop(name, None)
            self.token_warnings.pop(name, None)
            if seconds is None:
                continue
            self._expiry[name] = expiry = self._monotonic() + seconds
            is_extended = before is None or expiry > before + limits.KEY_ACCESS_SECONDS / 2
            if seconds < (limits.KEY_ACCESS_SECONDS * 2 if is_extended else limits.KEY_TOKEN_WARNING_SECONDS):
                self.token_warnings[name] = f"the token for the key service {name} expires in {int(seconds)} s"
                self._report("key service token expires", f"{name}: in {int(seconds)} s; replace the token in its file")

    def token_seconds(self) -> dict[str, float]:
        """By service, the seconds until its token expires; without those whose expiry is unknown or never."""
        return {name: max(0.0, expiry - self._monotonic()) for name, expiry in self._expiry.items()}

    def _answer(self, held: HeldMaterial) -> _Answer:
        response = self._answers.get(held)
        if response is None:
            response = self._answers[held] = _Answer()
            while len(self._answers) > limits.SECRETS_OPEN_MAX:
                self._answers.popitem(last=False)
        return response

    def _ask(self, held: HeldMaterial, response: _Answer) -> None:
        """Have a fresh response. Requests that need the same one wait for the first of them."""
        with response.asking:
            now = self._monotonic()
            if now - response.at < limits.KEY_FRESH_SECONDS:
                return
            at, reason = self._silent.get(held.service, (_NEVER, ""))
            if now - at < limits.KEY_RETRY_SECONDS:
                raise Unavailable(reason)
            try:
                response.secret = self._decrypt(held)
            except KeyRefused as error:
                response.secret, response.at = b"", _NEVER
                if held not in self._refused:
                    self._refused.add(held)
                    self._report(REFUSED, f"{held.service}: {error}")
                raise
            except Unavailable as error:
                if not reason:
                    self._report(UNANSWERED, f"{held.service}: {error}")
                self._silent[held.service] = self._monotonic(), str(error)
                raise
            response.at = now
            self._refused.discard(held)
            if self._silent.pop(held.service, None):
                self._report("key service answers again", held.service)

    def _decrypt(self, held: HeldMaterial) -> bytes:
        """Rejected credentials count as an outage: cached keys stay in use, and clients get a 503 to retry."""
        try:
            return self._service(held.service).decrypt(held.key, held.ciphertext)
        except CredentialsRefused as error:
            raise Unavailable(str(error)) from error

    def _ask_quietly(self, held: HeldMaterial, response: _Answer) -> None:
        try:
            self._ask(held, response)
        except (KeyRefused, Unavailable):
            return  # the next caller asks again, and gets the reason

    def _service(self, name: str) -> KeyService:
        found = self._services.get(name)
        if found is None:
            raise KeyRefused(f"the setting kms_services has no service named {name}")
        return found
