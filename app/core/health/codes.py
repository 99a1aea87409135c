"""Every kind of condition. Codes are public, and are never renamed or reused; docs/reference/health.md lists them.

Within a severity, the order of this file is the order in which conditions are shown.
"""

from collections.abc import Mapping
from typing import Final

from app.core.health.conditions import (
    CRITICAL,
    INFO,
    READINESS,
    READS,
    SERVING,
    UNKNOWN,
    WARNING,
    WRITES,
    ConditionKind,
)

_FREE_SPACE: Final = (
    "check with `zapfs admin gc status` whether deleted data is waiting or held; otherwise free space on the disk, "
    "delete objects, or add disks"
)

NO_DEVICES: Final = ConditionKind(
    "no_devices",
    CRITICAL,
    "no device has been added to the cluster yet",
    "run `zapfs admin cluster add-devices --waiting`",
    has_field=True,
)
OBJECTS_LOST: Final = ConditionKind(
    "objects_lost",
    CRITICAL,
    "the redundancy of objects is lost",
    "bring back any disks and hosts that are down, then run `zapfs admin loss list`",
    has_field=True,
)
SHARD_UNAVAILABLE: Final = ConditionKind(
    "shard_unavailable",
    CRITICAL,
    "a shard of the metadata database cannot be used, so its buckets are unavailable",
    "start the primary of that shard, or promote a replica; see docs/reference/sharding.md",
    blocks=READS | WRITES,
)
DATABASE_STOPPED: Final = ConditionKind(
    "database_stopped",
    CRITICAL,
    "the replicated database is not running, so all S3 requests fail",
    "wait for its members to start; `zapfs database members` shows what each one waits for",
    blocks=READS | WRITES,
)
NO_GATEWAY: Final = ConditionKind(
    "no_gateway",
    CRITICAL,
    "no gateway can serve requests",
    "check /ready on each gateway, and start those that do not respond. They need the database; if it is replicated, "
    "`zapfs database members` shows its state",
    has_field=True,
    blocks=READS | WRITES,
)
DATABASE_PROBLEM: Final = ConditionKind(
    "database_problem",
    CRITICAL,
    "the database is damaged or has failed over",
    "follow the procedure for this message in docs/reference/recovery.md",
    has_field=True,
    is_public=True,
)
DATABASE_DIVERGED: Final = ConditionKind(
    "database_diverged",
    CRITICAL,
    "a disk has returned with changes that the database or the control state lacks",
    "restart the server, which then shows both histories, and choose one; see docs/reference/recovery.md",
)
NOT_JOINED: Final = ConditionKind(
    "not_joined",
    CRITICAL,
    "this node is not a working member of the cluster yet",
    "check that a majority of the managers is reachable, and that devices have been added",
    blocks=SERVING,
    is_public=True,
)
NO_LEADER: Final = ConditionKind(
    "no_leader",
    CRITICAL,
    "no manager with a leader is reachable, so changes of users, keys and the layout are rejected",
    "start managers until a majority is running. Until then, the status of the other nodes is incomplete",
    blocks=READINESS,
)
MASTER_KEY_MISMATCH: Final = ConditionKind(
    "master_key_mismatch",
    CRITICAL,
    "iam_master_key differs from the managers' key, so signatures cannot be verified",
    "set iam_master_key to the managers' key, and restart this node",
    blocks=SERVING,
)
CONTROL_STATE_OUTDATED: Final = ConditionKind(
    "control_state_outdated",
    CRITICAL,
    "this gateway lacks changes of the control state that another gateway has, so it serves no requests",
    "restore its connection to the managers, or start them; also check that its data directory is writable",
    blocks=SERVING,
)
DATABASE_UNAVAILABLE: Final = ConditionKind(
    "database_unavailable",
    CRITICAL,
    "the metadata database cannot be used",
    "check the database and its disk; see docs/reference/recovery.md",
    blocks=SERVING,
    is_public=True,
)
BUCKET_NOT_CREATED: Final = ConditionKind(
    "bucket_not_created",
    CRITICAL,
    "a bucket of the setting `buckets` cannot be created",
    "fix the cause, or remove the bucket from the setting",
    blocks=READINESS,
)
WORKERS_UNAVAILABLE: Final = ConditionKind(
    "workers_unavailable",
    CRITICAL,
    "the S3 workers do not respond",
    "check the log and the load of this node",
    blocks=SERVING,
    is_public=True,
)
NO_WORKING_DEVICE: Final = ConditionKind(
    "no_working_device",
    CRITICAL,
    "none of its devices is up",
    "check the mounts and disks of this host",
    blocks=SERVING,
)
NOT_RESPONDING: Final = ConditionKind(
    "not_responding",
    CRITICAL,
    "the readiness check did not finish",
    "check the database, the disks and the load of this node",
    blocks=SERVING,
    is_public=True,
)
READS_UNAVAILABLE: Final = ConditionKind(
    "reads_unavailable",
    CRITICAL,
    "too few devices are up to read all objects",
    "bring the unavailable disks and hosts back online",
    blocks=READS,
    has_field=True,
)
REDUNDANCY_CRITICAL: Final = ConditionKind(
    "redundancy_critical",
    CRITICAL,
    "the redundancy of objects is critical",
    "fix the disks and hosts that are down or full, and do not stop working ones",
    has_field=True,
)
WRITES_UNAVAILABLE: Final = ConditionKind(
    "writes_unavailable",
    CRITICAL,
    "too few devices are up and have free space to store new objects",
    "bring back any disks and hosts that are down. If disks are full, add disks or delete objects",
    blocks=WRITES,
    has_field=True,
)
OBJECTS_UNREADABLE: Final = ConditionKind(
    "objects_unreadable",
    CRITICAL,
    "some objects are unreadable",
    "bring unavailable disks and hosts back online, run `zapfs backup restore --repair`, or delete the objects that "
    "`zapfs admin loss list` shows. To accept the loss, run `zapfs admin loss acknowledge --reason TEXT --all`",
    is_public=True,
)
INTEGRITY_CHECK_FAILED: Final = ConditionKind(
    "integrity_check_failed",
    CRITICAL,
    "the database failed its integrity check",
    "run `zapfs fsck`, then follow docs/reference/recovery.md",
    is_public=True,
)
DATABASE_DISK_FULL: Final = ConditionKind(
    "database_disk_full",
    CRITICAL,
    "the disk of the database is full",
    "free some space on that disk",
    blocks=WRITES,
)
CERTIFICATE_EXPIRED: Final = ConditionKind(
    "certificate_expired",
    CRITICAL,
    "a TLS certificate has expired or is not valid yet, so clients reject it",
    "renew it; the file is reloaded automatically. Also check the clock",
)
REQUESTS_FAILING: Final = ConditionKind(
    "requests_failing",
    CRITICAL,
    "requests keep failing with 5xx",
    'search the log for "status": 5 to find the reason',
)
TOO_MANY_ORPHANS: Final = ConditionKind(
    "too_many_orphans",
    CRITICAL,
    "many stored blobs are missing from the database",
    "restore the right database; see docs/reference/garbage-collection.md",
    is_public=True,
)
OBJECTS_UNCONFIRMED: Final = ConditionKind(
    "objects_unconfirmed",
    UNKNOWN,
    "objects may exist only on devices that were marked out",
    "bring those devices back online. Run `zapfs fsck` before you replace them",
    has_field=True,
)
CHECK_FAILED: Final = ConditionKind(
    "check_failed",
    UNKNOWN,
    "a health check failed or did not finish",
    "check the database, the disks and the log of the node",
    is_public=True,
)
DATABASE_DISK_UNKNOWN: Final = ConditionKind(
    "database_disk_unknown",
    UNKNOWN,
    "a database member has not reported its free space recently",
    "run `zapfs database members`, and check the disk and the log of that member",
)
MANAGERS_UNREACHABLE: Final = ConditionKind(
    "managers_unreachable",
    UNKNOWN,
    "there is no connection to the managers",
    "check the network, and start managers until a majority is running",
    is_public=True,
)
REDUNDANCY_UNKNOWN: Final = ConditionKind(
    "redundancy_unknown",
    UNKNOWN,
    "the redundancy is unknown while data is compared or moved",
    "wait; the status shows the progress",
    is_routine=True,
    has_field=True,
)
CENSUS_INCOMPLETE: Final = ConditionKind(
    "census_incomplete",
    UNKNOWN,
    "objects are not confirmed to be readable",
    "wait; if it does not advance, bring unavailable disks and hosts back online, and see `zapfs admin work`",
    is_routine=True,
)
DATABASE_UNKNOWN: Final = ConditionKind(
    "database_unknown",
    UNKNOWN,
    "no gateway has reported on the database yet",
    "start a gateway, or wait for its heartbeat",
    is_routine=True,
    has_field=True,
    blocks=READS | WRITES,
)
READS_UNCONFIRMED: Final = ConditionKind(
    "reads_unconfirmed",
    UNKNOWN,
    "too few devices have reported to confirm that objects can be read",
    "wait for the next heartbeats",
    is_routine=True,
    blocks=READS,
)
WRITES_UNCONFIRMED: Final = ConditionKind(
    "writes_unconfirmed",
    UNKNOWN,
    "too few devices have reported to confirm that objects can be stored",
    "wait for the next heartbeats",
    is_routine=True,
    blocks=WRITES,
)
REDUNDANCY_REDUCED: Final = ConditionKind(
    "redundancy_reduced",
    WARNING,
    "the redundancy of objects is reduced",
    "fix the disks and hosts that are down or full, then wait for the repair",
    has_field=True,
)
DISK_DOWN: Final = ConditionKind(
    "disk_down",
    WARNING,
    "a disk is down or failing",
    "check its mount, its cable and `smartctl -a`; replace it if it has failed",
    has_field=True,
    is_public=True,
)
DISK_FULL: Final = ConditionKind(
    "disk_full",
    WARNING,
    "a disk is full",
    _FREE_SPACE,
    has_field=True,
    is_public=True,
)
DISK_NEARLY_FULL: Final = ConditionKind(
    "disk_nearly_full",
    WARNING,
    "a disk is nearly full",
    _FREE_SPACE,
    is_public=True,
)
REBUILD_WAITS_FOR_SPACE: Final = ConditionKind(
    "rebuild_waits_for_space",
    WARNING,
    "a rebuild, a repair or a move waits, because it would take the remaining space for uploads",
    "bring back the disks and hosts that are down, add disks, or delete objects",
)
NO_ROOM_TO_REBUILD: Final = ConditionKind(
    "no_room_to_rebuild",
    WARNING,
    "if a disk failed, the others would have no room to rebuild its data",
    "add disks or delete objects. If you keep a spare disk instead, silence this warning",
)
SMALL_DISK: Final = ConditionKind(
    "small_disk",
    WARNING,
    "a small disk limits the usable space or the redundancy",
    "add a larger disk, and then remove the small one",
)
DATABASE_DISK_NEARLY_FULL: Final = ConditionKind(
    "database_disk_nearly_full",
    WARNING,
    "the disk of the database is nearly full",
    "free space on that disk or enlarge it, before uploads are rejected",
)
HOST_DOWN: Final = ConditionKind(
    "host_down",
    WARNING,
    "a file host is down",
    "start the host, or replace it; see docs/reference/cluster.md",
    has_field=True,
)
GATEWAY_UNREADY: Final = ConditionKind(
    "gateway_unready", WARNING, "a gateway cannot serve requests", "check /ready and the log of that gateway"
)
SETTINGS_DIFFER: Final = ConditionKind(
    "settings_differ",
    WARNING,
    "a setting that must be the same on all machines is not",
    "share it with `zapfs node configure`, remove it from each node.toml, and restart those machines",
)
ROTATION_UNFINISHED: Final = ConditionKind(
    "rotation_unfinished",
    WARNING,
    "a run of `zapfs node rotate` has not ended",
    "unless `zapfs node rotate` is still running, repeat it. Update the recovery file only afterwards",
)
PORTS_BLOCKED: Final = ConditionKind(
    "ports_blocked",
    WARNING,
    "a machine cannot connect to ports of another one",
    "open the ports in the firewall; `zapfs admin node list` shows the commands",
)
MARIADB_OUTDATED: Final = ConditionKind(
    "mariadb_outdated",
    WARNING,
    "a database member cannot rejoin, because the others have a newer MariaDB",
    "upgrade MariaDB on that machine before it restarts; see docs/reference/installing.md",
)
GATEWAY_DOWN: Final = ConditionKind(
    "gateway_down",
    WARNING,
    "a gateway is down",
    "start the gateway. One that was removed is reported for a day",
    has_field=True,
)
MANAGERS_DISAGREE: Final = ConditionKind(
    "managers_disagree",
    WARNING,
    "the managers in the setting managers belong to different clusters",
    "stop the manager that was bootstrapped by mistake, empty its directories, and let it join under a new name",
)
MANAGER_DOWN: Final = ConditionKind(
    "manager_down",
    WARNING,
    "a manager is unreachable",
    "start the manager, and do not stop another one",
    has_field=True,
)
DATABASE_MEMBER_DOWN: Final = ConditionKind(
    "database_member_down",
    WARNING,
    "a database member is not synced",
    "run `zapfs database members`; start or replace the member, and do not stop another one",
)
DATABASE_ON_ONE_DISK: Final = ConditionKind(
    "database_on_one_disk",
    WARNING,
    "new writes are on the disk of only one database member",
    "keep that machine running until another member is synced; `zapfs database members` shows the progress",
)
TOPOLOGY_UNREACHABLE: Final = ConditionKind(
    "topology_unreachable",
    WARNING,
    "the topology service of Vitess does not respond, so a shard cannot fail over",
    "start or repair the topology service, which is usually etcd; see docs/reference/sharding.md",
)
DATABASE_LAGGING: Final = ConditionKind(
    "database_lagging",
    WARNING,
    "a database member is far behind",
    "check its disk and its CPU load",
)
MACHINE_EXCLUDED: Final = ConditionKind(
    "machine_excluded",
    WARNING,
    "a machine is excluded because it would slow down the others",
    "repair its network or its load, and do not stop another machine. It returns automatically; "
    "`zapfs database members` shows when",
)
DATABASE_MEMBER_FULL: Final = ConditionKind(
    "database_member_full",
    WARNING,
    "a database member is excluded because its disk is full",
    "free space on that disk (usually the system disk) or enlarge it, and do not stop another machine. The member "
    "returns automatically; `zapfs database members` shows how much space it needs",
)
DATABASE_LINK_BAD: Final = ConditionKind(
    "database_link_bad",
    WARNING,
    "a bad network link between database members delays all requests",
    "repair the network between these machines",
)
DATABASE_BACKUP_FAILED: Final = ConditionKind(
    "database_backup_failed",
    WARNING,
    "the database backup has failed or is overdue",
    "fix the cause, then run `zapfs backup create`, or `zapfs database backup` for database_backup_to",
)
SERVER_BACKUP_FAILED: Final = ConditionKind(
    "server_backup_failed",
    WARNING,
    "the server backup has failed, has stalled or is damaged",
    "run `zapfs backup status`, fix the cause, then run `zapfs backup create`",
)
BACKUP_NOT_SCHEDULED: Final = ConditionKind(
    "backup_not_scheduled",
    WARNING,
    "this installation was restored from a backup, and makes no scheduled backups",
    "set server_backup_to and restart; the recovery file has the original's destination and credentials",
)
DATABASE_NOT_BACKED_UP: Final = ConditionKind(
    "database_not_backed_up",
    WARNING,
    "the database has no backup, and the objects cannot be recovered from the data disks without it",
    "schedule a metadata-only backup: set server_backup_to, and server_backup_metadata_only = true, on all gateways, "
    "and restart them",
)
BACKUP_OUTDATED: Final = ConditionKind(
    "backup_outdated",
    WARNING,
    "the newest complete backup is old",
    "run `zapfs backup create DESTINATION`, or set server_backup_to",
)
BACKUP_MISSING: Final = ConditionKind(
    "backup_missing",
    WARNING,
    "the destination lacks the newest backup that this installation made",
    "find out who deleted it, or whether the destination is mounted; then run `zapfs backup create`",
)
BACKUP_SHRUNK: Final = ConditionKind(
    "backup_shrunk",
    WARNING,
    "most data or a KMS key was lost between two backups, so the previous backup is kept for a time",
    "if that was not intended, restore from the kept backup before it is pruned; see docs/reference/backup.md",
)
BACKUP_LOCK_EXPIRING: Final = ConditionKind(
    "backup_lock_expiring",
    WARNING,
    "Object Lock at the backup destination could not be renewed, and ends soon",
    "fix the cause that `zapfs backup status` shows, then run `zapfs backup create`",
)
BACKUP_PARTIAL: Final = ConditionKind(
    "backup_partial",
    INFO,
    "some data is only in tiers, and in no backup",
    "protect the tier's bucket where it is stored; see docs/reference/backup.md",
)
BACKUP_HOLD_ENDED: Final = ConditionKind(
    "backup_hold_ended",
    WARNING,
    "data that a backup needs is no longer held",
    "fix the cause, then run `zapfs backup create`",
)
RECOVERY_FILE_OUTDATED: Final = ConditionKind(
    "recovery_file_outdated",
    WARNING,
    "the recovery file is outdated",
    "run `zapfs backup recovery-file FILE`",
)
RESTORE_DRILL_FAILED: Final = ConditionKind(
    "restore_drill_failed",
    WARNING,
    "the restore drill has failed or is overdue",
    "fix the cause that `zapfs backup status` shows, then run `zapfs backup create` and `zapfs backup drill`",
)
CONTROL_BACKUP_FAILED: Final = ConditionKind(
    "control_backup_failed",
    WARNING,
    "the last control state backup failed",
    "run `zapfs admin backups`, and fix the cause that it shows",
)
CHECKPOINT_FAILED: Final = ConditionKind(
    "checkpoint_failed", WARNING, "the last checkpoint failed", "fix the cause, then run `zapfs checkpoint create`"
)
DATABASE_MAY_BE_OUTDATED: Final = ConditionKind(
    "database_may_be_outdated",
    WARNING,
    "the server started without disks that may have newer changes",
    "bring one of these disks back, or replace it; see docs/reference/recovery.md",
)
GC_PAUSED: Final = ConditionKind(
    "gc_paused",
    WARNING,
    "garbage collection is paused until `zapfs admin gc resume`",
    "check the reason with `zapfs admin gc status`",
)
DELETION_BACKLOG: Final = ConditionKind(
    "deletion_backlog",
    WARNING,
    "deleted data is not freed as fast as it accumulates",
    "look for errors of garbage collection with `zapfs admin work`; if there are none, delete more slowly or add disks",
)
OLD_HOLD: Final = ConditionKind(
    "old_hold",
    WARNING,
    "deleted data has been held for a long time",
    "find the holder with `zapfs admin gc status`",
)
SPACE_UNEXPLAINED: Final = ConditionKind(
    "space_unexplained",
    WARNING,
    "the devices occupy space that no data accounts for",
    'see "Where is my space?" in docs/reference/garbage-collection.md',
)
ABANDONED_UPLOADS: Final = ConditionKind(
    "abandoned_uploads",
    INFO,
    "abandoned multipart uploads occupy space",
    'abort them, or set upload_expiry_s; see "Abandoned uploads" in docs/reference/garbage-collection.md',
)
SERVER_ISOLATED: Final = ConditionKind(
    "server_isolated",
    WARNING,
    "this restored server is isolated",
    "run `zapfs backup promote` only if this server replaces the original",
    is_public=True,
)
FORMER_PRIMARY_WRITABLE: Final = ConditionKind(
    "former_primary_writable",
    WARNING,
    "the former primary has not learned of the promotion, so it accepts writes too if it runs",
    "keep clients away from it until this site reaches it. If it is lost for good, run `zapfs backup follow --stop`",
)
TWO_PRIMARIES: Final = ConditionKind(
    "two_primaries",
    WARNING,
    "both sites may accept writes",
    "direct all clients to one site, and let the other follow it, as in a failback; see docs/reference/second-site.md",
)
SITE_DEMOTED: Final = ConditionKind(
    "site_demoted",
    WARNING,
    "this site is read-only, because its follower was promoted",
    "direct the clients to the other site, and follow it with `zapfs backup follow URL --recovery-file FILE`; see "
    "docs/reference/second-site.md",
    blocks=WRITES,
)
FOLLOWER_STOPPED: Final = ConditionKind(
    "follower_stopped",
    WARNING,
    "the follower has stopped, because the primary was restored or no longer knows it",
    "promote the follower to keep its copy, or repeat `zapfs backup follow` there; see docs/reference/second-site.md",
)
FOLLOWER_LAGGING: Final = ConditionKind(
    "follower_lagging",
    WARNING,
    "the follower is more than a minute behind the primary",
    "check the link, and run `zapfs backup follow` at the follower for the cause",
)
FOLLOWER_IDENTITIES_OUTDATED: Final = ConditionKind(
    "follower_identities_outdated",
    WARNING,
    "changes of users, keys or policies have not reached the follower, so revoked keys can still read there",
    "restore the link, or stop the follower until then",
)
FOLLOWER_KEYS_FAILING: Final = ConditionKind(
    "follower_keys_failing",
    WARNING,
    "the follower cannot copy some keys",
    "fix the cause, or delete these objects at the primary",
)
FOLLOWER_DIFFERS: Final = ConditionKind(
    "follower_differs",
    WARNING,
    "the follower has found objects that differ from the primary's",
    "check both sites for damage or a break-in, then run `zapfs backup follow --compare` at the follower",
)
FOLLOWER_UNFIT: Final = ConditionKind(
    "follower_unfit",
    WARNING,
    "the follower cannot take over without harm",
    "fix these causes at the follower; see docs/reference/second-site.md",
)
SITE_CLOCKS_DIFFER: Final = ConditionKind(
    "site_clocks_differ",
    WARNING,
    "the clocks of the two sites differ",
    "synchronize the clocks of both sites, for example with NTP",
)
STATE_ROLLED_BACK: Final = ConditionKind(
    "state_rolled_back",
    WARNING,
    "a restore has undone changes that this node still has",
    "revoke the keys again with `zapfs admin key delete`, or delete the named file to accept the rollback",
)
CLOCK_JUMPED: Final = ConditionKind(
    "clock_jumped",
    WARNING,
    "the clock has jumped",
    "correct the clock; see docs/reference/garbage-collection.md",
    is_public=True,
)
SNAPSHOTS_OVERDUE: Final = ConditionKind(
    "snapshots_overdue",
    WARNING,
    "scheduled snapshots are overdue",
    "run `zapfs admin work` to see the error",
)
REPLICATION_BEHIND: Final = ConditionKind(
    "replication_behind",
    WARNING,
    "a replication destination is unreachable or far behind",
    "fix the cause that `zapfs admin replication status` shows; nothing is lost meanwhile",
)
REPLICATION_FAILED: Final = ConditionKind(
    "replication_failed",
    WARNING,
    "a replication destination has rejected versions",
    "fix the cause that `zapfs admin replication status` shows, then run `zapfs admin replication resync BUCKET "
    "--failed`",
)
REPLICA_DIFFERS: Final = ConditionKind(
    "replica_differs",
    WARNING,
    "current versions were deleted permanently, so a replica serves other data than its source",
    "write or delete those keys again without a version id if the replica should follow, then run `zapfs admin "
    "replication resync BUCKET --failed`; see docs/reference/replication.md",
)
TIER_FAILING: Final = ConditionKind(
    "tier_failing",
    WARNING,
    "a tier is unreachable, or its transfers keep failing",
    "check its remote and the access key; `zapfs admin tier list` shows the last error of transfers",
)
EVENTS_UNDELIVERED: Final = ConditionKind(
    "events_undelivered",
    WARNING,
    "events cannot be delivered to their target",
    "repair the target before notification_retention_days have passed",
)
MIGRATION_STALLED: Final = ConditionKind(
    "migration_stalled",
    WARNING,
    "a bucket migration makes no progress",
    "fix the cause that `zapfs admin migrate status` shows",
)
OVERLOADED: Final = ConditionKind(
    "overloaded",
    WARNING,
    "clients keep sending more uploads than the node can store",
    "let the clients send fewer uploads at once, or add capacity to the limiting resource; "
    "see docs/reference/sizing.md",
)
TASK_STALLED: Final = ConditionKind(
    "task_stalled",
    WARNING,
    "a background task does not finish",
    "run `zapfs admin work` to see the error",
)
AUDIT_INCOMPLETE: Final = ConditionKind(
    "audit_incomplete",
    WARNING,
    "the audit log has dropped records within the last hour",
    "check its file and its webhook",
)
CERTIFICATE_EXPIRING: Final = ConditionKind(
    "certificate_expiring",
    WARNING,
    "a TLS certificate expires soon",
    "renew it; the file is reloaded automatically",
)
CERTIFICATE_UNUSABLE: Final = ConditionKind(
    "certificate_unusable",
    WARNING,
    "the files of a TLS certificate have changed and cannot be used, so the next start would fail",
    "correct the files; they are reloaded automatically",
)
RULE_STOPPED: Final = ConditionKind(
    "rule_stopped",
    WARNING,
    "a replication, inventory, logging or notification rule is stopped",
    "restore the permission, raise the quota with `zapfs admin limit set`, or save the rule again as a user with "
    "access; see docs/reference/users.md",
)
DIRECTORY_UNCHECKED: Final = ConditionKind(
    "directory_unchecked",
    WARNING,
    "LDAP users cannot be checked against the directory, so leavers keep their access",
    "find the cause with `zapfs admin test-sign-in --ldap-user NAME`; until then, remove leavers with "
    "`zapfs admin user disable NAME`",
)
DIRECTORY_DN_MISSING: Final = ConditionKind(
    "directory_dn_missing",
    WARNING,
    "a policy or mapping names an LDAP group or user that the directory does not have",
    "replace the DN with the one that `zapfs admin test-sign-in --ldap-user NAME` shows, or remove it",
)
POLICY_KEY_ABSENT: Final = ConditionKind(
    "policy_key_absent",
    INFO,
    "a policy uses a condition key or variable that never has a value",
    "correct or remove the statement, and check the result with `zapfs admin simulate`",
)
KEY_TOKEN_EXPIRING: Final = ConditionKind(
    "key_token_expiring",
    WARNING,
    "the token for a key service expires soon, or is rejected",
    "write a new token to its file",
)
KEY_DESTRUCTION_PENDING: Final = ConditionKind(
    "key_destruction_pending",
    WARNING,
    "a KMS key will be destroyed",
    "to keep it, run `zapfs admin kms enable KEY`; otherwise wait",
)
KEY_DELETION_WAITING: Final = ConditionKind(
    "key_deletion_waiting",
    WARNING,
    "the deletion of KMS keys waits for an operator",
    "confirm or cancel it; see docs/reference/encryption-keys.md",
)
REPAIR_PAUSED: Final = ConditionKind(
    "repair_paused",
    WARNING,
    "repair is paused, so damage that reads or fsck find is not shown",
    "resume the repair",
    is_public=True,
)
MAINTENANCE_PAUSED: Final = ConditionKind(
    "maintenance_paused",
    WARNING,
    "the scrub or the rebalancing is paused",
    "resume it",
    has_field=True,
    is_public=True,
)
TAKEOVER_STALLED: Final = ConditionKind(
    "takeover_stalled",
    WARNING,
    "some objects of the MinIO volume cannot be copied or read",
    "keep MinIO's files, and fix the cause that `zapfs admin migrate status minio` shows",
)
SCRUB_LATE: Final = ConditionKind(
    "scrub_late",
    WARNING,
    "the scrub will not verify all data within `scrub_days`",
    "lengthen `scrub_window` or `scrub_days`, or raise the rate limit if one is set. After downtime or a jump of the "
    "clock, run `zapfs admin cluster scrub --now`",
)
MOVE_BLOCKED: Final = ConditionKind(
    "move_blocked",
    WARNING,
    "a move of data cannot finish, because a device is full, is unreachable or has irreparable data",
    "bring the device back online, add capacity, or run `zapfs admin cluster cancel-change`",
)
CONVERSION_INCOMPLETE: Final = ConditionKind(
    "conversion_incomplete",
    WARNING,
    "objects could not be converted to the profile of their storage class",
    "fix the cause, or stop the conversion with `zapfs admin cluster cancel-change`",
)
DUPLICATE_HOST: Final = ConditionKind(
    "duplicate_host",
    WARNING,
    "two file hosts have the same node_id",
    "stop the copy, and give it a new node_id and empty devices",
)
FOREIGN_DEVICE: Final = ConditionKind(
    "foreign_device",
    WARNING,
    "a file host has a disk that belongs to another host",
    "if the disk was moved, run `zapfs admin cluster add-devices HOST`; if it is a copy, remove it from `devices`",
)
LAYOUT_DEGRADED: Final = ConditionKind(
    "layout_degraded",
    WARNING,
    "new objects are stored with less redundancy or availability than intended",
    "bring hosts back online, add devices, or choose another profile",
)
ZONE_TOLERANCE_LOW: Final = ConditionKind(
    "zone_tolerance_low",
    WARNING,
    "a storage class tolerates no zone failure, or fewer than the devices allow",
    "run `zapfs admin cluster spread-zones`, add devices, or choose another profile; see docs/reference/zones.md",
)
MIXED_RELEASES: Final = ConditionKind(
    "mixed_releases",
    WARNING,
    "nodes run different releases",
    "finish the upgrade; see docs/reference/upgrading.md",
)
NODE_TLS_MISMATCH: Final = ConditionKind(
    "node_tls_mismatch",
    WARNING,
    "some nodes cannot exchange data because of their node_tls",
    "use compatible values on all nodes; see docs/reference/tls.md",
)
IN_MINIO_DRIVE: Final = ConditionKind(
    "in_minio_drive",
    WARNING,
    "a directory of ZapFS is in a drive of MinIO, which can erase it as an empty bucket",
    "do not remove that bucket in MinIO; rename the directory as docs/reference/migrating.md describes",
)
FILES_SET_ASIDE: Final = ConditionKind(
    "files_set_aside",
    WARNING,
    "damaged or outdated files were replaced and set aside",
    "find the cause in the log, check the disk, run `zapfs fsck`, then delete the set-aside directories",
    has_field=True,
)
CONVERTING: Final = ConditionKind(
    "converting",
    WARNING,
    "objects are still being moved from the data directory to the devices",
    "keep the disk of the data directory until the move has finished",
    has_field=True,
)
NO_STANDBY: Final = ConditionKind(
    "no_standby",
    WARNING,
    "the database has no current standby, so its disk is a single point of failure",
    "provide another disk with free space, unless the message names an error",
    has_field=True,
)
SINGLE_POINT_OF_FAILURE: Final = ConditionKind(
    "single_point_of_failure",
    INFO,
    "a component has no redundancy",
    "add redundancy, or keep backups on another machine; see docs/reference/sizing.md",
    has_field=True,
)
DATA_DIR_SHARES_DISK: Final = ConditionKind(
    "data_dir_shares_disk",
    INFO,
    "the data directory is on the same disk as a device",
    "give the data directory a disk of its own; see docs/reference/recovery.md",
)
MORE_SPACE_POSSIBLE: Final = ConditionKind(
    "more_space_possible",
    INFO,
    "the recommended profile would add at least 30 % of usable space",
    "none is required; `zapfs admin cluster profiles` shows what the change gives up, and its command",
)
SITE_READ_ONLY: Final = ConditionKind(
    "site_read_only",
    INFO,
    "this site is a follower, so it refuses writes",
    "write to the primary. To switch, run `zapfs backup promote` here",
    blocks=WRITES,
)
FOLLOWER_FIRST_COPY: Final = ConditionKind(
    "follower_first_copy",
    INFO,
    "the follower is making its first copy, and cannot take over yet",
    "wait; `zapfs backup follow` shows the progress at the follower",
)
CLOCK_UNCONFIRMED: Final = ConditionKind(
    "clock_unconfirmed",
    INFO,
    "after downtime or a step of the clock, earlier data expires and its locks end late",
    "if the date is correct, run `zapfs admin gc resume --clock`; "
    "see docs/reference/garbage-collection.md for ending the delay",
)
RESTART_PENDING: Final = ConditionKind(
    "restart_pending",
    INFO,
    "a machine still runs software that was replaced",
    "run `zapfs admin node restart --all --wait`",
)
UPGRADE_NOT_FINALIZED: Final = ConditionKind(
    "upgrade_not_finalized",
    INFO,
    "the upgrade can still be undone, and features with new formats wait",
    "none is required; `zapfs admin upgrade` shows what waits, and has the options --finalize and --hold",
)
NO_BACKUP: Final = ConditionKind(
    "no_backup",
    INFO,
    "no complete backup of the object data exists",
    "run `zapfs backup create DESTINATION` with another disk or server, or set server_backup_to",
)
NO_RECOVERY_FILE: Final = ConditionKind(
    "no_recovery_file",
    INFO,
    "no recovery file was written, and a backup cannot be restored without its master key",
    "run `zapfs backup recovery-file FILE`",
)
LOSS_ACKNOWLEDGED: Final = ConditionKind(
    "loss_acknowledged",
    INFO,
    "the loss of some objects was acknowledged",
    "run `zapfs backup restore --repair`, or delete the objects that `zapfs admin loss list --acknowledged` shows",
)
CENSUS_RUNNING: Final = ConditionKind(
    "census_running", INFO, "a sample of the objects was checked, and the others are being checked", "wait"
)

KINDS: Final[Mapping[str, ConditionKind]] = {
    kind.code: kind for kind in list(globals().values()) if isinstance(kind, ConditionKind)
}
