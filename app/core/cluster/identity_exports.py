"""Parses the identity exports of other S3 servers: the accounts, groups, policies and keys to create.

- MinIO: the archive of `mc admin cluster iam export`.
- AWS and servers with the same responses: the JSON of `aws iam get-account-authorization-details`. It has no keys.
- SeaweedFS: the file of `weed s3 -config`, usually s3.json, or what s3.configure prints in `weed shell`.

No identity gets more access than it has at the source: what has no safe equivalent is left out and reported. Names are
the source's; identity_names.py chooses those that are used here.
"""

import io
import json
import zipfile
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

from app.core import limits
from app.core.cluster.commands import SeedEntity, SeedKey, SeedPolicy
from app.core.cluster.state import BUILT_IN_POLICY_PREFIX, ServiceTerms
from app.core.errors import CommandRefused, S3Error
from app.core.policy import minio
from app.core.typed_text import decode_text, parse_json

MINIO: Final = "MinIO"
SEAWEEDFS: Final = "SeaweedFS"
AWS: Final = "AWS"
_ADMINISTRATOR: Final = f"{BUILT_IN_POLICY_PREFIX}AdministratorAccess"


@dataclass(slots=True)
class IdentityExport:
    """The contents of an export, in the order of creation. `source`: the store it is of. `disabled`: names of users
    that must not sign requests. `revoked_keys`: access keys that the source refuses. `unreadable`: policy name -> the
    reason. `remarks`: a line for each thing that is different here. `incomplete`: the remarks on what is missing
    here. `services`: the users that are service accounts, with the parent's name at the source ("" for root)."""

    source: str
    policies: list[SeedPolicy] = field(default_factory=list)
    entities: list[SeedEntity] = field(default_factory=list)
    disabled: set[str] = field(default_factory=set)
    revoked_keys: set[str] = field(default_factory=set)
    unreadable: dict[str, str] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    incomplete: list[str] = field(default_factory=list)
    services: dict[str, ServiceTerms] = field(default_factory=dict)

    def report_missing(self, remark: str) -> None:
        """Record something that the source has and the import does not."""
        if remark not in self.incomplete:
            self.remarks.append(remark)
            self.incomplete.append(remark)


def read_export(content: bytes, account_id: str, now_ms: int, root_user: str = "") -> IdentityExport:
    """The identities in a file, whose format is recognised. `account_id`: of the account they are for, which replaces
    the one that an export of AWS names. `root_user`: MinIO's, whose service accounts become administrators. Raises
    CommandRefused InvalidInput."""
    if content[:2] == b"PK":
        return _MinioReader(_unpacked(content), now_ms, root_user).read()
    try:
        document = parse_json(content)
    except ValueError as error:
        document = _printed_document(content)
        if document is None:
            raise _invalid(f"it is neither a ZIP archive nor valid JSON: it {error}") from None
    fields = document.keys() if isinstance(document, dict) else set()
    if "identities" in fields:
        return _read_seaweed(document)
    if fields & set(_AWS_LISTS):
        return _read_aws(document, account_id)
    raise _invalid(
        'it is not in a supported format: the archive from "mc admin cluster iam export", the JSON from "aws iam '
        'get-account-authorization-details", or the s3.json of SeaweedFS'
    )


def _printed_document(content: bytes) -> Any:
    """The JSON object among the lines that `weed shell` prints around it; None without one."""
    try:
        text = decode_text(content).replace("\r\n", "\n")
        start, end = text.find('{\n  "identities"'), text.rfind("}")
        return parse_json(text[start : end + 1]) if 0 <= start < end else None
    except ValueError:
        return None


def _invalid(reason: str) -> CommandRefused:
    return CommandRefused("InvalidInput", f"The file cannot be imported: {reason}.")


def _tables(value: Any, what: str) -> list[Mapping[str, Any]]:
    if value is None:
        return []
    if not isinstance(value, list) or not all(isinstance(each, dict) for each in value):
        raise _invalid(f"{what} is not a list of objects")
    return value


