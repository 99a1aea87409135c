from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Header(_message.Message):
    __slots__ = ("protocol", "cluster_id", "node_id", "release", "formats", "restored", "zone")
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    FORMATS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    protocol: int
    cluster_id: str
    node_id: str
    release: str
    formats: int
    restored: str
    zone: str
    def __init__(self, protocol: _Optional[int] = ..., cluster_id: _Optional[str] = ..., node_id: _Optional[str] = ..., release: _Optional[str] = ..., formats: _Optional[int] = ..., restored: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...

class DeviceReport(_message.Message):
    __slots__ = ("number", "status", "bytes_total", "bytes_free", "fragments", "errors", "recovery", "disk", "is_disk_certain", "start_id")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    BYTES_TOTAL_FIELD_NUMBER: _ClassVar[int]
    BYTES_FREE_FIELD_NUMBER: _ClassVar[int]
    FRAGMENTS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    IS_DISK_CERTAIN_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    number: int
    status: str
    bytes_total: int
    bytes_free: int
    fragments: int
    errors: int
    recovery: str
    disk: str
    is_disk_certain: bool
    start_id: int
    def __init__(self, number: _Optional[int] = ..., status: _Optional[str] = ..., bytes_total: _Optional[int] = ..., bytes_free: _Optional[int] = ..., fragments: _Optional[int] = ..., errors: _Optional[int] = ..., recovery: _Optional[str] = ..., disk: _Optional[str] = ..., is_disk_certain: _Optional[bool] = ..., start_id: _Optional[int] = ...) -> None: ...

class LedgerReport(_message.Message):
    __slots__ = ("full", "reduced", "critical", "lost", "unswept", "verified_ms", "unreadable", "hosts_survived", "disks_survived", "zones_survived", "dependence")
    FULL_FIELD_NUMBER: _ClassVar[int]
    REDUCED_FIELD_NUMBER: _ClassVar[int]
    CRITICAL_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    UNSWEPT_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_MS_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_FIELD_NUMBER: _ClassVar[int]
    HOSTS_SURVIVED_FIELD_NUMBER: _ClassVar[int]
    DISKS_SURVIVED_FIELD_NUMBER: _ClassVar[int]
    ZONES_SURVIVED_FIELD_NUMBER: _ClassVar[int]
    DEPENDENCE_FIELD_NUMBER: _ClassVar[int]
    full: int
    reduced: int
    critical: int
    lost: int
    unswept: int
    verified_ms: int
    unreadable: int
    hosts_survived: int
    disks_survived: int
    zones_survived: int
    dependence: Dependence
    def __init__(self, full: _Optional[int] = ..., reduced: _Optional[int] = ..., critical: _Optional[int] = ..., lost: _Optional[int] = ..., unswept: _Optional[int] = ..., verified_ms: _Optional[int] = ..., unreadable: _Optional[int] = ..., hosts_survived: _Optional[int] = ..., disks_survived: _Optional[int] = ..., zones_survived: _Optional[int] = ..., dependence: _Optional[_Union[Dependence, _Mapping]] = ...) -> None: ...

class Dependence(_message.Message):
    __slots__ = ("down", "hosts_survived", "zones_survived", "needed_hosts")
    DOWN_FIELD_NUMBER: _ClassVar[int]
    HOSTS_SURVIVED_FIELD_NUMBER: _ClassVar[int]
    ZONES_SURVIVED_FIELD_NUMBER: _ClassVar[int]
    NEEDED_HOSTS_FIELD_NUMBER: _ClassVar[int]
    down: _containers.RepeatedScalarFieldContainer[int]
    hosts_survived: int
    zones_survived: int
    needed_hosts: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, down: _Optional[_Iterable[int]] = ..., hosts_survived: _Optional[int] = ..., zones_survived: _Optional[int] = ..., needed_hosts: _Optional[_Iterable[str]] = ...) -> None: ...

class WorkReport(_message.Message):
    __slots__ = ("kind", "done", "waiting", "bytes_per_s", "errors")
    KIND_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    done: int
    waiting: int
    bytes_per_s: int
    errors: int
    def __init__(self, kind: _Optional[str] = ..., done: _Optional[int] = ..., waiting: _Optional[int] = ..., bytes_per_s: _Optional[int] = ..., errors: _Optional[int] = ...) -> None: ...

