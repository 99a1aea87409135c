"""KMS keys and the master key: managed by administrators, and used to wrap data keys.

Key material is stored encrypted under the master key. Only the keyring returns it decrypted, to wrap and unwrap data
keys. See docs/internals/encryption.md.
"""

import uuid
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster import (
    DEFAULT_KMS_ALIAS,
    SSE_S3_KEY,
    AccessKey,
    Account,
    ClusterState,
    CreateKmsKey,
    KmsKey,
    Reseal,
    Resealed,
    ResealMaterial,
    RotateKmsKey,
    SetKmsKeyState,
)
from app.core.cluster.commands import ScheduleKmsKeyDestruction
from app.core.cluster.restrictions import UNRESTRICTED, Restrictions
from app.core.cluster.site import SEALED_AS as SITE_SECRET
from app.core.cluster.state import (
    CHECKED_KEY_DELETION,
    DELETED,
    DISABLED,
    ENABLED,
    KEY_DESTRUCTION,
    KEY_SERVICES,
    PENDING_DELETION,
)
from app.core.cluster.transitions import reseal
from app.core.encryption import derive_key
from app.core.errors import CommandRefused, Corrupt, S3Error, Unavailable
from app.core.key_services import HeldMaterial, held_material
from app.core.limits import (
    KMS_DELETION_DAYS_MAX,
    KMS_DELETION_DAYS_MIN,
    KMS_MATERIAL_BYTES,
    RESEAL_COMMANDS_MAX,
    RESEAL_SECRETS,
)
from app.ports.key_services import KeyRefused, KeyServices
from app.services.context import CommandSubmitter, ValueRule, value_rules

_DAY_MS: Final = 86_400_000
_RULES: Final[Mapping[str, ValueRule]] = value_rules(
    key_id=(r"[A-Za-z0-9_-]{1,128}", "1..128 letters, digits, '_' or '-'"),
    alias=(r"alias/(?!aws/)[A-Za-z0-9/_-]{1,250}", '"alias/" and letters, digits, "/", "_" or "-", not "alias/aws/…"'),
    description=(r"[^\x00-\x1f\x7f]{0,512}", "up to 512 characters without control characters"),
)
SealMaterial = Callable[[str, int, bytes], bytes]
"""(key id, version, material) -> encrypted material."""


class MaterialHolder(NamedTuple):
    """Who holds key material: a key of a service outside ZapFS, or with "" the master key."""

    service: str = ""
    service_key: str = ""


_MASTER_KEY: Final = MaterialHolder()


class _NoKeyServices:
    """KeyServices of a process that has none."""

    def create(self, service: str, key: str) -> HeldMaterial:
        raise KeyRefused(f"the key service {service} is unavailable: this process has no key services")

    def open(self, held: HeldMaterial, *, writing: bool) -> bytes:
        raise KeyRefused(f"the key service {held.service} is unavailable: this process has no key services")


NO_KEY_SERVICES: Final = _NoKeyServices()


def held_materials(state: ClusterState) -> Iterator[HeldMaterial]:
    """What key services hold for the keys that can be used, newest versions first."""
    keys = [key for key in state.kms_keys.values() if key.enabled]
    for age in range(max((len(key.versions) for key in keys), default=0)):
        for key in keys:
            if age < len(key.versions) and (held := held_material(key.versions[-1 - age])) is not None:
                yield held


def holder_of(key: KmsKey) -> MaterialHolder:
    """Who holds the newest material of a key."""
    held = held_material(key.versions[-1]) if key.versions else None
    return _MASTER_KEY if held is None else MaterialHolder(held.service, held.key)


