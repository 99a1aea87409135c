"""Chooses the local names of imported policies, groups and users.

Two things that are distinct at the source stay distinct, and none inherits the permissions of something that merely
has its name here. The choice is repeatable: a second import finds what the first one created.
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from app.core.cluster.commands import SeedEntity, SeedPolicy
from app.core.cluster.identity_exports import AWS, MINIO, SEAWEEDFS, IdentityExport
from app.core.cluster.state import (
    BUILT_IN_POLICIES,
    Account,
    Group,
    Role,
    User,
    entity_arn,
    is_name_taken,
    principal_of_role,
    principal_of_user,
)
from app.core.errors import CommandRefused
from app.core.policy.minio import USER_NAME_TAG

ORIGIN_TAG: Final = "imported-from"
"""The tag that identifies an imported user at its source: "STORE:DIGEST OF ITS NAME"."""
_RENAMED_PATH: Final = "/renamed/"  # groups have no tags, so a renamed one has its origin in its path
_FOREIGN: Final = re.compile(r"[^A-Za-z0-9_+=,.@-]")
_NAME_CHARS_MAX: Final = 64
_DIGEST_CHARS: Final = 10


def digest(*values: object) -> str:
    """A short digest of values that JSON can represent."""
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:_DIGEST_CHARS]


def permissions_digest(account: Account, entity: User | Role) -> str:
    """A digest of all policies that apply to a user or role, whatever their names are."""
    principal = principal_of_user(account, entity) if isinstance(entity, User) else principal_of_role(account, entity)
    texts = sorted({_canonical(policy.text) for policy in principal.identity})
    boundary = principal.boundary and _canonical(principal.boundary.text)
    return digest(texts, boundary, entity.tags.get(USER_NAME_TAG))


def _canonical(text: str) -> str:
    try:
        return json.dumps(json.loads(text), sort_keys=True)
    except (ValueError, RecursionError):
        return text


class LocalNames:
    """The names of one import. Each method takes the account as it is after the steps before, and raises
    CommandRefused for what must be left out."""

    def __init__(self, export: IdentityExport) -> None:
        self._source = export.source
        self._in_file = {policy.name for policy in export.policies} | export.unreadable.keys()
        self._wanted = {("policy", policy.name) for policy in export.policies}
        self._wanted |= {(entity.kind, entity.name) for entity in export.entities}
        self._local: dict[tuple[str, str], str] = {}
        self._used: set[tuple[str, str]] = set()

    def accept(self, kind: str, source_name: str, name: str) -> None:
        """Record that something exists here under `name`, so that others can refer to it."""
        self._local[kind, source_name] = name
        self._used.add((kind, name))

    def is_accepted(self, seed: SeedEntity) -> bool:
        """Whether a user, group or role of the source exists here."""
        return (seed.kind, seed.name) in self._local

    def origin(self, seed: SeedEntity) -> str:
        """The value of ORIGIN_TAG for a user of the source."""
        return f"{self._source}:{digest(seed.name)}"

    def policy(self, account: Account, seed: SeedPolicy) -> SeedPolicy:
        """An existing policy is reused only if it has the same text."""
        text = _canonical(seed.text)
        name = self._choose("policy", seed.name, text, account.policies, lambda found: _canonical(found.text) == text)
        return replace(seed, name=name)

    def entity(self, account: Account, seed: SeedEntity) -> SeedEntity:
        """A user, group or role with its local name, and with the local names of its policies and groups."""
        local = replace(
            seed,
            attached=tuple(self._policy_arn(account, name) for name in seed.attached),
            boundary=seed.boundary and self._policy_arn(account, seed.boundary),
            groups=tuple(self._reference("group", name) for name in seed.groups),
        )
        if seed.kind == "group":
            return self._group(account, local)
        if self._source == AWS:
            return local
        return self._user(account, local)

    def user_name(self, source_name: str) -> str:
        """The local name of a user that this import has accepted."""
        return self._reference("user", source_name)

    def _reference(self, kind: str, name: str) -> str:
        if (kind, name) not in self._local:
            raise CommandRefused("NoSuchEntity", f"its {kind} {name} was not imported")
        return self._local[kind, name]

    def _policy_arn(self, account: Account, name: str) -> str:
        if name in BUILT_IN_POLICIES and name not in self._in_file and self._source != SEAWEEDFS:
            return name
        if self._source == AWS:
            name = name.rpartition("/")[2]
        # SeaweedFS does not export its managed policies: the operator creates them under the same names.
        is_prepared = self._source == SEAWEEDFS and name not in self._in_file and name in account.policies
        return entity_arn(
            account.account_id, account.policies[name if is_prepared else self._reference("policy", name)]
        )

    def _group(self, account: Account, seed: SeedEntity) -> SeedEntity:
        """An existing group is reused only if it has the same origin and the same policies."""
        marked = f"{_RENAMED_PATH}{digest(seed.name)}/"
        content = _group_content(seed)

        def is_same(found: Group) -> bool:
            same_origin = found.path == marked or (found.name == seed.name and not found.path.startswith(_RENAMED_PATH))
            return same_origin and _group_content(found) == content

        name = self._choose("group", seed.name, content, account.groups, is_same)
        return seed if name == seed.name else replace(seed, name=name, path=marked)

    def _user(self, account: Account, seed: SeedEntity) -> SeedEntity:
        """An existing user is the same if it has one of the access keys, or was imported under the same name."""
        origin, keys = self.origin(seed), {key.access_key for key in seed.keys}
        users = account.users.values()
        found = next((user for user in users if any(key.access_key in keys for key in user.keys)), None)
        if found is not None and found.tags.get(ORIGIN_TAG, origin) != origin:
            raise CommandRefused("EntityAlreadyExists", f"its access key belongs to user {found.name}")
        found = found or next((user for user in users if user.tags.get(ORIGIN_TAG) == origin), None)
        if found is None and not keys and ORIGIN_TAG not in getattr(account.users.get(seed.name), "tags", {}):
            found = account.users.get(seed.name)
        name = found.name if found else self._choose("user", seed.name, "", account.users, lambda _: False)
        tags = {**seed.tags, ORIGIN_TAG: origin}
        if name != seed.name and self._source == MINIO:
            tags.setdefault(USER_NAME_TAG, seed.name)
        return replace(seed, name=name, tags=tags)

    def _choose(
        self, kind: str, name: str, content: object, existing: Mapping[str, Any], is_same: Callable[[Any], bool]
    ) -> str:
        candidates = [each for each in self._candidates(kind, name, content) if (kind, each) not in self._used]
        for candidate in candidates:
            if candidate in existing and is_same(existing[candidate]):
                return candidate
        for candidate in candidates:
            is_of_another = candidate != name and (kind, candidate) in self._wanted
            if not is_of_another and not is_name_taken(existing, candidate):
                return candidate
        raise CommandRefused(
            "EntityAlreadyExists", f"a different {kind} with this name already exists; rename or delete it"
        )

    def _candidates(self, kind: str, name: str, content: object) -> Iterable[str]:
        if self._source == AWS:  # its policies refer to each other by ARN, so nothing can be renamed
            return (name,)
        plain = _FOREIGN.sub("_", name)[:_NAME_CHARS_MAX]
        stem = plain.strip("_")[: _NAME_CHARS_MAX - _DIGEST_CHARS - 1] or kind
        return (*([plain] if name.isascii() else []), f"{stem}-{digest(name)}", f"{stem}-{digest(name, content)}")


def _group_content(group: Group | SeedEntity) -> object:
    return [sorted(group.attached), sorted(_canonical(text) for text in group.inline.values())]