def _text(table: Mapping[str, Any], name: str) -> str:
    value = table.get(name) or ""
    if not isinstance(value, str):
        raise _invalid(f"{name} is not a string")
    return value


def _names(table: Mapping[str, Any], name: str) -> tuple[str, ...]:
    value = table.get(name) or []
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise _invalid(f"{name} is not a list of strings")
    return tuple(dict.fromkeys(value))


def _is_enabled(entry: Mapping[str, Any]) -> bool:
    """An unknown status counts as disabled."""
    return entry.get("status") is None or str(entry["status"]).lower() in ("", "on", "enabled", "active")


# MinIO.


_FOLDER: Final = "iam-assets/"
_FILES: Final = (
    "policies",
    "users",
    "groups",
    "svcaccts",
    "user_mappings",
    "group_mappings",
    "stsuser_mappings",
)
_DEFAULT_POLICIES: Final = frozenset({"consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"})


def _unpacked(content: bytes) -> dict[str, Mapping[str, Any]]:
    """The archive's files by name, without folder and extension; {} for one that is not there."""
    found: dict[str, Mapping[str, Any]] = {name: {} for name in _FILES}
    try:
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            names = set(archive.namelist())
            if not names & {f"{_FOLDER}{name}.json" for name in _FILES}:
                raise _invalid(
                    f'the archive has no {_FOLDER}users.json; create the archive with "mc admin cluster iam export"'
                )
            if sum(entry.file_size for entry in archive.infolist()) > limits.IDENTITY_EXPORT_BYTES_MAX:
                raise _invalid(f"its unpacked size exceeds {limits.IDENTITY_EXPORT_BYTES_MAX} bytes")
            for name in _FILES:
                if f"{_FOLDER}{name}.json" in names:
                    found[name] = _parse_member(archive, f"{_FOLDER}{name}.json") or {}
    except (zipfile.BadZipFile, ValueError, RuntimeError, EOFError) as error:  # RuntimeError: it has a password
        raise _invalid(f"the archive is damaged: {error}") from None
    tables = found.values()
    if not all(isinstance(table, dict) and all(isinstance(row, dict) for row in table.values()) for table in tables):
        raise _invalid("a file of the archive is not a JSON object of objects")
    return found


def _parse_member(archive: zipfile.ZipFile, name: str) -> Any:
    try:
        return parse_json(archive.read(name))
    except ValueError as error:
        raise _invalid(f"{name} {error}") from None


