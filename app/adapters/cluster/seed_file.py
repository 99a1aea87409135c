"""Reads the seed file iam.toml: accounts, users, groups, roles, policies and keys to create at startup.

deploy/iam.toml is an example with every field. Secrets and policy documents may be in files of their own, named
relative to the seed file. Only types and field names are checked here; app/services/iam checks names and policies. No
error contains a secret. Manual: docs/internals/identity.md.
"""

import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from app.core.cluster.commands import SeedAccount, SeedEntity, SeedKey, SeedPolicy
from app.core.cluster.state import Limits
from app.core.errors import Corrupt
from app.core.limits import POLICY_BYTES_MAX, SEED_BYTES_MAX
from app.core.typed_text import decode_text, parse_toml

_KEY: Final[Mapping[str, type]] = {"access_key": str, "secret_key": str, "secret_key_file": str}
_ACCOUNT: Final[Mapping[str, type]] = {
    **_KEY,
    "name": str,
    "email": str,
    "display_name": str,
    "account_id": str,
    "canonical_id": str,
    "limits": dict,
    "policy": list,
    "group": list,
    "user": list,
    "role": list,
}
_POLICY: Final[Mapping[str, type]] = {"name": str, "path": str, "description": str, "document": object, "file": str}
_ENTITY: Final[Mapping[str, type]] = {"name": str, "path": str, "inline": dict, "attached": list}
_ENTITIES: Final[Mapping[str, Mapping[str, type]]] = {
    "group": _ENTITY,
    "user": {**_ENTITY, "tags": dict, "boundary": str, "groups": list, "keys": list},
    "role": {**_ENTITY, "tags": dict, "boundary": str, "trust": object, "trust_file": str},
}
_LIMITS: Final[Mapping[str, type]] = {"bytes": int, "objects": int, "requests_per_s": int, "bytes_per_s": int}
ReadSecret = Callable[[Path], str]
"""Returns the content of a secret's file. Raises ValueError, FileNotFoundError."""


