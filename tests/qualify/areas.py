"""The areas of the repository, from which each suite takes the paths that it covers.

A path is a file, a folder with a final slash, or a pattern of fnmatch. A file outside all areas counts for every suite.
That applies to new folders, and on purpose to the Makefile, the requirements, tests/support, the settings, the start
of the processes and the shared modules of each layer.
"""

from collections.abc import Iterable
from fnmatch import fnmatchcase
from functools import cache

HANDLERS = ("app/api/s3/",)
S3 = ("app/core/s3/", "app/services/s3/")
HTTP = ("app/runtime/http1/", "app/services/admission/")
IDENTITY = (
    *("app/core/auth/", "app/core/policy/", "app/services/auth/", "app/services/iam/", "app/api/iam/"),
    *("app/adapters/identity_providers.py", "app/adapters/ldap_*", "app/adapters/oidc_*", "app/cli/login/"),
)
STORAGE = (
    *("app/adapters/storage/", "app/services/storage/", "app/operations/storage/", "roles/storage/"),
    *("app/core/placement/", "app/services/placement/", "app/core/space/", "app/services/space/"),
    *("app/services/healing/", "app/services/census/", "app/services/fsck.py"),
)
METADATA = (
    *("app/adapters/metadata/", "app/adapters/standby/", "app/operations/database/", "migrations/"),
    "app/cli/database_commands.py",
)
BACKGROUND = ("app/services/background/", "app/services/deferred/", "app/services/snapshots/", "roles/jobs/")
TRANSFERS = (
    "app/services/bucket_migration/",
    "app/services/jobs/",
    "app/services/replication/",
    "app/services/tiering/",
)
CLUSTER = (
    *("app/core/cluster/", "app/services/cluster/", "app/adapters/cluster/", "roles/control/", "app/proto/"),
    *("app/adapters/raft/", "app/adapters/galera/", "app/api/internal/"),
    *("app/cli/node/", "app/operations/node/", "roles/node/"),
)
BACKUP = ("app/backup/", "app/cli/backup/")
SITES = ("app/sites/", "app/api/s3/site_link.py")
ADMIN = ("app/api/admin/", "app/cli/admin/", "roles/admin/", "app/core/health/")
CONSOLE = ("app/api/console/",)
MINIO = ("app/api/minio/", "app/api/s3/minio_*", "app/adapters/minio_volume/", "app/cli/mc/", "app/cli/minio_*")
BROKERS = ("app/adapters/events/", "app/services/events.py", "app/adapters/kms/", "app/services/kms.py")
INSTALLATION = (*STORAGE, *METADATA, *BACKGROUND, *CLUSTER, *BACKUP, *ADMIN)
"""What the tests of faults and upgrades exercise. Their clients send only plain S3 requests."""
PRODUCT = (*INSTALLATION, *HANDLERS, *S3, *HTTP, *IDENTITY, *TRANSFERS, *SITES, *CONSOLE, *MINIO, *BROKERS)

PACKAGES = (
    *("deploy/deb.py", "deploy/debian/", "deploy/systemd/", "app/cli/install.py"),
    *("deploy/dist.py", "deploy/publish.py", "deploy/wheel.py", "deploy/grafana/", "deploy/prometheus/", "LICENSE"),
)
IMAGES = ("deploy/docker/", "deploy/wheel.py", "compose.yaml")
CHART = ("deploy/helm/",)
ANSIBLE = ("ansible/",)
VITESS = ("deploy/vitess/",)
MANUAL = ("docs/", "README.md", "deploy/site/")
CHANGELOG = ("CHANGELOG.md",)
CI = (".ci/", ".github/")

QUICK_TESTS = tuple(
    f"tests/{name}/" for name in ("contract", "durability", "integration", "model", "raft", "released", "unit")
)
_OTHER_TESTS = (
    *(f"tests/{name}/" for name in ("bench", "brokers", "chaos", "console", "faults", "kubernetes", "providers")),
    *(f"tests/{name}/" for name in ("qualify", "rollout", "scale", "sdks", "soak", "sources", "system", "tidy", "zfs")),
    *("tests/workflow/", "tests/durations.tsv", "tests/gate.txt"),
)

ALL_BUT_CHANGELOG = (*PRODUCT, *PACKAGES, *IMAGES, *CHART, *ANSIBLE, *VITESS, *MANUAL, *CI, *QUICK_TESTS, *_OTHER_TESTS)
ALL = (*ALL_BUT_CHANGELOG, *CHANGELOG)


def matches(file: str, paths: Iterable[str]) -> bool:
    return any(fnmatchcase(file, f"{path}*" if path.endswith("/") else path) for path in paths)


@cache
def matches_any(path: str, files: frozenset[str]) -> bool:
    return any(matches(file, [path]) for file in files)


def is_shared(file: str) -> bool:
    return not matches(file, ALL)
