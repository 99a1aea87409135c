"""Every bound of the product: its value, unit and reason.

Where an operator can change a bound, it is a setting (app/config/settings.py) with its default here.
"""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB
TIB: Final = 1024 * GIB

# --- S3's own (https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html)
KEY_BYTES_MAX: Final = 1024
PUT_BYTES_MAX: Final = 5 * GIB  # one request: an object, a part, an append, a copy
PART_BYTES_MIN: Final = 5 * MIB  # every part but the last
PART_NUMBER_MAX: Final = 10_000
OBJECT_BYTES_MAX: Final = PART_NUMBER_MAX * PUT_BYTES_MAX  # 48.8 TiB
LIST_KEYS_MAX: Final = 1_000  # keys, parts or uploads in one page
DELETE_KEYS_MAX: Final = 1_000  # in one DeleteObjects
LIST_BUCKETS_MAX: Final = 10_000
BUCKETS_PER_ACCOUNT_MAX: Final = 10_000
ACCOUNT_ID_DIGITS: Final = 12
BUCKET_NAME_BYTES_MIN: Final = 3
BUCKET_NAME_BYTES_MAX: Final = 63
USER_METADATA_BYTES_MAX: Final = 2 * KIB  # names and values together, without the prefix x-amz-meta-
OBJECT_TAGS_MAX: Final = 10  # https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-tagging.html
BUCKET_TAGS_MAX: Final = 50
TAG_KEY_CHARS_MAX: Final = 128
TAG_VALUE_CHARS_MAX: Final = 256
CORS_RULES_MAX: Final = 100  # https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html
HOST_CHARS_MAX: Final = 253  # in the redirect of a website (RFC 1035)
ROUTING_RULES_MAX: Final = 50  # in one website configuration
NAMED_CONFIGS_MAX: Final = 1_000  # per bucket and kind (analytics, metrics, inventory, intelligent tiering)
CONFIG_ID_CHARS_MAX: Final = 64  # id of a named configuration
NAMED_CONFIGS_PAGE: Final = 100  # in one page of a list
REPLICATION_RULES_MAX: Final = 1_000
POST_FIELDS_BYTES_MAX: Final = 20 * KIB  # everything in a form before its file, the policy included
POST_FIELDS_MAX: Final = 256  # in one form; 20 KiB could hold more of the shortest
POST_BUFFERED_BYTES_MAX: Final = 256 * KIB  # a form from its file on; fields may follow the file only within this
PRESIGN_SECONDS_MAX: Final = 604_800
CLOCK_SKEW_SECONDS_MAX: Final = 900

# --- documents sent by clients
XML_DELETE_BYTES_MAX: Final = 2 * MIB  # 1,000 keys of 1,024 bytes, percent-escaped
XML_COMPLETE_BYTES_MAX: Final = 4 * MIB  # 10,000 parts with checksums
XML_BYTES_MAX: Final = 64 * KIB  # any other document
XML_INLINE_BYTES_MAX: Final = 64 * KIB  # longer documents are parsed in another thread (0.1 us a byte)
XML_DEPTH_MAX: Final = 16
XML_DELETE_ELEMENTS_MAX: Final = 10_000  # 1,000 objects of at most six elements; 100,000 take 0.2 s to parse
XML_COMPLETE_ELEMENTS_MAX: Final = 150_000  # 10,000 parts of three to eight elements, some repeated
XML_ELEMENTS_MAX: Final = 1_000  # any other document
RETENTION_DAYS_MAX: Final = 36_500  # default retention (S3's own bounds)
RETENTION_YEARS_MAX: Final = 100
ACL_GRANTS_MAX: Final = 100  # in one access control list (S3's own bound)
DOCUMENTS_PARSED_MAX: Final = 4_096  # parsed ACLs, settings and policies of one kind cached by a process
POLICIES_PARSED_MAX: Final = 512  # parsed policies cached by a process; the largest take 300 KiB and 6 ms
CONFIGS_PARSED_MAX: Final = 512  # parsed bucket configurations of one kind cached by a process
BUFFERED_BODY_BYTES_MAX: Final = 256 * KIB  # an object without a length is buffered up to this; a larger one needs it

# --- HTTP/1.1 (app/runtime/http1)
HEAD_BYTES_MAX: Final = 32 * KIB  # request line + headers
HEAD_FIELDS_MAX: Final = 128
TARGET_BYTES_MAX: Final = 16 * KIB  # a key of 1,024 bytes, escaped three times, and a presigned query
HEAD_SECONDS_MAX: Final = 20  # from a head's first byte to its end (slowloris)
IDLE_SECONDS_MAX: Final = 75  # a kept connection without a request
RESPONSE_SILENCE_SECONDS_MAX: Final = 20.0  # during a long copy; Java's SDK gives up after 30
BODY_STALL_SECONDS_MAX: Final = 30  # without a byte of a body received, or of a response accepted
STALL_BYTES_MIN: Final = 1 * KIB  # fewer bytes within BODY_STALL_SECONDS_MAX count as none
DRAIN_BYTES_MAX: Final = 1 * MIB  # unread body discarded to keep a connection
DRAIN_SECONDS_MAX: Final = 5
CHUNK_HEAD_BYTES_MAX: Final = 1 * KIB  # one line of chunked or aws-chunked framing, or of trailers
TRAILER_BYTES_MAX: Final = 16 * KIB
PROXIES_MAX: Final = 16  # addresses of X-Forwarded-For that are read, from the end
AWS_FRAME_BYTES_MAX: Final = 64 * MIB  # one aws-chunked chunk; it is verified while it is received, never buffered

# --- signatures (app/core/auth)
SIGNING_KEYS_MAX: Final = 1_024  # cached derived keys: one per secret, day, region and service
REGION_CHARS_MAX: Final = 64  # in a credential scope; AWS's longest has 14
TIMESTAMPS_KEPT_MAX: Final = 256  # cached request times; concurrent requests share the second
AWS_FRAME_BYTES_MIN: Final = 8 * KIB  # every aws-chunked chunk but the last (S3: InvalidChunkSizeError)
AWS_READ_AHEAD_BYTES: Final = 24 * KIB  # an aws-chunked body up to this size is read whole, then decoded

