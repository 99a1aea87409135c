"""The paths that each suite covers: what it is meant to check, its own tests, and the pages whose commands it runs."""

from tests.faults.table import all_faults
from tests.qualify import areas

_CHAOS = (*areas.INSTALLATION, "tests/chaos/", "tests/bench/")
_BENCH = ("tests/bench/", "tests/scale/goals.py", "tests/chaos/")
_REQUESTS = (*areas.S3, *areas.HTTP, *areas.STORAGE, *areas.METADATA)
_HOSTS = (*areas.CLUSTER, *areas.ADMIN, "tests/rollout/", "tests/chaos/")
_ROLLOUT = (
    *(*_HOSTS, *areas.PACKAGES, *areas.IMAGES, *areas.CHART, *areas.ANSIBLE, *areas.BACKUP, *areas.MINIO),
    *("docs/guide/cluster.md", "docs/guide/replace.md", "docs/guide/server.md"),
    *("docs/reference/containers.md", "docs/reference/installing.md", "docs/reference/server.md"),
)
# Of the libraries, the handlers import only gevent, which has one accepted version.
_USING_LIBRARIES = tuple(path for path in areas.PRODUCT if path not in areas.HANDLERS)
_SQL = (*areas.METADATA, "tests/contract/")
_CONFORMANCE = (*areas.S3, *areas.IDENTITY, "tests/integration/s3_tests*")
_FAULTS = tuple({path: None for fault in all_faults() for path in (fault.file, fault.test.partition("::")[0])})

_BY_FAMILY_OR_NAME = {
    "gate": areas.ALL,
    "test-system": areas.ALL_BUT_CHANGELOG,  # so that a release can be dated last
    "docs": (*areas.MANUAL, *areas.CHANGELOG),
    "faults": (*_FAULTS, "tests/faults/", "tests/gate.txt", "tests/chaos/"),
    # Measurements
    "bench": (*_BENCH, *_REQUESTS, *areas.CLUSTER),
    "bench/versions": (*_BENCH, *_REQUESTS, *areas.HANDLERS, *areas.IDENTITY),
    "memory": (*_BENCH, *_REQUESTS, *areas.BACKUP),
    "overload": (*_BENCH, *_REQUESTS, *areas.CLUSTER),
    "second-site": (*_BENCH, *areas.SITES, *areas.S3, *areas.METADATA, *areas.BACKGROUND),
    "scale": (*_BENCH, *areas.INSTALLATION, *areas.TRANSFERS, "tests/scale/", "tests/model/"),
    "soak": (*_BENCH, *_REQUESTS, *areas.INSTALLATION, "tests/soak/"),
    # Faults and upgrades
    **dict.fromkeys(("accidents", "chaos", "churn", "disk-pairs", "operators", "two-hosts"), _CHAOS),
    "secrets": (*_CHAOS, *areas.HTTP),
    "upgrade": (*_CHAOS, *areas.S3, *areas.IDENTITY, *areas.BROKERS, *areas.SITES),
    "failovers": (*areas.METADATA, *areas.CLUSTER, "tests/chaos/"),
    # Platforms
    "python": (*areas.PRODUCT, *areas.QUICK_TESTS, *areas.PACKAGES, "tests/qualify/clean_clone.py"),
    "lowest-versions": (*_USING_LIBRARIES, *areas.QUICK_TESTS, "tests/qualify/lowest.py"),
    "lowest-versions/integration": (
        *(*_USING_LIBRARIES, "tests/qualify/lowest.py"),
        *("tests/contract/", "tests/integration/", "tests/released/"),
    ),
    "mariadb-11": (*areas.METADATA, *areas.CLUSTER, "tests/system/cluster/", "tests/chaos/"),
    "mysql": (*_SQL, "tests/system/server/test_sql_server.py"),
    "vitess": (*_SQL, *areas.VITESS, "tests/integration/", "tests/chaos/"),
    "vitess/contract": (*_SQL, *areas.VITESS),
    "zfs": (*areas.STORAGE, "app/adapters/standby/", "tests/zfs/", "tests/chaos/"),
    "rollout": _ROLLOUT,
    "rollout/installation": (*_ROLLOUT, *areas.INSTALLATION),
    "kubernetes": (*_HOSTS, *areas.CHART, *areas.IMAGES, *areas.BACKUP, "deploy/deb.py", "tests/kubernetes/"),
    "workflow": (*areas.CI, "deploy/", "tests/workflow/", "tests/rollout/"),
    # Other programs
    "brokers": (*areas.BROKERS, *areas.S3, "roles/jobs/", "tests/brokers/"),
    "providers": (*areas.IDENTITY, *areas.CONSOLE, "roles/admin/", "tests/providers/", "tests/console/"),
    "s3-tests/requests": (*_CONFORMANCE, *areas.HANDLERS, *areas.HTTP, *areas.METADATA),
    "s3-tests/timers": (*_CONFORMANCE, *areas.BACKGROUND, "app/services/tiering/"),
    "sdks": (
        *(*areas.MINIO, *areas.S3, *areas.IDENTITY, "tests/sdks/", "tests/system/minio/"),
        *("docs/reference/compatibility.md", "docs/reference/recipes.md"),
    ),
    "setups": (*areas.MINIO, *areas.IMAGES, "tests/rollout/", "tests/chaos/", "docs/guide/minio.md"),
    "sources": (*areas.MINIO, *areas.TRANSFERS, "roles/jobs/", "tests/sources/", "tests/bench/"),
}


def covered_paths(suite: str) -> tuple[str, ...]:
    """A suite that is not listed covers everything."""
    return _BY_FAMILY_OR_NAME.get(suite) or _BY_FAMILY_OR_NAME.get(suite.partition("/")[0], areas.ALL)
