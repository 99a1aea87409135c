"""Endpoints of the system: KMS and master keys, backups, configuration, traces, simulation.

No response contains key material or secrets. Manual: docs/internals/encryption.md, docs/reference/encryption-keys.md
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Final

from pydantic import Field

from app.api.admin.endpoints import (
    NODE_QUERY,
    SYSTEM_FIELDS,
    SYSTEM_SCOPE,
    AdminRequest,
    Endpoint,
    RawResponse,
    ResourceOf,
    Shape,
    build_endpoints,
)
from app.api.admin.harm import HarmShape, allowed_kinds, harm_shapes
from app.api.admin.iam import Document, document_text
from app.backup.rules.control_backups import TargetStatus
from app.core.cluster import KmsKey
from app.core.cluster.state import PENDING_DELETION, PENDING_DESTRUCTION
from app.core.errors import CommandRefused
from app.core.harm import UNREADABLE, require_consent, summarize
from app.core.limits import BACKUP_BYTES_MAX, KMS_DELETION_DAYS_MAX, SIMULATED_CONTEXT_MAX, SIMULATED_POLICIES_MAX
from app.core.model import iso_time, iso_time_or_empty
from app.services.auth.simulator import PolicySimulator, RequestTraces, SimulationRequest, SimulationResult
from app.services.cluster.backups import Backups
from app.services.key_harm import KeyHarm, unknown_key_harm
from app.services.kms import KmsKeys, MasterKeyRotation, MaterialHolder, holder_of

# KMS keys.


class NewKmsKeyShape(Shape):
    """A new KMS key. `key_id`: "" for a random one. `alias`: "alias/NAME", or "" for none. `service`, `service_key`:
    the key service (from the setting kms_services) and its key that protect the material; "" for the master key."""

    key_id: str = ""
    alias: str = ""
    description: str = ""
    service: str = ""
    service_key: str = ""


class KmsKeyHolderShape(Shape):
    """The key service and key that protect new key material; "" for the master key."""

    service: str = ""
    service_key: str = ""


class KmsKeyShape(Shape):
    """A KMS key. `state`: Enabled, Disabled, PendingDeletion or Deleted. `deletion`: the end of the waiting period of
    a deletion, else "". `awaits_confirmation`: the material is not destroyed unless the deletion is scheduled again.
    `versions`: how many versions of key material it has. `service`, `service_key`: which key service
    and which of its keys hold the newest, "" for the master key."""

    key_id: str
    arn: str
    aliases: list[str]
    description: str
    state: str
    created: str
    deletion: str
    versions: int
    service: str = ""
    service_key: str = ""
    awaits_confirmation: bool = False


class KmsKeysShape(Shape):
    """Every KMS key, sorted by id."""

    keys: list[KmsKeyShape]


class KmsKeyChangeShape(Shape):
    """Enables or disables a KMS key. Enabling also cancels a scheduled deletion."""

    enabled: bool


class DeletionShape(Shape):
    """A request to schedule the deletion of a KMS key. `days`: the key's material is destroyed after this many days.
    `dry_run`: only report the harm. `allow`: must contain "unreadable" to destroy a key that objects use."""

    days: int = KMS_DELETION_DAYS_MAX
    dry_run: bool = False
    allow: list[str] = Field([])


class KmsKeyDeletionShape(KmsKeyShape):
    """A KMS key, and the harm of deleting it. Only the operator's root user gets examples."""

    dry_run: bool
    harm: list[HarmShape]


_KMS_KEYS = "/kms/keys"
_KMS_KEY = _KMS_KEYS + "/{key_id*}"