# --- data path (docs/internals/storage.md)
CHUNK_BYTES_MAX: Final = 8 * MIB
SLICE_BYTES: Final = 2 * MIB  # hashed while the next slice is received; 1 MiB was a tenth slower
INLINE_BYTES_MAX: Final = 16 * KIB  # objects up to this size are stored in the metadata store
BLOCK_BYTES: Final = 64 * KIB  # unit of verification of stored data
RECORD_ALIGN_BYTES: Final = 4 * KIB
SEGMENT_BYTES_MAX: Final = 256 * MIB
BUFFER_BUDGET_BYTES: Final = 256 * MIB  # upload and read buffers of one worker process
BUFFER_IDLE_BYTES_MAX: Final = 16 * MIB  # unused buffers that stay mapped: two chunks
BUFFERS_AHEAD_BYTES: Final = 24 * MIB  # beyond this an upload stores a chunk before it receives the next
BUFFER_WAIT_SECONDS_MAX: Final = 20  # for a free buffer, before SlowDown
BUFFER_RECALL_SECONDS: Final = 0.25  # a slow client's buffer is given up after this when others wait for one
BODY_BYTES_BEFORE_BUFFER: Final = 16 * KIB  # of each chunk, received before a buffer is taken for it
BODY_PIECE_BYTES: Final = 512 * KIB  # received at once; what a slow client occupies while buffers are scarce
BODY_PIECE_BYTES_MIN: Final = 64 * KIB  # the same, after a buffer was recalled
SPILL_BYTES_MAX: Final = 8 * GIB  # bodies of slow clients kept in files by one worker process
OFFLOAD_THREADS: Final = 8  # native threads of a worker for hashing and disk I/O
OFFLOAD_BYTES_MIN: Final = 16 * KIB  # smaller buffers are hashed without another thread
ENCRYPTED_CHUNK_FRAMES: Final = 112  # 7 MiB of plaintext: one buffer holds a chunk and two slices being sealed
ENCRYPTED_SLICE_FRAMES: Final = 7  # sealed in one call; it blocks other greenlets for 0.1 ms
MANIFEST_PAGE_ENTRIES: Final = 1024  # chunks in one content page (8 GiB of an object)
METRICS_FILE_BYTES: Final = MIB  # each of a process's two files; a third is enough for every metric
DISK_RESERVE_BYTES: Final = 256 * MIB  # with less free space new bytes are refused
SEGMENT_STEP_BYTES: Final = 32 * MIB  # space reserved ahead for an open segment
DIRECT_BYTES_MIN: Final = 1 * MIB  # larger payloads bypass the page cache
BATCH_BYTES_MAX: Final = 32 * MIB  # payload of one group commit of the chunk store
SEGMENT_FDS_MAX: Final = 256  # open segment files of a process without a reader
BLOCK_TABLES_MAX: Final = 8_192  # cached block tables of records, up to 1 KiB each
INDEX_MAP_BYTES: Final = 1 * TIB  # address space of the index, not memory or disk; about 8e9 blobs
INDEX_READERS_MAX: Final = 1_024  # concurrent read transactions of all processes of a device
INDEX_PAGE_NAMES: Final = 1_024  # names read in one index transaction
DELETION_WAIT_SECONDS_MAX: Final = 1.0  # of a reader for a deletion under way, before Unavailable
COMPACT_SOURCES_MAX: Final = 48  # segments merged into one; their ids fit into one sector
COMPACT_BYTES_MAX: Final = 128 * MIB  # live bytes copied in one maintenance step
COMPACT_LIVE_PERCENT: Final = 50  # sealed segments with a smaller live share are compacted
UNLINK_SEGMENTS_MAX: Final = 64  # empty segments removed in one maintenance step
INDEX_CHECK_SECONDS: Final = 86_400.0  # between two verifications of an index without a suspicion
INDEX_CHECK_REST_SECONDS_MIN: Final = 60.0  # between two verifications by one process
INDEX_CHECKSUM_BYTES_MAX: Final = 1 * GIB  # reading a larger index would delay the shutdown; the next start walks it
CENSUS_ROWS: Final = 200  # chunks looked up on the disks in one step: 40 random reads of the indexes a second
CENSUS_SECONDS: Final = 5.0  # between two steps
SURVEY_STEPS: Final = 64  # maintenance steps between two scans of all segments, at most
RESCAN_FINDINGS_MAX: Final = 1_000  # damaged regions that a recovery reports one by one; further ones are counted