class DatabaseMember(_message.Message):
    __slots__ = ("address", "state", "host", "is_writer", "votes", "lag", "detail", "zone", "symptom", "machine", "version")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    IS_WRITER_FIELD_NUMBER: _ClassVar[int]
    VOTES_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    SYMPTOM_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    address: str
    state: str
    host: str
    is_writer: bool
    votes: bool
    lag: int
    detail: str
    zone: str
    symptom: str
    machine: str
    version: str
    def __init__(self, address: _Optional[str] = ..., state: _Optional[str] = ..., host: _Optional[str] = ..., is_writer: _Optional[bool] = ..., votes: _Optional[bool] = ..., lag: _Optional[int] = ..., detail: _Optional[str] = ..., zone: _Optional[str] = ..., symptom: _Optional[str] = ..., machine: _Optional[str] = ..., version: _Optional[str] = ...) -> None: ...

class BackupReport(_message.Message):
    __slots__ = ("destination", "interval_s", "last_ms", "error", "host")
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_S_FIELD_NUMBER: _ClassVar[int]
    LAST_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    destination: str
    interval_s: int
    last_ms: int
    error: str
    host: str
    def __init__(self, destination: _Optional[str] = ..., interval_s: _Optional[int] = ..., last_ms: _Optional[int] = ..., error: _Optional[str] = ..., host: _Optional[str] = ...) -> None: ...

class BucketObjects(_message.Message):
    __slots__ = ("name", "objects")
    NAME_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    objects: int
    def __init__(self, name: _Optional[str] = ..., objects: _Optional[int] = ...) -> None: ...

class ShardSize(_message.Message):
    __slots__ = ("bytes", "buckets", "objects", "largest", "measured_ms")
    BYTES_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    LARGEST_FIELD_NUMBER: _ClassVar[int]
    MEASURED_MS_FIELD_NUMBER: _ClassVar[int]
    bytes: int
    buckets: int
    objects: int
    largest: _containers.RepeatedCompositeFieldContainer[BucketObjects]
    measured_ms: int
    def __init__(self, bytes: _Optional[int] = ..., buckets: _Optional[int] = ..., objects: _Optional[int] = ..., largest: _Optional[_Iterable[_Union[BucketObjects, _Mapping]]] = ..., measured_ms: _Optional[int] = ...) -> None: ...

class ShardReport(_message.Message):
    __slots__ = ("name", "state", "detail", "size", "host", "replicas")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: str
    detail: str
    size: ShardSize
    host: str
    replicas: int
    def __init__(self, name: _Optional[str] = ..., state: _Optional[str] = ..., detail: _Optional[str] = ..., size: _Optional[_Union[ShardSize, _Mapping]] = ..., host: _Optional[str] = ..., replicas: _Optional[int] = ...) -> None: ...

class DatabaseReport(_message.Message):
    __slots__ = ("replication", "members", "backup", "shards")
    REPLICATION_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    replication: str
    members: _containers.RepeatedCompositeFieldContainer[DatabaseMember]
    backup: BackupReport
    shards: _containers.RepeatedCompositeFieldContainer[ShardReport]
    def __init__(self, replication: _Optional[str] = ..., members: _Optional[_Iterable[_Union[DatabaseMember, _Mapping]]] = ..., backup: _Optional[_Union[BackupReport, _Mapping]] = ..., shards: _Optional[_Iterable[_Union[ShardReport, _Mapping]]] = ...) -> None: ...

class Savings(_message.Message):
    __slots__ = ("object_bytes", "deduplication_bytes", "compression_bytes", "estimated", "measured_ms")
    OBJECT_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEDUPLICATION_BYTES_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_BYTES_FIELD_NUMBER: _ClassVar[int]
    ESTIMATED_FIELD_NUMBER: _ClassVar[int]
    MEASURED_MS_FIELD_NUMBER: _ClassVar[int]
    object_bytes: int
    deduplication_bytes: int
    compression_bytes: int
    estimated: bool
    measured_ms: int
    def __init__(self, object_bytes: _Optional[int] = ..., deduplication_bytes: _Optional[int] = ..., compression_bytes: _Optional[int] = ..., estimated: _Optional[bool] = ..., measured_ms: _Optional[int] = ...) -> None: ...