class KmsKeys:
    """Creates, rotates, disables and deletes KMS keys. Every change is durable on return. Raises CommandRefused
    (NotFoundException, EntityAlreadyExists, InvalidInput, KMSInvalidStateException, KeyServiceRefused), Unavailable,
    Full."""

    def __init__(
        self, commands: CommandSubmitter, seal: SealMaterial, region: str, services: KeyServices = NO_KEY_SERVICES
    ) -> None:
        self._commands = commands
        self._seal = seal
        self._region = region
        self._services = services

    def list_keys(self) -> list[KmsKey]:
        """Every key in order of id. Material stays encrypted."""
        return [key for _, key in sorted(self._commands.cluster.state().kms_keys.items())]

    def ensure(self) -> None:
        """Create the key of SSE-S3 and the default key of SSE-KMS unless they exist. Called at every start."""
        state = self._commands.cluster.state()
        if SSE_S3_KEY not in state.kms_keys:
            self._submit(self._new_key(SSE_S3_KEY, (), "SSE-S3"))
        if DEFAULT_KMS_ALIAS not in state.kms_aliases:
            key_id = str(uuid.UUID(bytes=self._commands.identities.random(16), version=4))
            self._submit(self._new_key(key_id, (DEFAULT_KMS_ALIAS,), "default key of SSE-KMS"))

    def create(
        self, key_id: str = "", alias: str = "", description: str = "", holder: MaterialHolder | None = None
    ) -> KmsKey:
        """Create a key with this id, or with a random one. None: the master key holds its material."""
        if key_id:
            _RULES["key_id"].check("key_id", key_id)
        if alias:
            _RULES["alias"].check("alias", alias)
        _RULES["description"].check("description", description)
        name = key_id or str(uuid.UUID(bytes=self._commands.identities.random(16), version=4))
        key = self._new_key(name, (alias,) if alias else (), description, holder or _MASTER_KEY)
        self._submit(key)
        return key

    def rotate(self, name: str, holder: MaterialHolder | None = None) -> None:
        """Add new material, which encrypts from now on. Earlier material still decrypts what it encrypted, and stays
        where it is. None: who holds the newest material holds the new one too."""
        key = self.find(name)
        version = len(key.versions)
        sealed = self._new_material(key.key_id, version, holder or holder_of(key))
        self._commands.submit(lambda command_id: RotateKmsKey(command_id, key.key_id, version, sealed))

    def set_enabled(self, name: str, enabled: bool) -> None:
        """Enable or disable a key. A disabled key neither encrypts nor decrypts. Either cancels a scheduled
        deletion, until the material is destroyed."""
        key = self.find(name) if enabled else self._removable(name)
        state = ENABLED if enabled else DISABLED
        self._commands.submit(lambda command_id: SetKmsKeyState(command_id, key.key_id, state))

    def schedule_deletion(self, name: str, days: int, *, only_if_unused: bool = False, is_checked: bool = True) -> None:
        """Disable a key, and have its material destroyed after this many days. Until then `set_enabled` restores it.

        `is_checked`: the key was just found to be unused, or that does not matter. If a node of an older release could
        not carry out the deletion safely, it stays unconfirmed and must be repeated.
        """
        key = self.check_deletion(name, days)
        due_ms = self._commands.now_ms() + days * _DAY_MS
        state = self._commands.cluster.state()
        if state.all_nodes_read(KEY_DESTRUCTION if is_checked else CHECKED_KEY_DELETION):
            guarded = only_if_unused and state.all_nodes_read(CHECKED_KEY_DELETION)
            self._commands.submit(lambda command_id: ScheduleKmsKeyDestruction(command_id, key.key_id, due_ms, guarded))
        else:
            self._commands.submit(lambda command_id: SetKmsKeyState(command_id, key.key_id, PENDING_DELETION, due_ms))

    def check_deletion(self, name: str, days: int) -> KmsKey:
        """Validate the arguments of `schedule_deletion`, and return the key."""
        if not KMS_DELETION_DAYS_MIN <= days <= KMS_DELETION_DAYS_MAX:
            raise CommandRefused("InvalidInput", f"days must be {KMS_DELETION_DAYS_MIN}..{KMS_DELETION_DAYS_MAX}")
        if doubt := self._commands.date().doubt:
            raise CommandRefused("ClockJumped", f"A deletion cannot be scheduled now: {doubt}.")
        return self._removable(name)

    def find(self, name: str) -> KmsKey:
        """A key by id, alias or the ARN of either. Raises NotFoundException."""
        key = self._commands.cluster.state().kms_key(name)
        if key is None:
            raise CommandRefused("NotFoundException", f"Key '{name}' does not exist")
        return key

    def _removable(self, name: str) -> KmsKey:
        """As `find`. Raises InvalidInput for the server's own keys, which encrypt for requests and buckets that name
        no key."""
        key = self.find(name)
        if key.key_id == SSE_S3_KEY or DEFAULT_KMS_ALIAS in key.aliases:
            raise CommandRefused(
                "InvalidInput",
                f"{key.arn} is the default key for requests that specify no key, so it cannot be disabled",
            )
        return key

    def _new_material(self, key_id: str, version: int, holder: MaterialHolder) -> bytes:
        """Material as it is stored."""
        if bool(holder.service) != bool(holder.service_key):
            raise CommandRefused("InvalidInput", "service and service_key must be specified together")
        if not holder.service:
            return self._seal(key_id, version, self._commands.identities.random(KMS_MATERIAL_BYTES))
        if not self._commands.cluster.state().all_nodes_read(KEY_SERVICES):
            text = (
                "A node runs an older release that does not support key services. Upgrade all nodes first; see zapfs "
                "admin cluster status"
            )
            raise CommandRefused("InvalidInput", text)
        try:
            return self._services.create(*holder).encode()
        except KeyRefused as error:
            raise CommandRefused("KeyServiceRefused", f"{holder.service}: {error}") from error
        except Unavailable as error:
            raise CommandRefused("KeyServiceUnavailable", f"{holder.service} is unavailable: {error}") from error

    def _new_key(
        self, key_id: str, aliases: tuple[str, ...], description: str, holder: MaterialHolder = _MASTER_KEY
    ) -> KmsKey:
        sealed = self._new_material(key_id, 0, holder)
        root = next((a.account_id for a in self._commands.cluster.state().accounts.values() if a.root), "0" * 12)
        arn = f"arn:aws:kms:{self._region}:{root}:key/{key_id}"
        return KmsKey(key_id, arn, self._commands.now_ms(), (sealed,), aliases, description)

    def _submit(self, key: KmsKey) -> None:
        self._commands.submit(lambda command_id: CreateKmsKey(command_id, key))