# --- metadata store and its sweeps (docs/internals/metadata.md)
BUCKETS_REMEMBERED_MAX: Final = 1_024  # buckets cached by a process between requests
CLOCK_DIFFERENCE_MS_MAX: Final = 3_600_000  # between a host and the database; five minutes are allowed
BUCKETS_REMEMBERED_SECONDS: Final = 1.0  # age of a cached bucket when a process died before it announced its change
BUCKET_TURN_SECONDS_MAX: Final = 0.1  # a read of a bucket waits for the one before, so that requests share it
ATTRIBUTES_SHARED_MAX: Final = 256  # decoded attributes with a short text, cached by a process
ATTRIBUTES_SHARED_CHARS_MAX: Final = 128  # a content type and little more
COMMIT_BATCH_MAX: Final = 256  # operations of one group commit
COMMIT_PARTS_INLINE_MAX: Final = 500  # completing more parts runs in another thread (3 us a part)
COMMIT_QUEUE_MAX: Final = 4_096  # waiting operations of one process, before Unavailable
SQL_CACHE_BYTES: Final = 32 * MIB  # page cache of one connection, allocated on use
SQL_STATEMENTS_MAX: Final = 256  # prepared statements cached by one connection
SQL_SHRINK_FREE_PERCENT: Final = 25  # an SQLite file is shrunk only above this share of free pages
SQL_SHRINK_FREE_BYTES_MIN: Final = 16 * MIB  # and only with more free bytes than this
SQL_VACUUM_PAGES: Final = 256  # moved in one transaction, which delays other commits by about 10 ms
SQL_BUSY_SECONDS_MAX: Final = 30  # for a lock that our own locks do not order (recovery after a crash)
WAL_CHECKPOINT_COMMITS: Final = 1_024  # operations of one process between two background checkpoints
WAL_BYTES_MAX: Final = 64 * MIB  # with a larger log, commits wait for a checkpoint that restarts it
WAL_RESERVE_BYTES: Final = 8 * MIB  # allocated behind the log: about 250 deletions on a full file system
WAL_READERS_SECONDS_MAX: Final = 0.05  # of that checkpoint for readers, before it is tried again later
STANDBYS_MAX: Final = 3  # the parity of the widest default profile; each standby adds a sync to every commit
COPY_SECONDS_MAX: Final = 10.0  # a commit waits for a standby, before that standby is ended
COPY_RESUME_SECONDS_MAX: Final = 60.0  # for applying the logs of a standby at a start or stop
COPY_BYTES_PER_SECOND: Final = 64 * MIB  # of a new standby, and of what is applied to it
COPY_RETRY_SECONDS: Final = 30.0  # between two attempts to create a standby on one disk
COPY_STUCK_SECONDS_MAX: Final = 30.0  # without any progress; then another disk is tried
COPY_AT_START_BYTES_MAX: Final = 256 * MIB  # beyond it a database is verified and copied while the server runs
SCRUB_PAGES_PER_SECOND: Final = 256  # of the database and of each standby: a GiB in 17 minutes
STATE_FILES_LOOK_SECONDS: Final = 5.0  # between two verifications of the control state's files
DATABASE_DISK_SECONDS_MAX: Final = 15.0  # for one small write; then the server fails over to a standby
DATABASE_DISK_LOOK_SECONDS: Final = 2.0  # between two of these writes
PLACE_SECONDS_MAX: Final = 3.0  # one small file on another disk; a disk that takes longer is left out
SQL_CONNECT_SECONDS_MAX: Final = 3  # to a database server
SQL_ANSWER_SECONDS_MAX: Final = 20  # one round trip; longer than the server's longest wait for a lock
SQL_LOCK_SECONDS_MAX: Final = 5  # for a row, before the transaction is rolled back and retried
SQL_POOL_SECONDS_MAX: Final = 10  # for a connection, before Unavailable
SQL_IDLE_SECONDS_MAX: Final = 3  # a connection idle for longer is checked before use; below the next limit
SQL_ABANDONED_SECONDS: Final = 5  # the server rolls back a silent transaction: its gateway may have lost power
SQL_PROBE_SECONDS_MAX: Final = 3  # for one of several servers to tell whether it is the writer
SQL_OVERDUE_SECONDS: Final = 1.0  # a connection in use for longer causes a search for a new writer
SQL_TAKEOVER_SECONDS: Final = 3.0  # a writer that is in its cluster but cannot be used keeps its role for so long
SQL_PRIMARY_SECONDS: Final = 2.0  # between two checks of which server the database's address leads to
SQL_SWITCHOVER_SECONDS_MAX: Final = 10.0  # operations wait for a new primary, from the loss of the last one
SQL_READ_ONLY_RETRY_SECONDS: Final = 0.2  # between two connections to a server that is read-only
MEMBER_PORTS: Final = 5  # of a database member: SQL, replication, incremental transfer, full transfer, supervisor
SQL_TRIES_MAX: Final = 20  # of one transaction that conflicts with others
SQL_RETRY_SECONDS_MAX: Final = 15  # for all tries together
SQL_PIPELINE_CHARS_MAX: Final = (  # statements sent together; max_allowed_packet is at least 16 MiB
    256 * KIB
)  # statements sent together; the server's max_allowed_packet is 16 MiB and more
SQL_PACKET_BYTES_MIN: Final = 16 * MIB  # the largest document takes half of it in hexadecimal digits
SQL_MIGRATION_SECONDS_MAX: Final = 86_400  # one statement; rewriting a large table takes hours
SQL_KEY_SLOTS: Final = 65_536  # lock rows shared by all keys: two of 64 concurrent commits collide in 3 percent
SQL_USAGE_SLOTS: Final = 64  # usage counters of a bucket, so that concurrent writers do not wait for one row
SCAN_ROWS_MIN: Final = 64  # first batch of an adaptive listing scan
SCAN_ROWS_MAX: Final = 1_001
SCAN_SKIP_AFTER: Final = 8  # rows in one common prefix before the scan seeks past it
SWEEP_ROWS: Final = 256  # rows of one background step
COUNT_EXACT_ROWS: Final = 1_000  # of one kind, counted on request; for more the last count is returned
COUNT_STEP_ROWS: Final = 50_000  # counted in one step: 5 ms of a native thread
COUNT_ROWS_PER_SECOND: Final = 500_000
COUNT_SECONDS: Final = 10.0  # between two counts, at least
COUNT_REST_FACTOR: Final = 50  # and at least this many times the duration of the last count
ATTEMPT_SECONDS_MAX: Final = 900  # an unpinned PUT older than this cannot commit
ORPHAN_SECONDS_MIN: Final = 3_600  # a younger blob without references may still be in use by its writer
QUARANTINE_DAYS: Final = 7  # an orphaned blob is kept this long: an operator is back from a week's absence
QUARANTINE_BLOBS_MAX: Final = 1_000_000  # rows of the quarantine, about 100 MB; counted in 0.1 s
ORPHAN_ALARM_SHARE: Final = 0.01  # of blobs or bytes; more orphans wait for confirmation, above these two floors:
ORPHAN_ALARM_BLOBS_MIN: Final = 100
ORPHAN_ALARM_BYTES_MIN: Final = GIB
ORPHAN_ALARM_SMALL_SHARE: Final = 0.25  # of the blobs of a small store, above this floor:
ORPHAN_ALARM_SMALL_BLOBS_MIN: Final = 12  # an interrupted aws-cli leaves one blob for each of its 10 requests
BLOB_QUEUE_AHEAD_MS_MAX: Final = 30 * 86_400_000  # above the longest gc_grace_s: a later date came from a wrong clock
GC_PAUSE_REASON_CHARS_MAX: Final = 200
CLOCK_JUMP_MS_MAX: Final = 3 * 86_400_000  # within one boot; a virtual machine may be frozen over a weekend
CLOCK_DOWNTIME_MS_MAX: Final = 60 * 86_400_000  # across boots, where a jump and downtime look alike
CLOCK_SETTLE_MS: Final = 600_000  # after a boot, until time synchronization has set the date
CLOCK_SAVE_MS: Final = 600_000  # between two writes of the trusted date
POSITION_SLOTS: Final = 256  # rows over which a cluster's commits are counted, far more than run at once
POSITION_CHECK_SECONDS: Final = 0.1  # a gateway's process uses its database this long without checking its identity
POSITION_REMEMBER_SECONDS: Final = 1.0  # between two writes of the position to a gateway's disk, while it advances
POSITION_RECORD_SECONDS: Final = 30.0  # between two records of the position in the control state, while it advances
UNPINNED_CHUNKS_MAX: Final = 16  # of one body: a longer one is pinned, so that no commit and no abort is long
INTENT_SECONDS: Final = 86_400  # lifetime of the intent of one PUT or part; it is not renewed
FINDINGS_MAX: Final = 10_000  # findings of a consistency check kept in memory; further ones are counted
SHARED_READS_SECONDS: Final = 1.0  # between two publications of a gateway's oldest read to the others
SHARED_READS_LAG_MS: Final = 3_000  # delay of such a publication, clock differences included
SHARED_READS_DEAD_MS: Final = 3_600_000  # a gateway silent for longer has no reads under way
READ_TRACKER_LAG_MS: Final = 3_000  # delay until a read under way is visible; published every second
BLOB_GRACE_SECONDS: Final = 300  # between the loss of the last reference and the removal from disk

# --- encryption (docs/internals/encryption.md)
ENCRYPTION_CONTEXT_BYTES_MAX: Final = 8 * KIB  # an encryption context as JSON; KMS's own bound
KMS_KEY_NAME_CHARS_MAX: Final = 2_048  # id, alias or ARN of a key; KMS's own bound