class NodeReport(_message.Message):
    __slots__ = ("node_id", "role", "sent_ms", "epoch", "address", "devices", "ledger", "work", "s3_url", "admin_url", "certificate", "directory", "unready", "database", "database_replicas", "database_report", "savings", "snapshot_warning", "conditions", "census", "damaged", "node_tls", "uses_database", "space", "zone", "control_version", "machine")
    class LedgerEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: LedgerReport
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[LedgerReport, _Mapping]] = ...) -> None: ...
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SENT_MS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    LEDGER_FIELD_NUMBER: _ClassVar[int]
    WORK_FIELD_NUMBER: _ClassVar[int]
    S3_URL_FIELD_NUMBER: _ClassVar[int]
    ADMIN_URL_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    UNREADY_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    DATABASE_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_REPORT_FIELD_NUMBER: _ClassVar[int]
    SAVINGS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_WARNING_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    CENSUS_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    NODE_TLS_FIELD_NUMBER: _ClassVar[int]
    USES_DATABASE_FIELD_NUMBER: _ClassVar[int]
    SPACE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    CONTROL_VERSION_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    role: str
    sent_ms: int
    epoch: int
    address: str
    devices: _containers.RepeatedCompositeFieldContainer[DeviceReport]
    ledger: _containers.MessageMap[str, LedgerReport]
    work: _containers.RepeatedCompositeFieldContainer[WorkReport]
    s3_url: str
    admin_url: str
    certificate: str
    directory: bool
    unready: str
    database: str
    database_replicas: int
    database_report: DatabaseReport
    savings: Savings
    snapshot_warning: str
    conditions: _containers.RepeatedCompositeFieldContainer[Condition]
    census: CensusReport
    damaged: _containers.RepeatedScalarFieldContainer[str]
    node_tls: str
    uses_database: bool
    space: SpaceSummary
    zone: str
    control_version: int
    machine: MachineCheck
    def __init__(self, node_id: _Optional[str] = ..., role: _Optional[str] = ..., sent_ms: _Optional[int] = ..., epoch: _Optional[int] = ..., address: _Optional[str] = ..., devices: _Optional[_Iterable[_Union[DeviceReport, _Mapping]]] = ..., ledger: _Optional[_Mapping[str, LedgerReport]] = ..., work: _Optional[_Iterable[_Union[WorkReport, _Mapping]]] = ..., s3_url: _Optional[str] = ..., admin_url: _Optional[str] = ..., certificate: _Optional[str] = ..., directory: _Optional[bool] = ..., unready: _Optional[str] = ..., database: _Optional[str] = ..., database_replicas: _Optional[int] = ..., database_report: _Optional[_Union[DatabaseReport, _Mapping]] = ..., savings: _Optional[_Union[Savings, _Mapping]] = ..., snapshot_warning: _Optional[str] = ..., conditions: _Optional[_Iterable[_Union[Condition, _Mapping]]] = ..., census: _Optional[_Union[CensusReport, _Mapping]] = ..., damaged: _Optional[_Iterable[str]] = ..., node_tls: _Optional[str] = ..., uses_database: _Optional[bool] = ..., space: _Optional[_Union[SpaceSummary, _Mapping]] = ..., zone: _Optional[str] = ..., control_version: _Optional[int] = ..., machine: _Optional[_Union[MachineCheck, _Mapping]] = ...) -> None: ...

class MachineCheck(_message.Message):
    __slots__ = ("mariadb", "pending_restart", "reached", "blocked", "hidden_devices")
    MARIADB_FIELD_NUMBER: _ClassVar[int]
    PENDING_RESTART_FIELD_NUMBER: _ClassVar[int]
    REACHED_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_DEVICES_FIELD_NUMBER: _ClassVar[int]
    mariadb: str
    pending_restart: str
    reached: _containers.RepeatedScalarFieldContainer[int]
    blocked: _containers.RepeatedCompositeFieldContainer[BlockedPorts]
    hidden_devices: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, mariadb: _Optional[str] = ..., pending_restart: _Optional[str] = ..., reached: _Optional[_Iterable[int]] = ..., blocked: _Optional[_Iterable[_Union[BlockedPorts, _Mapping]]] = ..., hidden_devices: _Optional[_Iterable[str]] = ...) -> None: ...

