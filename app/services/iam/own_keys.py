"""The access keys that external users create for themselves. They are service accounts with an expiration."""

from app.core import limits
from app.core.cluster import User
from app.core.cluster.state import ServiceTerms
from app.core.errors import CommandRefused, Unavailable
from app.services.context import CommandSubmitter, RequestContext
from app.services.iam.iam import CreatedKey
from app.services.iam.identity_import import Sealing
from app.services.iam.minio_identities import MinioIdentities
from app.services.iam.sts import signed_in_user

_DAY_MS = 86_400_000


class OwnKeys:
    """The keys of the caller. Raises AccessDenied as `signed_in_user`, CommandRefused, Unavailable and Full."""

    def __init__(self, commands: CommandSubmitter, sealing: Sealing, call: RequestContext) -> None:
        account, self._user = signed_in_user(commands.cluster.state(), call)
        self._identities = MinioIdentities(commands, sealing, account.name)
        self._date = commands.date()
        self._now_ms = max(call.now_ms, self._date.now_ms)

    def all(self) -> list[User]:
        """The service accounts, expired ones included."""
        return self._identities.service_accounts().get(self._user.unique_id, [])

    def find(self, access_key: str) -> User:
        """Raises NoSuchEntity, also for a key of another user."""
        key = self._identities.find_service_account(access_key)
        if key is None or key.service.parent != self._user.unique_id:
            raise CommandRefused("NoSuchEntity", f"You have no access key {access_key[:128]}.")
        return key

    def create(self, name: str, days: int) -> CreatedKey:
        """Create a key, and delete the caller's expired ones."""
        if not self._date.is_trusted:  # the key could last for years
            raise Unavailable(f"no key can be created, because {self._date.doubt}")
        for key in self.all():
            if key.service.expires_ms <= self._now_ms:
                self._identities.remove_user(key)
        if len(self.all()) >= limits.OWN_KEYS_MAX:
            raise CommandRefused("LimitExceeded", f"You can have {limits.OWN_KEYS_MAX} access keys. Delete one first.")
        terms = ServiceTerms(self._user.unique_id, expires_ms=self._now_ms + days * _DAY_MS, name=name)
        return self._identities.create_service_account(terms, "", "")

    def delete(self, access_key: str) -> None:
        self._identities.remove_user(self.find(access_key))