# --- processes and the control plane
WORKERS_MAX: Final = 64  # S3 worker processes of one machine
ACCOUNTS_MAX: Final = 10_000  # each change rewrites the whole control state
ACCESS_KEYS_MAX: Final = 2  # of a user or account root; IAM quota
USERS_MAX: Final = 5_000  # per account; IAM quota, as those below
GROUPS_MAX: Final = 300
ROLES_MAX: Final = 1_000
POLICIES_MAX: Final = 1_500  # managed policies per account
GROUPS_OF_USER_MAX: Final = 10
ATTACHED_POLICIES_MAX: Final = 10  # managed policies attached to one user, group or role
MINIO_ATTACHED_POLICIES_MAX: Final = 100  # the same through MinIO's admin API; MinIO itself has no limit
MINIO_POLICY_BYTES_MAX: Final = 20 * KIB  # a policy before its translation, as at MinIO
POLICY_VERSIONS_MAX: Final = 5  # of one managed policy
BUCKET_POLICY_BYTES_MAX: Final = 20 * KIB
POLICY_BYTES_MAX: Final = 128 * KIB  # any policy text, blanks included; IAM's own bound
POLICY_SPACED_CHARS_MAX: Final = 16 * KIB  # a policy text stored as written, blanks included
POLICY_DEPTH_MAX: Final = 8  # nesting of a policy's JSON; conditions need five levels
POLICY_PATTERN_CHARS_MAX: Final = 2_048  # one value with wildcards, and a value inserted for a variable
POLICY_POSITIONS_CACHED_MAX: Final = 256  # positions of a character in a text, as bits; up to 12 KiB with the text
MANAGED_POLICY_CHARS_MAX: Final = 6_144  # without blanks, as all policy sizes below
TRUST_POLICY_CHARS_MAX: Final = 2_048
USER_INLINE_CHARS_MAX: Final = 2_048  # all inline policies of one user together
GROUP_INLINE_CHARS_MAX: Final = 5_120
ROLE_INLINE_CHARS_MAX: Final = 10_240
OIDC_PROVIDERS_MAX: Final = 100  # per account
OIDC_CLIENTS_MAX: Final = 100  # audiences of one provider
OIDC_THUMBPRINTS_MAX: Final = 5
LIMITS_MAX: Final = 10_000  # accounts and buckets with limits of their own
ENTITY_TAGS_MAX: Final = 50  # of one user or role
ROLE_SESSION_SECONDS: Final = 3_600  # longest session of a role without a setting of its own
ROLE_SESSION_SECONDS_MAX: Final = 43_200
QUERY_BODY_BYTES_MAX: Final = 256 * KIB  # a form of the query API: a policy text, percent-encoded
QUERY_PARAMETERS_MAX: Final = 1_000  # of one form
QUERY_ITEMS: Final = 100  # in a page of IAM's lists without MaxItems; IAM's own default and maximum
QUERY_ITEMS_MAX: Final = 1_000
QUERY_MARKER_CHARS_MAX: Final = 1_024  # a name and its kind, encoded
SESSION_SECONDS_MIN: Final = 900  # any session (AWS's own bounds, as the next)
SESSION_SECONDS_MAX: Final = 129_600  # GetSessionToken and GetFederationToken by a user
SESSION_SECONDS: Final = 43_200  # their default
SESSION_ROOT_SECONDS_MAX: Final = 3_600  # by an account's root; also for a role assumed by a role's session
KEY_USE_SECONDS: Final = 60  # between two writes of when access keys were last used, by one process
KEY_USE_KEYS_MAX: Final = 20_000  # of one node; then those used longest ago are forgotten
CONSOLE_SESSION_SECONDS: Final = 43_200  # a working day, as of AWS's console; then people sign in again
CONSOLE_FORM_BYTES_MAX: Final = 1 << 20  # a form of the web console; files are not sent as forms
VIEWER_SECONDS_MAX: Final = 900  # clocks of nodes may differ by five minutes, and an upload may wait
SESSION_POLICY_CHARS_MAX: Final = 2_048  # one inline session policy
SESSION_POLICY_ARNS_MAX: Final = 10
SESSION_CHAIN_MAX: Final = 8  # roles assumed one by the session of the other
SESSION_TOKEN_CHARS_MAX: Final = 8 * KIB  # must fit into a head of 32 KiB and into a presigned URL
SESSION_DOCUMENT_BYTES_MAX: Final = 128 * KIB  # a decompressed token
SESSIONS_OPEN_MAX: Final = 4_096  # decrypted tokens cached by a process, 2 KiB each
OIDC_TOKEN_CHARS_MAX: Final = 20_000  # a WebIdentityToken (AWS's own bound)
OIDC_CLAIMS_MAX: Final = 64  # claims of a token available to policies
OIDC_DOCUMENT_BYTES_MAX: Final = 256 * KIB  # an issuer's configuration or keys
OIDC_SECONDS_MAX: Final = 5.0  # to connect to an issuer, for each piece, and for a whole document
OIDC_KEYS_SECONDS: Final = 3_600.0  # an issuer's keys are cached for this long
OIDC_REFRESH_SECONDS_MIN: Final = 60.0  # between two refreshes for an unknown key
OIDC_RETRY_SECONDS: Final = 10.0  # after a failure
OIDC_KEYS_MAX: Final = 64  # per issuer
OIDC_ASKED_AT_ONCE_MAX: Final = 16  # issuers from which one process fetches keys concurrently
OIDC_WAITING_MAX: Final = 16  # logins of one process waiting for the keys of one issuer
OIDC_ISSUERS_KEPT_MAX: Final = 64  # issuers whose keys a process caches
LDAP_NAME_CHARS_MAX: Final = 1_024  # a username and its password together
LDAP_GROUPS_MAX: Final = 1_000  # of one user
LDAP_SECONDS_MAX: Final = 5  # to connect to the directory, and for each of its answers
LDAP_AT_ONCE_MAX: Final = 8  # concurrent logins of one process; further ones get an error to retry
REMOTE_PART_BYTES: Final = 1 * GIB  # of an object that is too large for one request
TRANSFER_CHUNKS: Final = 16  # in memory while background work writes objects; taken as they are needed
VERSIONS_SEARCHED_MAX: Final = 10_000  # the newest of a key, for an id of another store
REMOTE_REQUESTS_MAX: Final = 256  # at once, to one remote
REMOTE_CERTIFICATES_CHARS_MAX: Final = 64 * KIB
BACKOFF_MS_FIRST: Final = 500  # after the first failure of one bucket, key or tier in a background job
BUCKET_BACKOFF_MS_MAX: Final = 300_000  # between two attempts at a bucket whose lifecycle or inventory step fails
TASK_BACKOFF_SECONDS_MAX: Final = 10.0  # between two runs of a background job that fails as a whole
TIER_TASKS_AT_ONCE: Final = 16  # versions that one process moves or restores, for each tier
TIER_PAGE: Final = 256  # queued versions read together
TIER_TASKS_COUNTED: Final = 100_000  # for metrics
TIER_PART_BYTES: Final = 64 * MIB  # larger objects are sent in parts, each of which is tried again by itself
TIER_PART_ATTEMPTS: Final = 4
TIER_ATTEMPT_MS_MAX: Final = 6 * 3_600_000  # sending one object or part; then nobody is sending it any more
TIER_COMMIT_MS_MIN: Final = 600_000  # left of that time when a version begins to refer to the object
TIER_BACKOFF_MS_MAX: Final = 3_600_000  # between two attempts to move or restore one version
RESTORE_DAYS_MAX: Final = 36_500  # a hundred years
KMS_KEYS_MAX: Final = 1_000
KMS_KEY_IDS_MAX: Final = 10_000  # including those of deleted keys, which stay taken
REPLICATION_DOOR_MS: Final = 60_000  # how long is remembered what a destination can do
REPLICATION_TURN_SECONDS: Final = 0.5  # between two looks for versions to replicate
REPLICATION_BATCH: Final = 256  # versions taken at once for one destination, from all of its buckets in equal shares
REPLICATION_STRIKES: Final = 3  # failures in a row after which a destination counts as away
REPLICATION_REST_MS_MAX: Final = 30_000  # before a destination that is away is asked again
REPLICATION_LOOKAHEAD: Final = 16_384  # queued versions read to find keys that are not backing off
REPLICATION_ATTEMPTS_MAX: Final = 8  # for a version that fails while others of its destination arrive
REPLICATION_RESYNC_AHEAD: Final = 10_000  # older versions queued at most, so that new ones do not wait long behind them
REPLICATION_COUNT_MAX: Final = 100_000  # waiting versions of a bucket are counted up to this number
REPLICATION_RESYNC_STEP: Final = 500  # versions looked at in one transaction
REMOTES_MAX: Final = 100  # other S3 servers; as many storage classes can lie there
KMS_VERSIONS_MAX: Final = 100  # of one key; each rotation adds one
KMS_MATERIAL_BYTES: Final = 32  # AES-256
KEY_SERVICE_SECONDS_MAX: Final = 5  # one request to a key service such as Vault
KEY_FRESH_SECONDS: Final = 60  # then a key service is asked again for a key in use
KEY_KEPT_SECONDS: Final = 600  # reads go on with an answer for this long while the service is away
KEY_RENEWED_SECONDS: Final = 300  # then an answer that nobody needed is renewed, so that it is there when it is needed
KEYS_RENEWED_MAX: Final = 256  # materials of key services that a process renews
KEY_ACCESS_SECONDS: Final = 600  # between two renewals of the token of a key service
KEY_TOKEN_WARNING_SECONDS: Final = 3 * 86_400  # left of a token that is no longer extended, from which the log warns
KEY_RETRY_SECONDS: Final = 3  # between two requests to a key service that did not answer
KMS_DELETION_DAYS_MIN: Final = 7  # before a scheduled deletion; KMS's own bounds
KMS_DELETION_DAYS_MAX: Final = 30
KMS_DELETION_OVERDUE_MS: Final = 3_600_000  # before status warns; a restart delays a deletion by up to CLOCK_SAVE_MS
KMS_DELETION_CHECK_SECONDS: Final = 5.0
CALLERS_KEPT_MAX: Final = 1_024  # callers whose collected policies a process caches
ADMIN_BODY_BYTES_MAX: Final = 64 * KIB  # one request to the admin API
SECRET_FILE_BYTES_MAX: Final = 64 * KIB  # a file with the secret of a setting
ROOT_CREDENTIALS_REMEMBERED: Final = 100
"""Root credentials from its settings that a node has applied, newest last: one that was removed later is not applied
again."""
MASTER_KEYS_MAX: Final = 16  # that can decrypt at one time; two during a rotation
MASTER_KEYS_LOOK_SECONDS: Final = 1.0  # between two checks of the key file for changes
RESEAL_SECRETS: Final = 200  # re-encrypted by one command
RESEAL_COMMANDS_MAX: Final = 100  # in one call; the next call continues
IDENTITY_EXPORT_BYTES_MAX: Final = 64 * MIB  # the users of another store, unpacked
SEED_BYTES_MAX: Final = 4 * MIB  # a seed file (iam.toml)
BACKUP_PIECE_BYTES: Final = 1 * MIB  # encrypted separately
BACKUP_HEAD_BYTES_MAX: Final = 4 * KIB  # a backup's first line
BACKUP_BYTES_MAX: Final = 256 * MIB  # a whole backup, as the body of a restore
BACKUPS_LISTED_MAX: Final = 100_000  # at one target, in pages of LIST_KEYS_MAX
BACKUP_LOOK_SECONDS: Final = 60.0  # between two checks whether a backup is due, and between two tries
BACKUP_SECONDS_MAX: Final = 60.0  # one request to a backup bucket
RESTORE_PIECE_BYTES: Final = 256 * KIB  # approximate size of one command of a restore
SECRETS_OPEN_MAX: Final = 4_096  # decrypted secrets cached by a process
STATE_CHECK_SECONDS: Final = 0.001  # between two checks for a new control state before S3 requests
CLUSTER_POLL_SECONDS: Final = 0.25  # between two checks of a follower for a new control state
LOG_LINE_BYTES_MAX: Final = 4_000  # below PIPE_BUF (4096), so that lines of several processes never mix
LOG_BUFFER_LINES_MAX: Final = 16_384  # further waiting lines are dropped and counted
LOG_FLUSH_SECONDS: Final = 0.25
READY_SECONDS_MAX: Final = 60  # from the start of the processes to the first answer of both
CONNECTIONS_MAX: Final = 4_096  # open connections of one worker
OPEN_FILES_WANTED: Final = 65_536  # soft limit of each process, as in the systemd units
OPEN_FILES_RESERVED: Final = 2_048  # of a worker's open files, for everything but clients' requests
TLS_HANDSHAKE_SECONDS_MAX: Final = 10  # from the connection to the end of its handshake
TLS_SEND_BYTES: Final = 64 * KIB  # encrypted by one call; a stalled download keeps at most one record of it
CERTIFICATE_FILE_BYTES_MAX: Final = 256 * KIB  # a certificate with its chain and key
CERTIFICATE_LOOK_SECONDS: Final = 2.0  # between two checks of the certificate files for changes
CERTIFICATE_WARNING_SECONDS: Final = 14 * 86_400  # before the end; ACME clients renew 30 days before it
CERTIFICATE_WARNING_INTERVAL_SECONDS: Final = 86_400  # between two warnings in the log
WORKER_SILENT_SECONDS_MAX: Final = 60  # a worker whose event loop is blocked for longer is replaced
LONG_PAGE_ENTRIES: Final = 100  # longer listings yield to other requests (half a millisecond)
SWITCH_SECONDS: Final = 0.001  # the interpreter's switch interval between native threads
READY_CACHE_SECONDS: Final = 1.0  # /ready needs no authentication, so its answer is cached
PROBE_SECONDS_MAX: Final = 2.0
METRICS_FLUSH_SECONDS: Final = 0.5
READ_TRACKER_SECONDS: Final = 1.0  # between two publications of a process's oldest read