def kms_endpoints(keys: KmsKeys, harm_of: KeyHarm = unknown_key_harm) -> list[Endpoint]:
    """Paths name a key by its id, an alias or the ARN of either. Policies name it by its id only."""

    def resource_of(path: str) -> ResourceOf:
        def resource(_: str, path_parameters: Mapping[str, str], __: Any) -> str:
            try:
                key_id = keys.find(path_parameters["key_id"]).key_id
            except CommandRefused:
                key_id = path_parameters["key_id"]
            return "arn:aws:zapfs:::" + path.replace("{key_id*}", key_id).lstrip("/")

        return resource

    def listed(_: AdminRequest) -> KmsKeysShape:
        return KmsKeysShape(keys=[_kms_key_shape(key) for key in keys.list_keys()])

    def create(request: AdminRequest) -> KmsKeyShape:
        key_id, alias, description, *holder = request.body.model_dump().values()
        return _kms_key_shape(keys.create(key_id, alias, description, MaterialHolder(*holder)))

    def get(request: AdminRequest) -> KmsKeyShape:
        return _kms_key_shape(keys.find(request.path_parameters["key_id"]))

    def rotate(request: AdminRequest) -> KmsKeyShape:
        holder = None if request.body is None else MaterialHolder(request.body.service, request.body.service_key)
        keys.rotate(request.path_parameters["key_id"], holder)
        return get(request)

    def change(request: AdminRequest) -> KmsKeyShape:
        keys.set_enabled(request.path_parameters["key_id"], request.body.enabled)
        return get(request)

    delete = partial(_delete_key, keys, harm_of)
    deletion = "Disable a key and schedule its deletion."
    rotation = "Rotate a key. New data is encrypted with the new material; older material is kept for decryption."
    moving = "Rotate a key, and protect its new material with a key service or the master key."
    endpoints = build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _KMS_KEYS, "ListKmsKeys", "List KMS keys.", listed, None, KmsKeysShape),
        ("POST", _KMS_KEYS, "CreateKmsKey", "Create a key for SSE-KMS.", create, NewKmsKeyShape, KmsKeyShape),
        ("GET", _KMS_KEY, "GetKmsKey", "Get a KMS key.", get, None, KmsKeyShape),
        ("POST", _KMS_KEY + "/rotate", "RotateKmsKey", rotation, rotate, None, KmsKeyShape),
        ("PUT", _KMS_KEY + "/holder", "MoveKmsKey", moving, rotate, KmsKeyHolderShape, KmsKeyShape),
        ("PATCH", _KMS_KEY, "UpdateKmsKey", "Enable or disable a KMS key.", change, KmsKeyChangeShape, KmsKeyShape),
        ("DELETE", _KMS_KEY, "ScheduleKmsKeyDeletion", deletion, delete, DeletionShape, KmsKeyDeletionShape),
    )
    return [replace(one, resource=resource_of(one.path)) if "{key_id*}" in one.path else one for one in endpoints]


def _delete_key(keys: KmsKeys, harm_of: KeyHarm, request: AdminRequest) -> KmsKeyDeletionShape:
    body, allow = request.body, allowed_kinds(request.body.allow)
    key = keys.check_deletion(request.path_parameters["key_id"], body.days)
    # Scheduling is reversible, and the key is scanned for again before its destruction.
    harms = summarize((each._replace(allowed=not each.total) for each in harm_of(key.arn)), allow)
    has_consent = UNREADABLE in allow
    if not body.dry_run:
        require_consent(harms)
        keys.schedule_deletion(
            key.key_id, body.days, only_if_unused=not has_consent, is_checked=has_consent or not harms
        )
    shown = harm_shapes(each if request.call.caller.root else each._replace(examples=()) for each in harms)
    return KmsKeyDeletionShape(**dict(_kms_key_shape(keys.find(key.key_id))), dry_run=body.dry_run, harm=shown)


def _kms_key_shape(key: KmsKey) -> KmsKeyShape:
    return KmsKeyShape(
        key_id=key.key_id,
        arn=key.arn,
        aliases=list(key.aliases),
        description=key.description,
        state=PENDING_DELETION if key.state == PENDING_DESTRUCTION else key.state,
        awaits_confirmation=key.state == PENDING_DELETION,
        created=iso_time_or_empty(key.created_ms),
        deletion=iso_time_or_empty(key.deletion_ms),
        versions=len(key.versions),
        **holder_of(key)._asdict(),
    )


# Master keys: their use, and re-encrypting everything under the newest.


class MasterKeyShape(Shape):
    """A master key, and how many secrets and KMS key materials it encrypts.

    `key_id`: "" stands for secrets of an earlier release, which name no key. `seals`: it encrypts new secrets.
    `known`: this server has the key, so it can decrypt them.
    """

    key_id: str
    seals: bool
    known: bool
    secrets: int
    materials: int


class MasterKeysShape(Shape):
    """Every master key that is configured or in use. The one that encrypts new secrets comes first."""

    keys: list[MasterKeyShape]


class ResealedShape(Shape):
    """The items that this call re-encrypted. `left`: the number that remain for further calls, 0 when done."""

    secrets: int
    materials: int
    left: int


def master_key_endpoints(master_key: MasterKeyRotation) -> list[Endpoint]:
    def get_master_key(_: AdminRequest) -> MasterKeysShape:
        return MasterKeysShape(keys=[MasterKeyShape(**use._asdict()) for use in master_key.uses()])

    def reseal(_: AdminRequest) -> ResealedShape:
        return ResealedShape(**master_key.reseal()._asdict())

    return [
        Endpoint(
            "GET",
            "/master-key",
            "GetMasterKey",
            "List master keys, with how many secrets and key materials each encrypts.",
            get_master_key,
            SYSTEM_SCOPE,
            response=MasterKeysShape,
        ),
        Endpoint(
            "POST",
            "/master-key/reseal",
            "ResealSecrets",
            "Re-encrypt secrets with the newest master key. Repeat until `left` is 0.",
            reseal,
            SYSTEM_SCOPE,
            response=ResealedShape,
        ),
    ]