# The master keys: which secrets and key material each encrypts, and their re-encryption under the newest.


@dataclass(frozen=True, slots=True)
class SealFunctions:
    """Encryption under the master keys. `key_ids`: ids of the master keys, first the one that encrypts. `key_id_of`:
    id of the master key that encrypted something, "" if it is not recorded."""

    seal: Callable[[str, str], bytes]
    unseal: Callable[[str, bytes], str]
    seal_material: Callable[[str, int, bytes], bytes]
    open_material: Callable[[str, int, bytes], bytes]
    key_id_of: Callable[[bytes], str]
    key_ids: Callable[[], tuple[str, ...]]


class MasterKeyUse(NamedTuple):
    """How much a master key encrypts. `key_id`: "" for what earlier releases encrypted without recording the key.
    `seals`: it encrypts now. `known`: this process has the key."""

    key_id: str
    seals: bool
    known: bool
    secrets: int
    materials: int


class ResealedCount(NamedTuple):
    """The numbers of secrets and materials re-encrypted by one call, and what remains for the next."""

    secrets: int
    materials: int
    left: int


class MasterKeyRotation:
    """Shows the use of master keys, and re-encrypts under the newest."""

    def __init__(self, commands: CommandSubmitter, seals: SealFunctions) -> None:
        self._commands = commands
        self._seals = seals

    def uses(self) -> list[MasterKeyUse]:
        """Every master key that is known or in use, first the one that encrypts."""
        state, ids = self._commands.cluster.state(), self._seals.key_ids()
        secrets = Counter(self._seals.key_id_of(secret.sealed) for secret in sealed_secrets(state))
        materials = Counter(
            self._seals.key_id_of(sealed) for key in state.kms_keys.values() for _, sealed in _sealed_versions(key)
        )
        all_ids = [*ids, *sorted((secrets.keys() | materials.keys()) - set(ids))]
        return [
            MasterKeyUse(key_id, key_id == ids[0], key_id in ids, secrets[key_id], materials[key_id])
            for key_id in all_ids
        ]

    def reseal(self) -> ResealedCount:
        """Re-encrypt under the present master key, with at most RESEAL_COMMANDS_MAX commands. Raises Corrupt for
        something that no known key decrypts, Unavailable, Full."""
        commands = secrets = materials = 0
        while commands < RESEAL_COMMANDS_MAX:
            batch = self._secrets_to_reseal()[:RESEAL_SECRETS]
            if not batch:
                break
            resealed = tuple(self._reseal_secret(key) for key in batch)
            self._commands.submit(partial(Reseal, secrets=resealed))
            secrets, commands = secrets + len(batch), commands + 1
        for key in self._kms_keys_to_reseal():
            if commands >= RESEAL_COMMANDS_MAX:
                break
            materials, commands = materials + self._reseal_material(key), commands + 1
        return ResealedCount(
            secrets, materials, len(self._secrets_to_reseal()) + sum(1 for _ in self._kms_keys_to_reseal())
        )

    def unopenable_reason(self, state: ClusterState) -> str:
        """See the function of this name."""
        return unopenable_reason(state, self._seals.unseal, self._seals.open_material)

    def _secrets_to_reseal(self) -> list["SealedSecret"]:
        present_id = self._seals.key_ids()[0]
        return [
            secret
            for secret in sealed_secrets(self._commands.cluster.state())
            if self._seals.key_id_of(secret.sealed) != present_id
        ]

    def _reseal_secret(self, secret: "SealedSecret") -> Resealed:
        return Resealed(*secret, self._seals.seal(secret.name, self._seals.unseal(*secret)))

    def _kms_keys_to_reseal(self) -> Iterator[KmsKey]:
        present_id = self._seals.key_ids()[0]
        for key in list(self._commands.cluster.state().kms_keys.values()):
            if any(self._seals.key_id_of(sealed) != present_id for _, sealed in _sealed_versions(key)):
                yield key

    def _reseal_material(self, key: KmsKey) -> int:
        """Re-encrypt a key's material, except what key services hold. Returns the number of versions, or 0 if the key
        was rotated meanwhile: the next call does it."""
        resealed = {
            version: self._seals.seal_material(
                key.key_id, version, self._seals.open_material(key.key_id, version, sealed)
            )
            for version, sealed in _sealed_versions(key)
        }
        versions = tuple(Resealed("", old, resealed.get(version, old)) for version, old in enumerate(key.versions))
        try:
            self._commands.submit(lambda command_id: ResealMaterial(command_id, key.key_id, versions))
        except CommandRefused as refused:
            if refused.code not in ("ConcurrentModification", "NotFoundException", "KMSInvalidStateException"):
                raise
            return 0
        return len(resealed)