class BlockedPorts(_message.Message):
    __slots__ = ("machine", "ports")
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    PORTS_FIELD_NUMBER: _ClassVar[int]
    machine: int
    ports: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, machine: _Optional[int] = ..., ports: _Optional[_Iterable[int]] = ...) -> None: ...

class SpaceSummary(_message.Message):
    __slots__ = ("live_bytes", "overhead_bytes", "pending_bytes", "metadata_bytes", "unexplained_bytes", "estimated", "unreachable_devices")
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OVERHEAD_BYTES_FIELD_NUMBER: _ClassVar[int]
    PENDING_BYTES_FIELD_NUMBER: _ClassVar[int]
    METADATA_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNEXPLAINED_BYTES_FIELD_NUMBER: _ClassVar[int]
    ESTIMATED_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_DEVICES_FIELD_NUMBER: _ClassVar[int]
    live_bytes: int
    overhead_bytes: int
    pending_bytes: int
    metadata_bytes: int
    unexplained_bytes: int
    estimated: bool
    unreachable_devices: int
    def __init__(self, live_bytes: _Optional[int] = ..., overhead_bytes: _Optional[int] = ..., pending_bytes: _Optional[int] = ..., metadata_bytes: _Optional[int] = ..., unexplained_bytes: _Optional[int] = ..., estimated: _Optional[bool] = ..., unreachable_devices: _Optional[int] = ...) -> None: ...

class CensusReport(_message.Message):
    __slots__ = ("unreadable", "acknowledged", "is_identifying", "unconfirmed", "basis", "swept_lost", "checked_ms", "running", "behind")
    UNREADABLE_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    IS_IDENTIFYING_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    BASIS_FIELD_NUMBER: _ClassVar[int]
    SWEPT_LOST_FIELD_NUMBER: _ClassVar[int]
    CHECKED_MS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    unreadable: int
    acknowledged: int
    is_identifying: bool
    unconfirmed: str
    basis: str
    swept_lost: int
    checked_ms: int
    running: str
    behind: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, unreadable: _Optional[int] = ..., acknowledged: _Optional[int] = ..., is_identifying: _Optional[bool] = ..., unconfirmed: _Optional[str] = ..., basis: _Optional[str] = ..., swept_lost: _Optional[int] = ..., checked_ms: _Optional[int] = ..., running: _Optional[str] = ..., behind: _Optional[_Iterable[int]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("code", "severity", "subject", "message", "remedy")
    CODE_FIELD_NUMBER: _ClassVar[int]
    SEVERITY_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    code: str
    severity: str
    subject: str
    message: str
    remedy: str
    def __init__(self, code: _Optional[str] = ..., severity: _Optional[str] = ..., subject: _Optional[str] = ..., message: _Optional[str] = ..., remedy: _Optional[str] = ...) -> None: ...

class NodeHealth(_message.Message):
    __slots__ = ("node_id", "up", "seen_ms", "report", "release", "formats")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    UP_FIELD_NUMBER: _ClassVar[int]
    SEEN_MS_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    FORMATS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    up: bool
    seen_ms: int
    report: NodeReport
    release: str
    formats: int
    def __init__(self, node_id: _Optional[str] = ..., up: _Optional[bool] = ..., seen_ms: _Optional[int] = ..., report: _Optional[_Union[NodeReport, _Mapping]] = ..., release: _Optional[str] = ..., formats: _Optional[int] = ...) -> None: ...

class ProposeRequest(_message.Message):
    __slots__ = ("header", "command")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    header: Header
    command: bytes
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., command: _Optional[bytes] = ...) -> None: ...

class ProposeReply(_message.Message):
    __slots__ = ("header", "version", "error", "message")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    header: Header
    version: int
    error: str
    message: str
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., version: _Optional[int] = ..., error: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("header", "version")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    header: Header
    version: int
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., version: _Optional[int] = ...) -> None: ...

class WatchEvent(_message.Message):
    __slots__ = ("header", "piece", "delta", "pulse")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    DELTA_FIELD_NUMBER: _ClassVar[int]
    PULSE_FIELD_NUMBER: _ClassVar[int]
    header: Header
    piece: Piece
    delta: Delta
    pulse: Pulse
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., piece: _Optional[_Union[Piece, _Mapping]] = ..., delta: _Optional[_Union[Delta, _Mapping]] = ..., pulse: _Optional[_Union[Pulse, _Mapping]] = ...) -> None: ...