class _MinioReader:
    """Turns the files of one archive into an export."""

    def __init__(self, files: Mapping[str, Mapping[str, Any]], now_ms: int, root_user: str) -> None:
        self._files = files
        self._now_ms = now_ms
        self._root_user = root_user
        self._export = IdentityExport(MINIO)
        self._parts: dict[str, tuple[str, ...]] = {}  # policy -> the policies that it became
        self._groups: dict[str, tuple[str, ...]] = {}  # group -> the groups that it became
        self._taken = {name for table in files.values() for name in table}

    def read(self) -> IdentityExport:
        files = self._files
        mappings = (*files["user_mappings"].values(), *files["group_mappings"].values())
        used = {name for entry in mappings for name in _policy_names(entry)}
        for name, document in sorted(files["policies"].items()):
            if name in used or name not in _DEFAULT_POLICIES:
                self._parts[name] = self._add_policy(name, document)
        groups_of: dict[str, list[str]] = {}
        for name, entry in sorted(files["groups"].items()):
            self._add_group(name, entry)
            for member in _names(entry, "members"):
                groups_of.setdefault(member, []).append(name)
        users = {name: self._user(name, entry, groups_of.get(name, [])) for name, entry in files["users"].items()}
        self._export.entities += [user for _, user in sorted(users.items())]
        for access_key, entry in sorted(files["svcaccts"].items()):
            self._add_service_account(users, access_key, entry)
        for name in sorted({*files["stsuser_mappings"], *(files["group_mappings"].keys() - files["groups"].keys())}):
            self._export.report_missing(f"{name} is an LDAP identity: map it to a role with the setting ldap_role_map")
        return self._export

    def _new_name(self, wanted: str) -> str:
        while wanted in self._taken:
            wanted += "_"
        self._taken.add(wanted)
        return wanted

    def _add_policy(self, name: str, document: object, description: str = "", *, split: bool = True) -> tuple[str, ...]:
        """The names of the policies that together have its effect."""
        try:
            translation = minio.translate_identity_policy(document)
        except S3Error as error:
            self._export.unreadable[name] = error.message
            return (name,)
        for loss in translation.losses:
            self._export.report_missing(f"policy {name}, {loss}")
        parts = _packed(translation.statements) if split else [translation.statements]
        names = (name, *(self._new_name(f"{name}-part{number}") for number in range(2, len(parts) + 1)))
        if len(names) > 1:
            self._export.remarks.append(f"policy {name} exceeds the size limit and is split into: {', '.join(names)}")
        for part_name, statements in zip(names, parts, strict=True):
            self._export.policies.append(SeedPolicy(part_name, minio.policy_text(statements), description=description))
        return names

    def _attach(self, holder: str, entry: Mapping[str, Any]) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """The policies to attach to a user or group, and new groups with those that exceed the limit."""
        for name in _policy_names(entry):
            if name not in self._parts:
                self._export.unreadable.setdefault(name, "it is attached, but not in the archive")
        names = tuple(part for name in _policy_names(entry) for part in self._parts.get(name, (name,)))
        most, groups = limits.ATTACHED_POLICIES_MAX, []
        for start in range(most, len(names), most):
            groups.append(self._new_name(f"{holder}-policies{start // most + 1}"))
            self._export.entities.append(SeedEntity("group", groups[-1], attached=names[start : start + most]))
            self._export.remarks.append(
                f"{holder} has more than {most} policies: the additional ones are attached to group {groups[-1]}"
            )
        return names[:most], tuple(groups)

    def _add_group(self, name: str, entry: Mapping[str, Any]) -> None:
        mapping = self._files["group_mappings"].get(name, {})
        if not _is_enabled(entry):
            mapping = {}
            self._export.remarks.append(f"group {name} is disabled at the source: it gets no policies")
        attached, further = self._attach(name, mapping)
        self._export.entities.append(SeedEntity("group", name, attached=attached))
        self._groups[name] = (name, *further)

    def _memberships(self, user: str, groups: Iterable[str]) -> tuple[str, ...]:
        known = [group for group in groups if group in self._groups]
        if not all(_is_enabled(self._files["groups"][group]) for group in known):
            self._export.disabled.add(user)
            self._export.remarks.append(
                f"user {user} is disabled: MinIO denies access to all members of a disabled group"
            )
        return tuple(each for group in known for each in self._groups[group])

    def _user(self, name: str, entry: Mapping[str, Any], groups: Iterable[str]) -> SeedEntity:
        attached, further = self._attach(name, self._files["user_mappings"].get(name, {}))
        if not _is_enabled(entry):
            self._export.disabled.add(name)
        keys = _keys(self._export, name, [(name, _text(entry, "secretKey"))])
        return SeedEntity("user", name, attached=attached, groups=self._memberships(name, groups) + further, keys=keys)

    def _add_service_account(self, users: Mapping[str, SeedEntity], name: str, entry: Mapping[str, Any]) -> None:
        """Describe a service account both by its terms and as an equivalent user, which is what earlier releases
        imported: with the groups and policies of its parent, and its own policy as the permissions boundary."""
        export, parent = self._export, _text(entry, "parent")
        if reason := self._why_left_out(users, name, entry):
            export.report_missing(f"service account {name} is skipped: {reason}")
            return
        owner = users.get(parent) or SeedEntity("user", parent, attached=(_ADMINISTRATOR,))
        if parent not in users:
            export.remarks.append(f"service account {name} belonged to root and gets {_ADMINISTRATOR}")
        boundary, own = "", entry.get("sessionPolicy")
        if own and not (isinstance(own, dict) and not any(own.values())):
            boundary = self._new_name(f"service-account-{name}")
            self._add_policy(boundary, own, f"narrows {name}", split=False)
        ends = _expiration(entry)
        if not _is_enabled(entry) or parent in export.disabled or (ends and ends.timestamp() * 1000 <= self._now_ms):
            export.disabled.add(name)
        user = SeedEntity(
            "user",
            name,
            tags={"parent": parent, minio.USER_NAME_TAG: parent},
            inline={"expiration": _denied_from(ends)} if ends else {},
            attached=owner.attached,
            boundary=boundary,
            groups=tuple(dict.fromkeys(owner.groups + self._memberships(name, _names(entry, "groups")))),
            keys=_keys(export, name, [(name, _text(entry, "secretKey"))]),
        )
        export.entities.append(user)
        if set(user.groups) != set(owner.groups):
            export.remarks.append(f"service account {name} has groups that its parent lacks, and becomes a user")
        elif boundary not in export.unreadable:
            export.services[name] = ServiceTerms(
                parent if parent in users else "",
                export.policies[-1].text if boundary else "",
                json.dumps(own, separators=(",", ":")) if boundary else "",
                int(ends.timestamp()) * 1000 if ends else 0,
                name=_text(entry, "name"),
            )

    def _why_left_out(self, users: Collection[str], name: str, entry: Mapping[str, Any]) -> str:
        parent, claims = _text(entry, "parent"), entry.get("claims") or {}
        if not isinstance(claims, dict) or claims.keys() & {"ldapUser", "sub", "roleArn"} or "=" in parent:
            return f"{parent} is an LDAP or OIDC user"
        if name in users:
            return "a user has the same access key"
        if parent not in users and (not parent or parent != self._root_user):
            return f"its parent {parent} is not in the archive; if that is MinIO's root user, pass --root-user {parent}"
        if claims.get("sa-policy") == "embedded-policy" and entry.get("sessionPolicy") is None:
            return "the policy that restricts it is not in the archive"
        try:
            _expiration(entry)
        except (ValueError, OverflowError):
            return "its expiration is not a date"
        return ""