def _sealed_versions(key: KmsKey) -> Iterator[tuple[int, bytes]]:
    """The materials of a key that a master key encrypts, each with its version."""
    return ((version, stored) for version, stored in enumerate(key.versions) if held_material(stored) is None)


class SealedSecret(NamedTuple):
    """An encrypted secret. `name`: what it was sealed under: the access key, or `Remote.secret_name`."""

    name: str
    sealed: bytes


def unopenable_reason(
    state: ClusterState, unseal: Callable[[str, bytes], str], open_material: Callable[[str, int, bytes], bytes]
) -> str:
    """The first secret or material of a state that these functions cannot decrypt, as text; "" for none. Key services
    are not asked: a restore must not need them."""
    try:
        for secret in sealed_secrets(state):
            unseal(*secret)
        for kms_key in state.kms_keys.values():
            for version, sealed in _sealed_versions(kms_key):
                open_material(kms_key.key_id, version, sealed)
    except Corrupt as error:
        return str(error)
    return ""


def resealed_state(
    state: ClusterState, secret: Callable[[str, bytes], bytes], material: Callable[[str, int, bytes], bytes]
) -> ClusterState:
    """A state that is not in force yet, with each secret and material replaced by the result of these functions."""
    state = reseal(state, Reseal("", tuple(Resealed(*each, secret(*each)) for each in sealed_secrets(state))))
    kms_keys = {}
    for key_id, key in state.kms_keys.items():
        new = {version: material(key_id, version, sealed) for version, sealed in _sealed_versions(key)}
        kms_keys[key_id] = replace(key, versions=tuple(new.get(*each) for each in enumerate(key.versions)))
    return replace(state, kms_keys=kms_keys)


def sealed_secrets(state: ClusterState) -> Iterator[SealedSecret]:
    """Every secret in a state: of the access keys of accounts and their users, of remotes, and of the second site."""
    for account in list(state.accounts.values()):
        for key in _access_keys_of(account):
            yield SealedSecret(key.access_key, key.sealed_secret)
    for remote in list(state.remotes.values()):
        yield SealedSecret(remote.secret_name, remote.sealed_secret)
    if state.site.sealed_key:
        yield SealedSecret(SITE_SECRET, state.site.sealed_key)


def _access_keys_of(account: Account) -> Iterator[AccessKey]:
    yield from account.keys
    for user in account.users.values():
        yield from user.keys


# The keyring: the wrapping keys of new data keys, and those of stored ones.


OpenMaterial = Callable[[str, int, bytes], bytes]
"""(key id, version, encrypted material) -> 32 bytes. Raises Corrupt."""


class WrappingKey(NamedTuple):
    """The version of a KMS key that wraps data keys.

    `material`: 32 bytes. `version`: stored with each data key that it wraps. `arn`: of the key, for responses.
    """

    material: bytes
    version: int
    arn: str

    def __repr__(self) -> str:
        return f"WrappingKey({self.arn}, version {self.version})"