# --- configurations that act in the background (lifecycle, notifications, access logs, inventory)
LIFECYCLE_RULES_MAX: Final = 1_000  # per bucket (S3's own bound)
LIFECYCLE_BYTES_MAX: Final = 4 * MIB  # 1,000 rules of about thirty elements
LIFECYCLE_ELEMENTS_MAX: Final = 60_000
LIFECYCLE_ID_CHARS_MAX: Final = 255
LIFECYCLE_PREFIX_CHARS_MAX: Final = 1_024
LIFECYCLE_DAYS_MAX: Final = 2_147_483_647
NEWER_NONCURRENT_MAX: Final = 100  # NewerNoncurrentVersions (S3's own bound)
TRANSITION_BYTES_MIN: Final = 128 * KIB  # smaller objects stay in their class unless a rule says a size (S3's default)
SWEEP_STEP_ROWS: Final = 500  # versions or uploads evaluated in one step of the lifecycle sweep
SWEEP_STEPS_MAX: Final = 20  # steps of one run; the next run continues at once from the cursor
EXPIRE_AT_ONCE: Final = 128  # versions or uploads deleted in one transaction, about 10 ms
BUCKETS_PAGE: Final = 200  # buckets read at once to find those with rules
NOTIFICATION_RULES_MAX: Final = 100  # per bucket (S3's own bound)
WATCHERS_PER_BUCKET_MAX: Final = 32  # each adds a row to the transaction of a write
WATCHERS_PER_WORKER_MAX: Final = 128  # each polls its queue
WATCH_BUCKETS_MAX: Final = 500  # of a watcher of all buckets, which renews its registration at each
WATCH_BACKLOG_MAX: Final = 10_000  # queued events at which a watcher is disconnected
WATCH_LEASE_MS: Final = 90_000  # for which events are queued for a watcher that died or stalled
WATCH_PING_MS: Final = 1_000  # of silence in a stream; proxies wait far longer
WATCH_POLL_SECONDS: Final = 0.1  # between reads of an empty queue
WATCH_REREAD_MS: Final = 100  # an upload that took longer looks for watchers that have started since
DELIVERY_PAGE: Final = 256  # queued events read together
DELIVERY_PAGES_MAX: Final = 40  # in one run
DELIVERIES_AT_ONCE: Final = 8  # concurrent requests to one target
DELIVERY_HOSTS_MAX: Final = 64  # hosts with kept connections
DELIVERY_WAIT_SECONDS: Final = 1.0  # a run does not wait longer for a slow target
DELIVERY_POSTPONE_MS: Final = 60_000  # delay of the events of a slow target
DELIVERY_SECONDS_MAX: Final = 10  # one request; then the delivery has failed
DELIVERY_BACKOFF_MS_MAX: Final = 600_000  # between two tries of one event
SWEEP_ROWS_PER_SECOND: Final = 20_000  # versions that the lifecycle sweep evaluates or deletes, at most
DRY_RUN_MAX: Final = 1_000  # actions reported by one dry run
PREVIEW_SECONDS_MAX: Final = 2  # a preview of lifecycle rules counts for this long, then says "at least"
PREVIEW_EXAMPLES: Final = 5  # keys named for each effect of a rule
ACCESS_PREVIEW_PRINCIPALS_MAX: Final = 40  # shown by a preview of a bucket policy
ACCESS_PREVIEW_KEYS_MAX: Final = 8  # patterns of keys that it tells apart
LOG_PREFIX_CHARS_MAX: Final = 800  # prefix of access log names; the rest of the key is generated
ACCESS_LOG_BYTES_MAX: Final = 8 * MIB  # access log lines kept by a worker between two deliveries
INVENTORY_FILE_ROWS: Final = 20_000  # approximate, in one CSV file; one step reads and writes them

