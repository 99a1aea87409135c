"""Exemptions from the size limits and other rules, each with its reason and the size that it must not exceed.

It only shrinks: an entry larger than what it exempts, or for something that is fine by now, fails the tests.
"""

FILES: dict[str, tuple[int, str]] = {}
"""path -> (lines, reason)"""

FUNCTIONS: dict[str, tuple[int, str]] = {}
"""path::name -> (lines, reason)"""

PARAMETERS: dict[str, tuple[int, str]] = {}
"""path::name -> (parameters, reason)"""

CLOCKS: dict[str, tuple[frozenset[str], str]] = {
    "app/adapters/metadata/buckets.py": (
        frozenset({"os.urandom", "time.monotonic"}),
        "its mark needs a value no other process would choose, and its memory an end; neither reaches a stored byte",
    ),
    "app/adapters/metadata/site_marks.py": (
        frozenset({"os.urandom", "time.time_ns"}),
        "a change is named and dated within its transaction, which may run in the committer",
    ),
    "app/adapters/standby/log_copy.py": (
        frozenset({"time.monotonic"}),
        "bounds the wait for standbys; it dates nothing",
    ),
    "app/adapters/metadata/mysql.py": (frozenset({"time.monotonic"}), "ends what it remembers; it dates nothing"),
    "app/adapters/metadata/mysql_confirmation.py": (frozenset({"time.monotonic"}), "times waits; it dates nothing"),
    "app/adapters/metadata/mysql_pool.py": (frozenset({"time.monotonic"}), "times connections; it dates nothing"),
    "app/adapters/metadata/sqlite.py": (frozenset({"time.monotonic"}), "times commits; it dates nothing"),
    "app/adapters/metadata/shards.py": (frozenset({"time.monotonic"}), "times retries and probes; it dates nothing"),
    "app/adapters/metadata/mysql_writer.py": (frozenset({"time.monotonic"}), "delays a takeover; it dates nothing"),
    "app/adapters/cluster/local.py": (frozenset({"time.monotonic"}), "limits how often it checks; it dates nothing"),
    "app/services/context.py": (frozenset({"time.perf_counter"}), "measures stages; it dates nothing"),
    "app/services/s3/objects.py": (frozenset({"time.perf_counter"}), "measures a stage and a wait; it dates nothing"),
    "app/services/object_counts.py": (frozenset({"time.monotonic"}), "the default of what is handed in"),
    "app/services/storage/byte_streams.py": (frozenset({"time.monotonic"}), "measures how fast a client reads"),
    "app/services/storage/writer.py": (
        frozenset({"time.monotonic"}),
        "decides when an attempt is too old to commit unpinned",
    ),
    "app/services/background/counting.py": (frozenset({"time.monotonic"}), "measures how long a run took"),
    "app/services/background/garbage_collection.py": (frozenset({"time.monotonic"}), "measures how long a run took"),
    "app/adapters/storage/device_files.py": (
        frozenset({"os.urandom", "time.monotonic"}),
        "the default of what is handed in",
    ),
    "app/adapters/cluster/state_journal.py": (frozenset({"os.urandom"}), "tells one journal's file from the next"),
}
"""path -> what it may reach for although it is below roles/, and why"""

SKIPS: dict[str, str] = {
    "tests/system/clients/test_applications.py": "s3fs needs FUSE, which containers lack; CI fails on skips",
}
"""path of a test file -> reason"""

NOT_PATHS: set[tuple[str, str]] = {
    ("app/adapters/minio_volume/drive.py", "entry"),
    ("app/adapters/raft/log.py", "journal"),
    ("app/api/console/objects/contents.py", "info"),
    ("app/backup/procedures/database_backups.py", "self._archive(repository)"),
    ("app/backup/stores/database_archive.py", "self"),
    ("app/backup/stores/files.py", "entry"),
    ("app/cli/backup/database.py", "archive"),
    ("app/config/volume.py", "entry"),
}
"""file and expression of objects that are no Path, but have a method such as `exists` or `is_dir`"""