class Keyring:
    """Decrypts key material, and caches it; `services` caches their own. One per worker process. `state`: returns the
    newest control state here. `wait`: waits for a newer one, for a key that was created a moment ago.

    Every method raises ServiceUnavailable while a key service does not respond, and KMS.KMSInvalidStateException when
    it refuses.
    """

    def __init__(
        self,
        state: Callable[[], ClusterState],
        open_material: OpenMaterial,
        wait: Callable[[], object] = do_nothing,
        services: KeyServices = NO_KEY_SERVICES,
        restrictions: Restrictions = UNRESTRICTED,
    ) -> None:
        self._restrictions = restrictions
        self._services = services
        self._newest_state = state
        self._keys: Mapping[str, KmsKey] = {}
        self._wait = wait
        self._open_material = open_material
        self._opened: OrderedDict[bytes, bytes] = OrderedDict()  # sealed material -> material

    def of_state(self, state: ClusterState) -> "Keyring":
        """A keyring with the keys of another control state."""
        return Keyring(lambda: state, self._open_material, services=self._services)

    def _state(self) -> ClusterState:
        """The newest state. When its keys have changed, the cache is emptied: it may hold destroyed material."""
        state = self._newest_state()
        if state.kms_keys is not self._keys:
            self._keys = state.kms_keys
            self._opened.clear()
        return state

    def server_key(self) -> WrappingKey:
        """The newest version of SSE-S3's key. Raises ServiceUnavailable until the control plane has created it."""
        return self._newest(self._sse_s3_key())

    def kms_key(self, name: str) -> WrappingKey:
        """The newest version of a KMS key, by id, alias or ARN; "" is the default key.

        Raises KMS.NotFoundException, KMS.DisabledException, KMS.KMSInvalidStateException.
        """
        return self._newest(self._usable(name or DEFAULT_KMS_ALIAS))

    def kms_key_for(self, name: str, owner: str) -> WrappingKey:
        """As `kms_key`, for a new object in a bucket of the account `owner`. Also raises AccessDenied."""
        key = self._usable(name or DEFAULT_KMS_ALIAS)
        if not self._restrictions.allows_key(self._state(), key.key_id, owner):
            raise S3Error("AccessDenied", "The bucket's account may not use this KMS key. Choose another key.")
        return self._newest(key)

    def server_key_version(self, version: int) -> bytes:
        """The material of one version of SSE-S3's key. Raises Corrupt for an unknown version."""
        return self._version(self._sse_s3_key(), version)

    def kms_key_version(self, name: str, version: int) -> bytes:
        """The material of one version of a KMS key. Raises as `kms_key`, and Corrupt for an unknown version."""
        return self._version(self._usable(name), version)

    def _sse_s3_key(self) -> KmsKey:
        key = self._state().kms_keys.get(SSE_S3_KEY)
        if key is None:
            raise S3Error("ServiceUnavailable", reason="the control plane has not created the SSE-S3 key yet")
        return key

    def _usable(self, name: str) -> KmsKey:
        key = self._state().kms_key(name)
        if key is None:
            self._wait()
            key = self._state().kms_key(name)
        if key is None or key.key_id == SSE_S3_KEY:
            raise S3Error("KMS.NotFoundException", f"Key '{name[:256]}' does not exist")
        if not key.enabled:
            if key.state == DISABLED:
                raise S3Error("KMS.DisabledException", f"{key.arn} is disabled.")
            raise S3Error(
                "KMS.KMSInvalidStateException",
                f"{key.arn} {'was deleted' if key.state == DELETED else 'is pending deletion'}.",
            )
        return key

    def _newest(self, key: KmsKey) -> WrappingKey:
        version = len(key.versions) - 1
        return WrappingKey(self._version(key, version, writing=True), version, key.arn)

    def _version(self, key: KmsKey, version: int, *, writing: bool = False) -> bytes:
        if not 0 <= version < len(key.versions):
            raise Corrupt(f"key {key.key_id} has no version {version}")
        sealed = key.versions[version]
        held = held_material(sealed)
        if held is not None:
            # Derived for the key and its version: a ciphertext moved to another one decrypts nothing.
            return derive_key(self._secret(held, writing=writing), b"%s, %d" % (key.key_id.encode(), version))
        material = self._opened.get(sealed)
        if material is None:
            material = self._opened[sealed] = self._open_material(key.key_id, version, sealed)
            while len(self._opened) > limits.SECRETS_OPEN_MAX:
                self._opened.popitem(last=False)
        return material

    def _secret(self, held: HeldMaterial, *, writing: bool) -> bytes:
        try:
            return self._services.open(held, writing=writing)
        except Unavailable as error:
            text = f"The key service {held.service} is unavailable, and this object requires its key."
            raise S3Error("ServiceUnavailable", text, reason=str(error)) from error
        except KeyRefused as error:
            text = f"The key service {held.service} denied the use of its key."
            raise S3Error("KMS.KMSInvalidStateException", text, reason=str(error)) from error