# --- request traces and audit log (docs/internals/identity.md)
TRACE_FILE_BYTES: Final = 4 * MIB  # newest requests of a worker; the file before it has as many again
TRACE_UNWRITTEN_MAX: Final = 8_192  # lines of one worker between two writes; then the oldest are dropped
TRACES_RENDERED_TOGETHER: Final = 64  # answered requests that are kept until their traces become text
TRACE_FILES_MAX: Final = 64  # of present and former workers; then the oldest are removed
TRACES_SEARCHED_MAX: Final = 50_000  # looked at for one answer, about 0.2 s of a native thread
TRACE_TEXT_CHARS_MAX: Final = 1_024  # one text in a trace or an audit line; as long as a key
AUDIT_WAITING_MAX: Final = 8_192  # lines of one process per sink; further ones are dropped
AUDIT_LINE_BYTES_MAX: Final = 8 * KIB  # one line; longer texts are truncated
AUDIT_WRITE_BYTES_MAX: Final = 64 * KIB  # lines delivered together, by one write or one request
AUDIT_FLUSH_SECONDS: Final = 0.25  # between two writes
AUDIT_RETRY_SECONDS: Final = 5.0  # after a failed delivery to a sink
CHANGES_FILE_BYTES: Final = 8 * MIB  # newest changes, kept without a setting; the file before it has as many again
CHANGES_ROTATE_SECONDS: Final = 60  # between two looks at the size of that file
AUDIT_SEARCHED_BYTES_MAX: Final = 16 * MIB  # of the audit log, looked at for one answer: 0.3 s of a native thread
AUDIT_DISORDER_MS: Final = 60_000  # lines of several processes are this much out of order, at most
SIMULATED_CONTEXT_MAX: Final = 256  # condition keys in a simulation, and values of each
SIMULATED_POLICIES_MAX: Final = 10  # session policies in a simulation: as many as a session has

# --- history (app/runtime/telemetry/history.py)
ACTIVITY_STEPS: Final = (  # (seconds of a step, steps kept): 2.3 MiB; an answer has at most 180, or 2,160 for months
    (5, 180),  # a quarter of an hour
    (60, 180),  # three hours
    (600, 150),  # a day
    (3_600, 2_160),  # 90 days
)
USAGE_STEPS: Final = (
    (3_600, 336),  # two weeks in steps of an hour: 11 KiB for each bucket
    (86_400, 400),  # a year in steps of a day: 13 KiB for each bucket
)
HISTORY_SECONDS_MAX: Final = 400 * 86_400  # how far back an answer reaches
USAGE_SECONDS: Final = 600  # between two looks at the usage of all buckets
USAGE_BUCKETS_MAX: Final = 1_000  # with a history: the largest
USAGE_FILES_MAX: Final = 3_000  # of buckets that have a history or had one; then the oldest are removed: 36 MiB

# --- admin API (app/api/admin)
ADMIN_PAGE: Final = 100  # default entries of a page
ADMIN_PAGE_MAX: Final = 1_000
BEARER_SECONDS: Final = 3_600  # default lifetime of a token
BEARER_TOKEN_CHARS_MAX: Final = 1_024  # longer ones are refused unread; ours have about 120
BEARER_SECONDS_MIN: Final = 900
BEARER_SECONDS_MAX: Final = 43_200
ADMIN_FAILURES_FREE: Final = 10  # wrong credentials from one address before its tries are delayed
ADMIN_WAIT_SECONDS_MAX: Final = 60  # the delay doubles from 1 s up to this
ADMIN_FAILURES_KEPT_SECONDS: Final = 900  # after the last failure
ADMIN_ADDRESSES_MAX: Final = 10_000  # pairs of address and access key with failures
ADMIN_KEY_CHARS_COUNTED: Final = 128  # of an access key; IAM's longest

# --- quotas and rates (docs/internals/identity.md)
QUOTA_USAGE_CACHED_MS: Final = 1_000  # age of the usage that a worker checks quotas against
QUOTAS_REMEMBERED_MAX: Final = 10_000  # cached by one worker; then the cache is emptied
RATE_BURST_SECONDS: Final = 0.5  # of a rate that may be used at once
RATE_RETRY_SECONDS_MAX: Final = 60  # Retry-After
RATE_LEVELS_MAX: Final = 20_000  # per worker
RATE_COLUMNS: Final = 32  # workers of a node with counters of their own; 8 MiB of shared memory with RATE_CELLS
RATE_CELLS: Final = 16_384  # scopes with rates between two starts; more than LIMITS_MAX
LIMIT_MAX: Final = 2**62  # one quota or rate; sums stay within 64 bits
BUCKETS_PAGE_MAX: Final = 100  # buckets with their usage in one page of the admin API


# Bounds of clusters.

# --- layout (app/core/placement; docs/internals/cluster.md)
PLACEMENT_GROUPS_MAX: Final = 4_096  # a map of 1,024 groups, 6 wide, takes up to 0.6 s, once an epoch
NODES_MAX: Final = 255  # file hosts
DEVICES_MAX: Final = 1_020  # in any state; a map over all of them takes 1 s, at worst 4 s
DEVICES_OF_NODE_MAX: Final = 64
PROFILES_MAX: Final = 255  # a blob id has one byte for the number; 0 means no profile
PARITY_MAX: Final = 16  # fragments that a chunk can lose; more cost more than they protect
NODE_NAME_CHARS_MAX: Final = 255  # node ids, addresses and zones
NODE_CERTIFICATE_CHARS_MAX: Final = 16 * KIB  # one certificate; those of a post-quantum key are the largest
CAPACITY_CHANGE_PERCENT: Final = 5  # a smaller change of a device's capacity moves no data

