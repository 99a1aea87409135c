"""Each feature that has a format level works on a new server with one disk, one with several, and a cluster."""

import base64
import hashlib
import json
import re
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.cli.serve.role_plan import GATEWAY, MANAGER
from app.core.cluster import state
from tests.support.backup.backup_cluster import poll_pause
from tests.support.backup.backups import server_at
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.ports import own_ports
from tests.support.remotes.migrating import Operator
from tests.support.server import ROOT, Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

LEVELS = re.findall(r'^(\w+): Final = \d+\n"""Level of formats', Path(state.__file__).read_text(), re.MULTILINE)
FEATURES: dict[str, Callable[..., None]] = {}
NEED_OTHER_SETUPS = {
    "DATABASE_POSITIONS": "tests/system/cluster/test_cluster_database.py",  # only gateways record them
    "MACHINES": "tests/system/cluster/test_node_command.py",  # only `zapfs node` has them
    "SHARED_SETTINGS": "tests/chaos/node_settings.py",  # only `zapfs node` has them
    "SECOND_SITE": "tests/chaos/test_second_site.py",  # needs two installations
    "SPREAD_BUCKETS": "tests/chaos/resharding/installation.py",  # only a MySQL database has partitions
    "DEVICE_REPLACEMENT": "tests/unit/services/cluster/test_changes.py",  # `disk replace` of a server does not ask
    "INCARNATIONS": "tests/system/backup/test_restore_layouts.py",  # restores on all three layouts
}