class Piece(_message.Message):
    __slots__ = ("version", "document", "last")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    version: int
    document: bytes
    last: bool
    def __init__(self, version: _Optional[int] = ..., document: _Optional[bytes] = ..., last: _Optional[bool] = ...) -> None: ...

class Delta(_message.Message):
    __slots__ = ("version", "command")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    version: int
    command: bytes
    def __init__(self, version: _Optional[int] = ..., command: _Optional[bytes] = ...) -> None: ...

class Pulse(_message.Message):
    __slots__ = ("version", "led")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LED_FIELD_NUMBER: _ClassVar[int]
    version: int
    led: bool
    def __init__(self, version: _Optional[int] = ..., led: _Optional[bool] = ...) -> None: ...

class HealthRevision(_message.Message):
    __slots__ = ("series", "number")
    SERIES_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    series: bytes
    number: int
    def __init__(self, series: _Optional[bytes] = ..., number: _Optional[int] = ...) -> None: ...

class HeartbeatRequest(_message.Message):
    __slots__ = ("header", "report", "known")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    header: Header
    report: NodeReport
    known: HealthRevision
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., report: _Optional[_Union[NodeReport, _Mapping]] = ..., known: _Optional[_Union[HealthRevision, _Mapping]] = ...) -> None: ...

class HeartbeatReply(_message.Message):
    __slots__ = ("header", "nodes", "revision", "is_partial")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    header: Header
    nodes: _containers.RepeatedCompositeFieldContainer[NodeHealth]
    revision: HealthRevision
    is_partial: bool
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., nodes: _Optional[_Iterable[_Union[NodeHealth, _Mapping]]] = ..., revision: _Optional[_Union[HealthRevision, _Mapping]] = ..., is_partial: _Optional[bool] = ...) -> None: ...

class BarrierRequest(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: Header
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ...) -> None: ...

class BarrierReply(_message.Message):
    __slots__ = ("header", "version")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    header: Header
    version: int
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., version: _Optional[int] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("header", "wants_roster")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WANTS_ROSTER_FIELD_NUMBER: _ClassVar[int]
    header: Header
    wants_roster: bool
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., wants_roster: _Optional[bool] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("node_id", "grpc_address", "raft_address")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    GRPC_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    RAFT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    grpc_address: str
    raft_address: str
    def __init__(self, node_id: _Optional[str] = ..., grpc_address: _Optional[str] = ..., raft_address: _Optional[str] = ...) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("header", "leader", "version", "term", "behind", "members", "admin_url", "roster")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    ADMIN_URL_FIELD_NUMBER: _ClassVar[int]
    ROSTER_FIELD_NUMBER: _ClassVar[int]
    header: Header
    leader: str
    version: int
    term: int
    behind: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    admin_url: str
    roster: bytes
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., leader: _Optional[str] = ..., version: _Optional[int] = ..., term: _Optional[int] = ..., behind: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., admin_url: _Optional[str] = ..., roster: _Optional[bytes] = ...) -> None: ...

class ChangeRequest(_message.Message):
    __slots__ = ("header", "add", "remove")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    header: Header
    add: Member
    remove: str
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., add: _Optional[_Union[Member, _Mapping]] = ..., remove: _Optional[str] = ...) -> None: ...

class OfferRequest(_message.Message):
    __slots__ = ("header", "version", "document")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    header: Header
    version: int
    document: bytes
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., version: _Optional[int] = ..., document: _Optional[bytes] = ...) -> None: ...

class OfferReply(_message.Message):
    __slots__ = ("header", "wanted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    header: Header
    wanted: bool
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., wanted: _Optional[bool] = ...) -> None: ...

class OfferedState(_message.Message):
    __slots__ = ("header", "cluster_id", "versions", "document")
    class VersionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    header: Header
    cluster_id: str
    versions: _containers.ScalarMap[str, int]
    document: bytes
    def __init__(self, header: _Optional[_Union[Header, _Mapping]] = ..., cluster_id: _Optional[str] = ..., versions: _Optional[_Mapping[str, int]] = ..., document: _Optional[bytes] = ...) -> None: ...