# --- healing (app/services/healing; docs/internals/cluster.md)
HEAL_PAGE_NAMES: Final = 512  # names read from a device at once while groups are compared
HEAL_PAGES_MAX: Final = 64  # of one run; the next run continues
HEAL_AT_ONCE: Final = 4  # blobs repaired or moved concurrently, each with a chunk in memory
HEAL_WRITE_IN_PROGRESS_SECONDS: Final = 30  # a younger blob may still be being written and is skipped
HEAL_ABANDONED_WRITE_SECONDS: Final = 7_200  # twice ORPHAN_SECONDS_MIN: unacknowledged writes are collected by then
HEAL_SWEEP_SECONDS: Final = 600  # between two comparisons of a group without known changes
HEAL_STRAY_SCAN_SECONDS: Final = 3_600  # between two scans for misplaced fragments in a device's own groups
HEAL_RETRY_SECONDS: Final = 15  # between two tries of a group that could not be completed
HEAL_PUSH_WAIT_SECONDS: Final = 120  # for another node to move a misplaced fragment home
HEAL_EPOCH_SETTLE_SECONDS: Final = 15  # above HEARTBEAT_SECONDS_MAX: every node that is up knows the epoch by then
HEAL_VERIFIED_KEPT_MAX: Final = 65_536  # fragments remembered as verified in this epoch, 100 bytes each
HEAL_DAMAGED_KEPT_MAX: Final = 65_536  # blobs remembered as irreparable, 150 bytes each
HEAL_MOVED_MAX: Final = 1_024  # groups in one GroupsMoved command
HEAL_DEVICE_ERRORS_MAX: Final = 64  # bad fragments in one scrub pass before a device counts as failing
SCRUB_DAYS_MAX: Final = 3_650  # one pass over all data
SCRUB_PAGE_NAMES: Final = 64  # fragments verified in one step; read again after a crash
SCRUB_BYTES_PER_S_MIN: Final = 1 << 20  # lower bound of the rate, for devices with little data
REDUNDANCY_CHUNKS_MAX: Final = 100_000  # chunks of a bucket checked for one answer; the next request continues
REPAIR_QUEUE_TAKEN_MAX: Final = 64  # reported blobs checked in one run

# --- chunks over the devices of a cluster (app/services/placement; docs/internals/cluster.md)
PUT_HANDOFF_S: Final = 2.0  # a fragment that takes longer to store goes to a handoff device as well
PUT_SECONDS_MAX: Final = 30.0  # from a put's first fragment to its quorum, before Unavailable
UNDO_SECONDS_MAX: Final = 2.0  # a failed put waits this long for the deletion of its fragments
READ_HEDGE_S: Final = 0.25  # a fragment that takes longer is requested from the next device as well
FRAGMENTS_IDLE_BYTES_MAX: Final = 12 * MIB  # memory for the next ones, while some are being sent
FRAGMENTS_IN_FLIGHT_BYTES_MAX: Final = 256 * MIB  # being sent to devices by one worker process
READ_AHEAD_BYTES_MAX: Final = 128 * MIB  # chunks read ahead by one worker process
HEDGES_PER_READ: Final = 0.1  # share of reads that may request a fragment from a second device
HEDGES_AT_ONCE_MAX: Final = 100  # unused hedges that accumulate, for when a device stops answering
SLOW_DEVICE_SECONDS: Final = 5.0  # other reads avoid a device for this long after it was slow
LOCATE_DEVICES_AT_ONCE: Final = 16  # devices searched concurrently for a misplaced blob
FREE_SPACE_POLL_SECONDS: Final = 5.0  # between two requests for the devices' free space
FREE_SPACE_UNKNOWN_BYTES: Final = GIB  # assumed until the first answer
COMPRESS_BYTES_MIN: Final = 4 * KIB  # smaller chunks do not save a page
COMPRESS_SAMPLE_BYTES: Final = 32 * KIB  # of a large chunk, compressed as a test before the whole
COMPRESS_SAVES_PERCENT_MIN: Final = 6  # smaller savings are not worth decompressing whole chunks for ranges

# --- the control plane of a cluster (docs/internals/cluster.md)
CONTROL_PROTOCOL: Final = 1  # version of the gRPC messages; peers with another one are refused
MANAGERS_MAX: Final = 7  # 1, 3 or 5 in operation, and one more during a replacement
CONTROL_MESSAGE_BYTES_MAX: Final = 4 * MIB  # gRPC's own default
CONTROL_COMMAND_BYTES_MAX: Final = 1 * MIB  # the largest holds 1,024 groups (GroupsMoved) or a policy text
CONTROL_PIECE_BYTES: Final = 1 * MIB  # the state's document is sent in pieces
CONTROL_STATE_BYTES_MAX: Final = 1 * GIB  # larger documents are refused by followers
CONTROL_STREAMS_MAX: Final = 1_024  # open calls and Watch streams of one manager
CONTROL_CONNECTIONS_MAX: Final = 2_048  # of one manager, unauthenticated ones included: protects its file descriptors
CONTROL_HELLO_SECONDS_MAX: Final = 5.0  # to authenticate a new connection
CONTROL_COMMAND_ID_CHARS_MAX: Final = 64  # ids are stored with their outcomes; ours have 32 hex digits
CONTROL_WAITING_MAX: Final = 64  # proposals and barriers waiting at one manager, each in a thread
CONTROL_DELTAS_KEPT: Final = 1_024  # newest commands kept by a manager; followers further behind get the whole state
CONTROL_CALL_SECONDS_MAX: Final = 6.0  # one call, retries at other managers included
CONTROL_TRY_SECONDS_MAX: Final = 3.0  # one try at one manager; an election takes less
CONTROL_RETRY_SECONDS_MIN: Final = 0.1  # between two rounds of tries, doubling
CONTROL_RETRY_SECONDS_MAX: Final = 1.0
CONTROL_PULSE_SECONDS: Final = 1.0  # between two pulses of a Watch without changes
CONTROL_SILENT_SECONDS_MAX: Final = 4.0  # without a pulse or a leader; then the Watch moves to another manager
CONTROL_STREAM_SECONDS: Final = 3_600.0  # one Watch stream; the next one continues
CONTROL_KEEPALIVE_SECONDS: Final = 5  # between two pings of an idle connection
CONTROL_KEEPALIVE_LOST_SECONDS: Final = 2  # a ping without an answer for this long ends the connection
HEARTBEAT_SECONDS: Final = 2.0  # between two heartbeats of a node
HEARTBEAT_SECONDS_MAX: Final = 10.0  # a node without a heartbeat for this long is down
DATABASE_OBSERVE_SECONDS: Final = 5.0  # between two observations of the database's members by a gateway
DATABASE_PROBE_SECONDS_MAX: Final = 5  # for one member to report its state
DATABASE_OBSERVATION_SECONDS_MAX: Final = 20.0  # an older observation is not reported
DATABASE_MEMBERS_MAX: Final = 16  # in a heartbeat; a replication group has at most 9
FORMATS_SETTLE_SECONDS: Final = 15.0  # above HEARTBEAT_SECONDS_MAX: a new leader has heard every node that is up
CONTROL_NODES_MAX: Final = 4_096  # nodes whose heartbeats a leader keeps
CONTROL_WORKS_MAX: Final = 16  # kinds of healing in one heartbeat; there are three
COMMAND_SOCKET_CONNECTIONS_MAX: Final = 32  # concurrent commands of a node's workers; others wait
COMMAND_SOCKET_SECONDS_MAX: Final = 15.0  # one exchange; longer than a call to the managers
COMMAND_SEEN_SECONDS_MAX: Final = 2.0  # a worker waits this long until its own change is visible on its node
COMMAND_SEEN_POLL_SECONDS: Final = 0.01  # between two checks for it
STATE_JOURNAL_BYTES_MIN: Final = 256 * KIB  # journal size before a node writes the state's document anew
STATE_FILE_BYTES_PER_JOURNAL_BYTE: Final = 8  # for large documents: the journal may have an eighth of their size
STATE_FILE_WRITE_SECONDS_MIN: Final = 0.1  # between two writes of the followed state to a node's disk