# Backups of the control state.


BACKUP_CONTENT_TYPE = "application/octet-stream"


class RestoredShape(Shape):
    """The control state after a restore. `nodes`: the surviving nodes whose states were considered. `message`: the
    next step, if there is one. Only the operator's root user gets examples of `harm`."""

    cluster_id: str
    version: int
    accounts: int
    users: int
    access_keys: int
    kms_keys: int
    devices: int
    nodes: list[str]
    dry_run: bool
    harm: list[HarmShape]
    message: str


class KeptShape(Shape):
    """A stored backup. `made_ms`: its creation time, in milliseconds since 1970."""

    name: str
    bytes: int
    made_ms: int


class TargetShape(Shape):
    """A target of scheduled backups. `last_ms`: time of the last successful backup, 0 for never. `reason`: why the
    newest attempt failed, "" if it succeeded."""

    target: str
    last_ms: int
    failures: int
    reason: str
    backups: list[KeptShape]


class TargetsShape(Shape):
    """Every target in the settings. A backup is made every `interval_s` seconds."""

    interval_s: int
    targets: list[TargetShape]


_RESTORE_QUERY: Final = {
    "from_nodes": "true: restore the newest state of the surviving nodes; the body must be empty.",
    "dry_run": "true: only report the harm.",
    "allow": "The kinds of harm to accept, separated by commas.",
}
_COPY: Final = (
    "This installation is an isolated copy until the original's file hosts follow it, or until `zapfs backup promote`."
)


def _restore(backups: Backups, request: AdminRequest) -> RestoredShape:
    from_nodes, dry_run = (request.query.get(name, "") not in ("", "false", "0") for name in ("from_nodes", "dry_run"))
    if from_nodes and request.content:
        raise CommandRefused("InvalidInput", "specify either a backup or from_nodes")
    allow = allowed_kinds(filter(None, [request.query.get("allow", "")]))
    result = backups.restore(None if from_nodes else request.content, allow, dry_run=dry_run)
    harm = harm_shapes(each if request.call.caller.root else each._replace(examples=()) for each in result.harm)
    fields = result._asdict() | {"nodes": list(result.nodes), "harm": harm}
    message = _COPY if fields.pop("is_copy") else ""
    return RestoredShape(**fields, dry_run=dry_run, message=message)


def backup_endpoints(
    backups: Backups, targets: Callable[[], Sequence[TargetStatus]], interval_s: int
) -> list[Endpoint]:
    """Build the endpoints for control state backups.

    `targets`: gives the state of each target. `interval_s`: seconds between scheduled backups.
    """

    def create_backup(_: AdminRequest) -> RawResponse:
        return RawResponse(backups.make(), BACKUP_CONTENT_TYPE)

    def list_backups(_: AdminRequest) -> TargetsShape:
        return TargetsShape(interval_s=interval_s, targets=[_target_shape(status) for status in targets()])

    return [
        Endpoint(
            "POST",
            "/backup",
            "CreateBackup",
            "Create a backup of the whole control state, encrypted with the master key.",
            create_backup,
            SYSTEM_SCOPE,
            response=BACKUP_CONTENT_TYPE,
        ),
        Endpoint(
            "GET",
            "/backups",
            "ListBackups",
            "List scheduled backups and the state of each target.",
            list_backups,
            SYSTEM_SCOPE,
            response=TargetsShape,
        ),
        Endpoint(
            "POST",
            "/restore",
            "RestoreBackup",
            "Restore the backup in the body into an empty control state. All access keys are replaced by the backup's.",
            partial(_restore, backups),
            SYSTEM_SCOPE,
            response=RestoredShape,
            query=_RESTORE_QUERY,
            body_bytes_max=BACKUP_BYTES_MAX,
        ),
    ]


def _target_shape(status: TargetStatus) -> TargetShape:
    return TargetShape(
        target=status.target,
        last_ms=status.last_ms,
        failures=status.failures,
        reason=status.reason,
        backups=[KeptShape(name=backup.name, bytes=backup.bytes, made_ms=backup.made_ms) for backup in status.kept],
    )


# The configuration.


class ConfigurationShape(Shape):
    """Settings by name. A secret is shown as asterisks, or as "" if it is not set."""

    settings: dict[str, Any]


def configuration_endpoints(settings: Mapping[str, Any]) -> list[Endpoint]:
    """Build the endpoint that returns `settings`, whose secrets must already be masked."""
    response = ConfigurationShape(settings=dict(settings))
    summary = "Get the settings that a node was started with, with secrets masked."
    row = "GET", "/config", "GetConfiguration", summary, lambda _: response, None, ConfigurationShape
    return build_endpoints({**SYSTEM_FIELDS, "query": NODE_QUERY}, row)