class Transit(BaseHTTPRequestHandler):
    """As much of Vault as the creation of a key needs."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        body = json.dumps({"data": {"ciphertext": "vault:v1:a", "plaintext": base64.b64encode(bytes(32)).decode()}})
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def settings(tmp_path_factory) -> Iterator[dict[str, str]]:
    token = tmp_path_factory.mktemp("vault") / "token"
    token.write_text("token")
    token.chmod(0o600)
    with HTTPServer(("127.0.0.1", 0), Transit) as vault:
        threading.Thread(target=vault.serve_forever, daemon=True).start()
        service = f"corp vault+http://127.0.0.1:{vault.server_port}/transit {token}"
        yield {"kms_services": service, "minio_compatibility": "true"}
        vault.shutdown()


@pytest.fixture(scope="module")
def minio(tmp_path_factory) -> Iterator[MinioServer]:
    with MinioServer(tmp_path_factory.mktemp("minio")) as started:
        s3 = started.client()
        s3.create_bucket(Bucket="spring")
        s3.put_bucket_versioning(Bucket="spring", VersioningConfiguration={"Status": "Enabled"})
        for body in (b"1", b"2", b"3"):
            s3.put_object(Bucket="spring", Key="key", Body=body)
        yield started


class Store(Operator):
    def __init__(self, server: Server, layout: str, minio: MinioServer) -> None:
        super().__init__(server)
        self.layout = layout
        self.minio = minio

    def admin(self, command: str):
        return json.loads(self.server.admin(*command.split(), "--json") or "null")


@pytest.fixture(
    scope="module", params=["one disk", "several disks", pytest.param("cluster", marks=pytest.mark.cluster)]
)
def store(request, tmp_path_factory, settings, minio) -> Iterator[Store]:
    root = tmp_path_factory.mktemp("layout")
    if request.param != "cluster":
        environment = {f"ZAPFS_{name.upper()}": value for name, value in settings.items()}
        with server_at(root, "data", 4 * (request.param == "several disks"), environment=environment) as server:
            yield Store(server, request.param, minio)
        return
    extra = {"kms_services": [settings["kms_services"]], "minio_compatibility": True}
    options = PlanOptions(database=False, extra={GATEWAY: extra, MANAGER: extra}, usual_ports=False, ports=own_ports())
    plan = write_plan(root, ClusterSize(1, 1, 1, 1), options)
    cluster = LocalCluster(plan)
    try:
        cluster.start(poll_pause)
        (gateway,) = plan.of_kind(GATEWAY)
        keys = Credentials(plan.access_key, plan.secret_key)
        server = Server(
            root, credentials=keys, s3_port=gateway.bind("s3_bind")[1], admin_port=gateway.bind("ops_bind")[1]
        )
        yield Store(server, request.param, minio)
    finally:
        cluster.stop()


def covers(*levels: str):
    return lambda feature: FEATURES.update(dict.fromkeys(levels, feature)) or feature


@covers("POLICIES_WITH_IDS")
def policy_follows_a_renamed_user(store: Store) -> None:
    arn = store.admin("user create before")["arn"]
    store.s3.create_bucket(Bucket="policy")
    grant = {
        "Effect": "Allow",
        "Principal": {"AWS": arn},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::policy/*",
    }
    store.s3.put_bucket_policy(Bucket="policy", Policy=json.dumps({"Version": "2012-10-17", "Statement": [grant]}))
    store.admin("user rename before --to after")
    assert "user/after" in store.s3.get_bucket_policy(Bucket="policy")["Policy"]


@covers("REMOTES", "MINIO_VERSION_IDS")
def migration_keeps_minios_version_ids(store: Store) -> None:
    store.add_remote("old", store.minio.endpoint, ROOT_KEYS)
    store.start("spring")
    wait_until(lambda: store.status("spring")["passes"])
    store.finish("spring")
    ours, theirs = (
        [version["VersionId"] for version in s3.list_object_versions(Bucket="spring")["Versions"]]
        for s3 in (store.s3, store.minio.client())
    )
    assert ours == theirs


@covers("KEY_SERVICES")
def key_service_holds_a_key(store: Store) -> None:
    assert store.admin("kms create --key-id held --service corp --service-key zapfs")["service"] == "corp"


@covers("KEY_DESTRUCTION", "CHECKED_KEY_DELETION")
def deletion_of_a_key_needs_no_later_confirmation(store: Store) -> None:
    store.admin("kms create --key-id unused")
    key = store.admin("kms delete unused --days 7")
    assert (key["state"], key["awaits_confirmation"]) == ("PendingDeletion", False)


@covers("MINIO_IDENTITIES")
def group_is_disabled(store: Store) -> None:
    store.admin("group create former")
    store.admin("group disable former")
    assert store.admin("group show former")["disabled"]


@covers("MINIO_EXTENSIONS")
def lifecycle_rule_expires_all_versions(store: Store) -> None:
    store.s3.create_bucket(Bucket="lifecycle")
    expiration = b"<Expiration><Days>7</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>"
    rule = b"<Rule><Status>Enabled</Status><Filter></Filter>%s</Rule>" % expiration
    body = b"<LifecycleConfiguration>%s</LifecycleConfiguration>" % rule
    md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    response = store.server.raw().call("PUT", "/lifecycle?lifecycle", body, {"content-md5": md5})
    assert response.status == 200, response.body


@covers("SNAPSHOTS")
def snapshot_is_taken(store: Store) -> None:
    store.s3.create_bucket(Bucket="snapped")
    store.admin("snapshot create snapped first")
    assert "first" in json.dumps(store.admin("snapshot list snapped"))


@covers("SILENCES")
def condition_is_silenced(store: Store) -> None:
    store.server.launch_raw(["admin", "check", "--silence", "gc_paused", "--reason", "audit"])
    assert "audit" in store.server.launch_raw(["admin", "check", "--json"]).stdout


@covers("EXTERNAL_USERS")
def group_has_external_members(store: Store) -> None:
    store.admin("oidc-provider create mapped.example.com --client-id zapfs")
    store.admin("group create design")
    store.admin("group map design mapped.example.com:groups=design")
    assert "mapped.example.com" in json.dumps(store.admin("group show design"))


@covers("SIGN_IN_RULES")
def oidc_provider_has_options(store: Store) -> None:
    store.admin("oidc-provider create id.example.com --client-id zapfs --login-client-id cli --optional-claim groups")
    store.admin("oidc-provider update id.example.com --optional-claim email_verified")
    assert "email_verified" in json.dumps(store.admin("oidc-provider show id.example.com"))


@covers("FINALIZED")
def new_installation_is_finalized(store: Store) -> None:
    assert store.admin("upgrade")["finalized"]


@covers("LAYOUT_CHANGES", "ZONES")
def layout_is_changed(store: Store) -> None:
    if store.layout != "one disk":  # which has no layout
        store.admin("cluster profile ONEZONE_IA 1 --convert")
        store.admin("cluster spread-zones")
        assert store.admin("cluster status")["formats"] == state.FORMATS


@pytest.mark.parametrize("feature", list(dict.fromkeys(FEATURES.values())))
def test_feature_is_available_on_each_layout(store: Store, feature: Callable[[Store], None]) -> None:
    feature(store)


def test_every_level_is_covered() -> None:
    assert sorted([*FEATURES, *NEED_OTHER_SETUPS]) == sorted(LEVELS)
    assert all((ROOT / module).exists() for module in NEED_OTHER_SETUPS.values())
    sources = "".join(path.read_text() for folder in ("app", "roles") for path in (ROOT / folder).rglob("*.py"))
    assert set(re.findall(r"(?:all_nodes_read|_require_formats)\(([A-Z_]+)", sources)) <= set(LEVELS)