class SeedFile:
    """Reads one seed file. Errors name the line where possible."""

    def __init__(self, path: Path, read_secret: ReadSecret) -> None:
        self._path = path
        self._read_secret = read_secret
        self._text = ""

    def read(self) -> tuple[SeedAccount, ...]:
        """The accounts in the file. Raises Corrupt."""
        try:
            with self._path.open("rb") as file:
                content = file.read(SEED_BYTES_MAX + 1)
            if len(content) > SEED_BYTES_MAX:
                raise Corrupt(f"{self._path} is larger than {SEED_BYTES_MAX} bytes")
            self._text = decode_text(content)
            document = parse_toml(self._text)
        except OSError as error:
            raise Corrupt(f"{self._path}: {error.strerror}") from error
        except ValueError as error:
            raise Corrupt(f"{self._path}: {error}") from error
        accounts = self._check_fields(document, {"account": list}, "the file").get("account", [])
        return tuple(self._account(account) for account in accounts)

    def location_of(self, name: str) -> str:
        """File and line where `name` is defined, for errors."""
        definition = re.compile(rf"""^\s*name\s*=\s*["']{re.escape(name)}["']""")
        for number, line in enumerate(self._text.splitlines(), 1):
            if definition.match(line):
                return f"{self._path}, line {number}"
        return str(self._path)

    def _error_at(self, name: str, reason: str) -> Corrupt:
        return Corrupt(f"{self.location_of(name)}: {reason}")

    def _account(self, table: Any) -> SeedAccount:
        fields = self._check_fields(table, _ACCOUNT, "account")
        name = self._name(fields, "account")
        limits = self._check_fields(fields.get("limits", {}), _LIMITS, f"limits of {name}")
        entities = [
            self._entity(kind, entity, name) for kind in ("group", "user", "role") for entity in fields.get(kind, [])
        ]
        return SeedAccount(
            name=name,
            email=fields.get("email", ""),
            display_name=fields.get("display_name", ""),
            account_id=fields.get("account_id", ""),
            canonical_id=fields.get("canonical_id", ""),
            key=self._key(fields, name),
            limits=Limits(**limits),
            policies=tuple(self._policy(policy, name) for policy in fields.get("policy", [])),
            entities=tuple(entities),
        )

    def _policy(self, table: Any, account: str) -> SeedPolicy:
        fields = self._check_fields(table, _POLICY, f"policy of {account}")
        name = self._name(fields, f"policy of {account}")
        text = self._document(fields, "document", "file", name)
        return SeedPolicy(name, text, fields.get("path", "/"), fields.get("description", ""))

    def _entity(self, kind: str, table: Any, account: str) -> SeedEntity:
        fields = self._check_fields(table, _ENTITIES[kind], f"{kind} of {account}")
        name = self._name(fields, f"{kind} of {account}")
        keys = [self._check_fields(key, _KEY, f"key of {name}") for key in fields.get("keys", [])]
        trust = self._document(fields, "trust", "trust_file", name) if kind == "role" else ""
        return SeedEntity(
            kind=kind,
            name=name,
            path=fields.get("path", "/"),
            tags=self._texts(fields.get("tags", {}), name),
            inline={policy: self._text_of(document, name) for policy, document in fields.get("inline", {}).items()},
            attached=self._names(fields.get("attached", []), name),
            boundary=fields.get("boundary", ""),
            groups=self._names(fields.get("groups", []), name),
            keys=tuple(self._key(key, name) for key in keys),
            trust=trust,
        )

    def _name(self, fields: Mapping[str, Any], what: str) -> str:
        if not fields.get("name"):
            raise Corrupt(f"{self._path}: {what}: name is missing")
        return str(fields["name"])

    def _key(self, fields: Mapping[str, Any], name: str) -> SeedKey:
        secret, path = fields.get("secret_key", ""), fields.get("secret_key_file", "")
        if secret and path:
            raise self._error_at(name, "set either secret_key or secret_key_file, not both")
        if (secret or path) and not fields.get("access_key"):
            raise self._error_at(name, "a secret key requires access_key")
        if path:
            try:
                secret = self._read_secret(self._path.parent / path)
            except FileNotFoundError:
                raise self._error_at(name, f"secret_key_file: {path} does not exist") from None
            except ValueError as error:
                raise self._error_at(name, f"secret_key_file: {error}") from None
        return SeedKey(fields.get("access_key", ""), secret)

    def _document(self, fields: Mapping[str, Any], inline: str, file: str, name: str) -> str:
        """A policy document, from the field `inline` or from the file that the field `file` names."""
        if (inline in fields) == (file in fields):
            raise self._error_at(name, f"set exactly one of {inline} and {file}")
        if inline in fields:
            return self._text_of(fields[inline], name)
        path = self._path.parent / fields[file]
        try:
            with path.open("rb") as opened:
                content = opened.read(POLICY_BYTES_MAX + 1)
            if len(content) > POLICY_BYTES_MAX:
                raise self._error_at(name, f"{path} is larger than {POLICY_BYTES_MAX} bytes")
            return decode_text(content)
        except OSError as error:
            raise self._error_at(name, f"{path}: {error.strerror}") from error
        except ValueError as error:
            raise self._error_at(name, f"{path} {error}") from None

    def _text_of(self, document: Any, name: str) -> str:
        if isinstance(document, str):
            return document
        if not isinstance(document, dict):
            raise self._error_at(name, "a policy document must be a table or JSON text")
        try:
            return json.dumps(document)
        except TypeError:  # TOML has dates, JSON has none
            raise self._error_at(name, "the document has a date without quotes; put it in quotes") from None

    def _texts(self, table: Mapping[str, Any], name: str) -> dict[str, str]:
        if not all(isinstance(value, str) for value in table.values()):
            raise self._error_at(name, "the value of a tag must be a string")
        return dict(table)

    def _names(self, items: list[Any], name: str) -> tuple[str, ...]:
        if not all(isinstance(item, str) for item in items):
            raise self._error_at(name, "a list of names must contain only strings")
        return tuple(items)

    def _check_fields(self, table: Any, kinds: Mapping[str, type], what: str) -> dict[str, Any]:
        """The table, if it has only these fields with values of these types. Raises Corrupt."""
        if not isinstance(table, dict):
            raise Corrupt(f"{self._path}: {what}: must be a table")
        for field, value in table.items():
            if field not in kinds:
                reason = f"unknown field {field[:64]}"
            elif not isinstance(value, kinds[field]) or (kinds[field] is int and isinstance(value, bool)):
                reason = f"{field} has the wrong type"
            else:
                continue
            where = self.location_of(table["name"]) if isinstance(table.get("name"), str) else self._path
            raise Corrupt(f"{where}: {what}: {reason}")
        return table