# --- Raft (app/adapters/raft; docs/internals/cluster.md)
RAFT_ELECTION_MS: Final = 300  # shortest silence before an election; the longest is twice that
RAFT_COMPACT_ENTRIES: Final = 5_000  # entries after a snapshot before the next one
RAFT_TRAILING_ENTRIES: Final = 1_000  # kept from before the snapshot, so that slow members need no snapshot
RAFT_COMMAND_BYTES_MAX: Final = 4 * MIB  # one command; an IAM policy document is 6 KiB
RAFT_SNAPSHOT_BYTES_MAX: Final = 256 * MIB  # the whole state; in memory twice while it is made
RAFT_SNAPSHOT_PIECE_BYTES: Final = 256 * KIB  # in one frame
RAFT_BATCH_BYTES: Final = 64 * KIB  # entries in one frame; a larger command is sent alone
RAFT_FRAME_BYTES_MAX: Final = 8 * MIB  # from an authenticated member
RAFT_HELLO_BYTES_MAX: Final = 1 * KIB  # the first frame
RAFT_UNSENT_BYTES_MAX: Final = 16 * MIB  # queued for one slow member; then its connection is closed
RAFT_WAITING_MAX: Final = 10_000  # commands and reads waiting in one member
RAFT_MEMBERS_MAX: Final = 7
RAFT_STRANGERS_MAX: Final = 16  # authenticated connections of nodes that are not members
RAFT_INCARNATIONS_MAX: Final = 1_000  # members whose data directories are remembered; further ones are not learned
RAFT_NODE_ID_CHARS_MAX: Final = 64

# --- blob routes and devices (app/api/internal, app/adapters/storage; docs/internals/cluster.md)
FRAGMENT_BYTES_MAX: Final = CHUNK_BYTES_MAX  # a copy is a whole chunk
FRAGMENT_NAMES_MAX: Final = 4_096  # ids in one request, names in one page
INTERNAL_SKEW_MS: Final = 300_000  # between the clocks of two nodes
HOST_BUFFER_BYTES: Final = 256 * MIB  # fragments being received by one worker of a file host
DEVICE_THREADS: Final = 4  # native threads per device and process: a hanging device blocks only its own
DEVICE_CALL_SECONDS_MAX: Final = 10.0  # one call; a device that takes longer is down
DEVICE_STATS_SECONDS_MAX: Final = 1.0  # then the last known values are reported, so that heartbeats do not wait
DEVICE_ERRORS_MAX: Final = 5  # within DEVICE_ERRORS_SECONDS; then the device is failing
DEVICE_ERRORS_SECONDS: Final = 30.0
DEVICE_RETRY_SECONDS: Final = 5.0  # a failing device is not used for this long, then checked
DEVICE_LOOK_SECONDS: Final = 1.0  # between two checks whether a device is still there
BLOB_CONNECTIONS_MAX: Final = 64  # to one host, per process
BLOB_STREAMS_MAX: Final = 32  # of these, with responses that are received as fast as a client reads
BLOB_CONNECT_SECONDS_MAX: Final = 1.0  # within one network
BLOB_ANSWER_SECONDS_MAX: Final = 15.0  # to the head of a response; longer than DEVICE_CALL_SECONDS_MAX
BLOB_STALL_SECONDS_MAX: Final = 5.0  # without a byte sent or received
BLOB_IDLE_SECONDS_MAX: Final = 30.0  # a kept connection; less than IDLE_SECONDS_MAX, when hosts close it
BLOB_HOST_RETRY_SECONDS: Final = 1.0  # after a failed connection to a host
BLOB_SLICE_BYTES: Final = 256 * KIB  # received at once, then hashed: it fits into a core's cache
RECEIVE_IDLE_BYTES_MAX: Final = 8 * MIB  # memory for the next fragments, while some are being received
REPAIR_QUEUE_MAX: Final = 65_536  # reported blobs; then the oldest are dropped
REPAIR_REPORT_BLOBS_MAX: Final = 256  # sent to another node at once
REPAIR_REPORT_SECONDS: Final = 1.0  # between two reports

# Server backups and metadata checkpoints.

SNAPSHOT_STEP_PAGES: Final = 4_096  # of the database, copied between two checks of the free space
CHECKPOINTS_NEWEST: Final = 6  # kept, besides those below
CHECKPOINT_DAYS: Final = 7  # of which the last checkpoint is kept
CHECKPOINT_WEEKS: Final = 4  # likewise
CHECKPOINT_BYTES_PER_S_MIN: Final = 2 * MIB  # a slower disk counts as hanging
PACK_BYTES: Final = 16 * MIB  # a pack file of a backup is closed at this size
PACK_BLOCKS_MAX: Final = 16_384  # or with this many blocks
FILE_BLOCK_BYTES: Final = 32 * KIB  # the unit in which the database is stored incrementally; part of the format
FILE_BLOCKS_AT_ONCE: Final = 64  # read and hashed in one call of a native thread
TREE_NODE_KEYS: Final = 1_024  # in a block of a key list, on average; at most four times as many
REPACK_PACKS_AT_ONCE: Final = 16  # rewritten by a prune before the old ones are deleted
BACKUP_READS_AT_ONCE: Final = 3  # chunks
RESTORE_PUTS_AT_ONCE: Final = 64  # chunks of one pack; they share syncs
BACKUP_LOCK_SECONDS: Final = 600  # the lease on a destination
BACKUP_STALL_SECONDS: Final = 120  # without progress, until /ready warns
BACKUP_CANCEL_SECONDS: Final = 10.0  # the wait for a cancelled backup to end, and for a report of damage
BACKUP_RETRY_SECONDS: Final = 600  # after a scheduled backup or checkpoint failed
DATABASE_BACKUP_PART_BYTES: Final = 8 * MIB  # of rows in one file of a database backup, before compression
DATABASE_BACKUP_ROWS_AT_ONCE: Final = 200  # read before other work of the process gets a turn; 3 MiB of inline objects
DATABASE_BACKUP_LOOK_SECONDS: Final = 10.0  # between two checks whether a database backup is due
DATABASE_RESTORE_BATCH_BYTES: Final = 1 * MIB  # of rows in one transaction; Group Replication allows 143 MiB
JOBS_REMEMBERED: Final = 10  # results of backups, and of checkpoints
OBJECTS_SHOWN_MAX: Final = 20  # lost objects that a restore prints; a file has all