def _policy_names(entry: Mapping[str, Any]) -> tuple[str, ...]:
    return tuple(sorted({name.strip() for name in _text(entry, "policy").split(",")} - {""}))


def _expiration(entry: Mapping[str, Any]) -> datetime | None:
    """MinIO writes "never" as the start of 1970 or of the year 1. Raises ValueError, OverflowError."""
    moment = datetime.fromisoformat(_text(entry, "expiration") or "1970-01-01")
    moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    return None if moment.year == 1 or moment.timestamp() == 0 else moment.astimezone(UTC)


def _denied_from(moment: datetime) -> str:
    condition = {"DateGreaterThanEquals": {"aws:CurrentTime": moment.isoformat(timespec="seconds")}}
    return minio.policy_text([{"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": condition}])


def _packed(statements: Iterable[minio.Json]) -> list[list[minio.Json]]:
    """The statements in as many managed policies as their size needs."""
    parts: list[list[minio.Json]] = [[]]
    for statement in (piece for each in statements for piece in _divided(each)):
        if parts[-1] and not _fits([*parts[-1], statement]):
            parts.append([])
        parts[-1].append(statement)
    return parts


def _divided(statement: minio.Json) -> list[minio.Json]:
    resources = statement.get("Resource", ())
    if len(resources) < 2 or _fits([statement]):
        return [statement]
    halves = (resources[: len(resources) // 2], resources[len(resources) // 2 :])
    return [piece for half in halves for piece in _divided({**statement, "Resource": half})]


def _fits(statements: list[minio.Json]) -> bool:
    return len(minio.policy_text(statements)) <= limits.MANAGED_POLICY_CHARS_MAX


def _keys(export: IdentityExport, user: str, pairs: Collection[tuple[str, str]]) -> tuple[SeedKey, ...]:
    """An empty field of a SeedKey would be generated, and its value would never be shown."""
    keys = tuple(SeedKey(*pair) for pair in pairs if all(pair))
    if len(keys) < len(pairs):
        export.report_missing(f"user {user}: a key without an access key or a secret is skipped")
    return keys


# SeaweedFS.


_SEAWEED_ACTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "Admin": ("s3:*",),
    "Read": (
        *(f"s3:GetObject{what}" for what in ("", "Version", "*Attributes", "*Tagging", "Retention", "LegalHold")),
        *(f"s3:GetBucket{what}" for what in ("Location", "Versioning", "Tagging", "CORS", "ObjectLockConfiguration")),
    ),
    "ReadAcp": ("s3:GetObjectAcl", "s3:GetBucketAcl"),
    "List": ("s3:ListBucket*", "s3:ListMultipartUploadParts", "s3:ListAllMyBuckets"),
    "Write": ("s3:PutObject", "s3:DeleteObject", "s3:DeleteObjectVersion", "s3:AbortMultipartUpload"),
    "WriteAcp": ("s3:PutObjectAcl", "s3:PutBucketAcl"),
    "Tagging": ("s3:GetObjectTagging", "s3:PutObjectTagging", "s3:DeleteObjectTagging"),
}
_EVERYBODY: Final = "anonymous"


def _read_seaweed(document: Mapping[str, Any]) -> IdentityExport:
    export = IdentityExport(SEAWEEDFS)
    for policy in _tables(document.get("policies"), "policies"):
        export.policies.append(SeedPolicy(_text(policy, "name"), _text(policy, "content")))
    known, of_users = {policy.name for policy in export.policies}, dict[str, list[str]]()
    for group in _tables(document.get("groups"), "groups"):
        name, attached = _text(group, "name"), _seaweed_policies(export, known, group)
        export.entities.append(SeedEntity("group", name, attached=() if group.get("disabled") else attached))
        for member in _names(group, "members"):
            of_users.setdefault(member, []).append(name)
    for account in _tables(document.get("serviceAccounts"), "serviceAccounts"):
        export.report_missing(f"service account {_text(account, 'id')} is skipped: create a key for its user")
    for identity in _tables(document["identities"], "identities"):
        name = _text(identity, "name")
        if name == _EVERYBODY:
            export.report_missing("anonymous is not imported as a user: grant public read access with a bucket policy")
            continue
        statements = _seaweed_statements(export, name, _names(identity, "actions"))
        inline = {"actions": _document(statements)} if statements else {}
        credentials = _tables(identity.get("credentials"), f"credentials of {name}")
        pairs = [(_text(each, "accessKey"), _text(each, "secretKey")) for each in credentials if _is_enabled(each)]
        if len(pairs) < len(credentials):
            export.remarks.append(f"user {name}: an inactive key is skipped")
            export.revoked_keys |= {_text(each, "accessKey") for each in credentials if not _is_enabled(each)}
        attached, groups = _seaweed_policies(export, known, identity), tuple(of_users.get(name, ()))
        keys = _keys(export, name, pairs)
        export.entities.append(SeedEntity("user", name, inline=inline, attached=attached, groups=groups, keys=keys))
        if identity.get("disabled"):
            export.disabled.add(name)
    return export


def _seaweed_policies(export: IdentityExport, known: Collection[str], holder: Mapping[str, Any]) -> tuple[str, ...]:
    """The policies of a user or group. Their texts are not in what s3.configure prints."""
    names = _names(holder, "policyNames")
    for name in names:
        if name not in known:
            where = f"s3.policy -get -name={name} in weed shell prints it"
            export.remarks.append(f"policy {name} is not in the file: create it first, then import again; {where}")
    return names


def _seaweed_statements(export: IdentityExport, user: str, actions: Iterable[str]) -> list[Mapping[str, Any]]:
    """An action is KIND, KIND:BUCKET or KIND:BUCKET/KEYS, in which * stands for any characters."""
    resources: dict[str, list[str]] = {}
    listings: list[Mapping[str, Any]] = []
    for action in actions:
        kind, colon, where = action.partition(":")
        bucket, slash, keys = where.partition("/")
        if kind not in _SEAWEED_ACTIONS or (colon and not bucket) or "?" in where or "${" in where:
            export.report_missing(f"user {user}: the action {action} has no equivalent")
            continue
        arn = f"arn:aws:s3:::{bucket}"
        resources.setdefault(kind, []).extend([f"{arn}/{keys}"] if slash else [arn, f"{arn}/*"] if colon else ["*"])
        if slash and kind in ("List", "Admin"):
            condition = {"StringLikeIfExists" if keys == "*" else "StringLike": {"s3:prefix": keys}}
            listings.append({"Effect": "Allow", "Action": "s3:ListBucket", "Resource": arn, "Condition": condition})
    allowed = [
        {"Effect": "Allow", "Action": _SEAWEED_ACTIONS[kind], "Resource": arns} for kind, arns in resources.items()
    ]
    return [*allowed, *listings]


def _document(statements: list[Mapping[str, Any]]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


# AWS.


_AWS_LISTS: Final = ("Policies", "GroupDetailList", "UserDetailList", "RoleDetailList")


def _read_aws(document: Mapping[str, Any], account_id: str) -> IdentityExport:
    export = IdentityExport(AWS)
    rows = {name: _tables(document.get(name), name) for name in _AWS_LISTS}
    arns = [_text(row, "Arn") for each in rows.values() for row in each]
    theirs = {arn.split(":")[4] for arn in arns if arn.count(":") >= 5} - {"aws", ""}

    def own(text: str) -> str:
        """The text with this account in place of theirs."""
        for other in theirs:
            text = text.replace(f":{other}:", f":{account_id}:")
        return text

    for row in rows["Policies"]:
        if not _text(row, "Arn").startswith(BUILT_IN_POLICY_PREFIX):
            versions = _tables(row.get("PolicyVersionList"), "PolicyVersionList")
            current = next((each for each in versions if each.get("IsDefaultVersion")), {})
            text = own(_json_text(current.get("Document")))
            export.policies.append(
                SeedPolicy(_text(row, "PolicyName"), text, _text(row, "Path") or "/", _text(row, "Description"))
            )
    for kind, list_name in (("group", "GroupDetailList"), ("user", "UserDetailList"), ("role", "RoleDetailList")):
        export.entities += [_aws_entity(kind, row, own) for row in rows[list_name]]
    if rows["UserDetailList"]:
        export.remarks.append(
            "AWS does not export secret keys: create a key for each user and update your applications"
        )
    return export


def _aws_entity(kind: str, row: Mapping[str, Any], own: Callable[[str], str]) -> SeedEntity:
    word = kind.capitalize()
    inline = _tables(row.get(f"{word}PolicyList"), f"{word}PolicyList")
    boundary = row.get("PermissionsBoundary") or {}
    trust = row.get("AssumeRolePolicyDocument")
    return SeedEntity(
        kind,
        _text(row, f"{word}Name"),
        _text(row, "Path") or "/",
        {_text(tag, "Key"): _text(tag, "Value") for tag in _tables(row.get("Tags"), "Tags")},
        {_text(each, "PolicyName"): own(_json_text(each.get("PolicyDocument"))) for each in inline},
        tuple(own(_text(each, "PolicyArn")) for each in _tables(row.get("AttachedManagedPolicies"), "policies")),
        own(_text(boundary, "PermissionsBoundaryArn")),
        tuple(str(group) for group in row.get("GroupList") or ()),
        trust=own(_json_text(trust)) if trust else "",
    )


def _json_text(document: Any) -> str:
    return document if isinstance(document, str) else json.dumps(document)