# Traces of recent S3 requests.


class RequestShape(Shape):
    """A recent request to the S3 port. `arn`: the caller's ARN, "" for an anonymous caller. `decision`: allow, explicit
    deny or implicit deny; "" if the request failed before authorization. `why`: the policy or rule that decided.
    `stages`: seconds spent in each stage. `chunks`: the number read (including readahead) or written. `action`: the
    denied action. `policy_kind`, `policy`, `statement`, `missing`: the basis of the decision, as in a simulation."""

    request_id: str
    time: str
    time_ms: int
    operation: str
    method: str
    bucket: str
    key: str
    status: int
    code: str
    reason: str
    arn: str
    account_id: str
    access_key_id: str
    remote: str
    decision: str
    why: str
    bytes_in: int
    bytes_out: int
    seconds: float
    stages: dict[str, float]
    chunks: int
    node: str
    worker: int
    action: str
    policy_kind: str
    policy: str
    statement: str
    missing: str


def request_endpoints(requests: RequestTraces) -> list[Endpoint]:
    """Nodes with S3 workers serve it, each for its own requests."""

    def get(request: AdminRequest) -> RequestShape:
        return request_shape(requests.get(request.call.caller, request.path_parameters["request_id"]))

    return [
        Endpoint(
            "GET",
            "/requests/{request_id}",
            "GetRequest",
            "Get the trace of a recent request. Only the requesting account and the operator's account may see it.",
            get,
            query=NODE_QUERY,
            response=RequestShape,
        )
    ]


def request_shape(trace: Mapping[str, Any]) -> RequestShape:
    """A trace as the API shows it."""
    return RequestShape(time=iso_time(trace["time_ms"]), **trace)


# Policy simulation.


Text = Annotated[str, Field(min_length=1, max_length=2048)]
Values = Annotated[list[Annotated[str, Field(max_length=2048)]], Field(max_length=SIMULATED_CONTEXT_MAX)]


class QuestionShape(Shape):
    """A request to simulate.

    `principal`: ARN of a user, a role or an account's root, or "anonymous". `context`: values by condition key.
    `resource_policy`: used in place of the bucket's own policy. `session_policies`: restrict the principal, as
    those of AssumeRole do.
    """

    principal: Text
    action: Annotated[str, Field(pattern=r"^[A-Za-z0-9-]{1,64}:[A-Za-z0-9]{1,128}$")]
    resource: Text
    context: Annotated[dict[Text, Text | Values], Field(default_factory=dict, max_length=SIMULATED_CONTEXT_MAX)]
    resource_policy: Document | None = None
    session_policies: Annotated[list[Document], Field(default_factory=list, max_length=SIMULATED_POLICIES_MAX)]


class PolicyAskedShape(Shape):
    """A policy that was evaluated."""

    kind: str
    name: str


class ForetoldShape(Shape):
    """The simulated decision.

    `decision`: allowed, explicitDeny or implicitDeny. `kind`, `policy`, `statement`: what decided. `missing`: the kind
    of policy that would have had to allow the request. `resource_policy`: the one evaluated: "its own" (the bucket's),
    "given" (the simulation's), "none" or "not told" (the bucket of another account).
    """

    decision: str
    kind: str
    policy: str
    statement: str
    missing: str
    message: str
    considered: list[PolicyAskedShape]
    resource_policy: str


def simulation_endpoints(simulator: PolicySimulator) -> list[Endpoint]:
    """Nodes with the metadata database serve it, because only they know bucket policies."""

    def simulate(request: AdminRequest) -> ForetoldShape:
        body = request.body
        simulated = SimulationRequest(
            body.principal,
            body.action,
            body.resource,
            {name: (value,) if isinstance(value, str) else tuple(value) for name, value in body.context.items()},
            None if body.resource_policy is None else document_text(body.resource_policy),
            tuple(document_text(document) for document in body.session_policies),
        )
        scope = simulator.account_scope(request.call.caller, request.account)
        return _simulation_shape(simulator.simulate(simulated, scope))

    return [
        Endpoint(
            "POST",
            "/iam/simulate",
            "SimulatePrincipalPolicy",
            "Simulate a request. Returns the decision, with the deciding statement or the missing permission.",
            simulate,
            body=QuestionShape,
            response=ForetoldShape,
            only_reads=True,
        )
    ]


def _simulation_shape(result: SimulationResult) -> ForetoldShape:
    considered = [PolicyAskedShape(kind=kind, name=name) for kind, name in result.considered]
    return ForetoldShape(**(result._asdict() | {"considered": considered}))
