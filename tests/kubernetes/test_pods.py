"""The life of a release on real kubelets. The tests are steps, in order; none may lose an acknowledged write."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.kubernetes import images
from tests.kubernetes.cluster import WAIT_SECONDS, Cluster
from tests.kubernetes.release import Release

pytestmark = pytest.mark.timeout(4 * WAIT_SECONDS)
PODS = 11
GATEWAY = "deployment/zapfs-gateway"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    if cluster.exists():
        yield cluster
        return
    try:
        cluster.up()
        yield cluster
    finally:
        if cluster.exists():
            cluster.down()


@pytest.fixture
def release(cluster: Cluster) -> Release:
    return Release(cluster, "zapfs")


def nodes_of(release: Release, role: str) -> list[str]:
    return [pod["spec"]["nodeName"] for name, pod in release.pods().items() if name.startswith(f"zapfs-{role}-")]


def tags_of(release: Release, *roles: str) -> set[str]:
    pods = (pod for name, pod in release.pods().items() if name.split("-")[1] in roles)
    return {pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods}


def upgrade(release: Release, *first_options: str) -> None:
    with release.under_load() as counts:
        release.apply(f"--set=image.tag={images.RELEASED},managers.tag={images.CURRENT}", *first_options)
        release.apply("--reset-values")
        release.wait_until_ready(PODS)
    assert "failed" not in counts
    assert tags_of(release, "manager", "file", "gateway", "database") == {images.CURRENT}


def test_upgrade_from_the_previous_release_fails_no_request(release: Release) -> None:
    release.apply("--wait-for-jobs", chart=images.released_tree() / "deploy/helm/zapfs")
    upgrade(release)
    assert len(set(nodes_of(release, "gateway"))) == 2


def test_going_back_from_an_upgrade_from_the_previous_release_fails_no_request(release: Release) -> None:
    members = f"--set=database.memberImage={images.REPOSITORY}-database:{images.CURRENT}"
    with release.under_load() as counts:
        release.apply(f"--set=image.tag={images.RELEASED},managers.tag={images.CURRENT}", members)
        release.apply(f"--set=image.tag={images.RELEASED}", members)
        release.wait_until_ready(PODS)
    assert "failed" not in counts
    assert tags_of(release, "manager", "file", "gateway") == {images.RELEASED}
    upgrade(release, members)


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("settings.log_levle=debug", "'log_levle' not allowed"),
        ("settings.log_level=loud", "log_level: "),
        (
            "backup.to=https://s3.example.com/all,backup.accessKey=key",
            "requires backup_access_key and backup_secret_key",
        ),
    ],
)
def test_wrong_settings_stop_no_pod(release: Release, option: str, message: str) -> None:
    before = release.kubectl("get", "statefulsets,deployments", "--output=jsonpath={..metadata.generation}")
    done = release.cluster.attempt(*release.helm_upgrade(f"--set={option}"))
    assert done.returncode != 0
    assert message in done.stdout + done.stderr
    assert release.kubectl("get", "statefulsets,deployments", "--output=jsonpath={..metadata.generation}") == before


def test_every_object_is_served_while_a_node_is_lost(cluster: Cluster, release: Release) -> None:
    node = nodes_of(release, "gateway")[0]
    with release.under_load():
        cluster.stop_node(node)
        gateways = ("get", GATEWAY, "--output=jsonpath={.status.readyReplicas}")
        cluster.wait_until(lambda: node not in cluster.ready_nodes() and release.kubectl(*gateways) == "1")
    with release.under_load():  # which begins with acknowledged writes
        cluster.start_node(node)
        release.wait_until_ready(PODS)


def test_replacing_every_node_and_its_volumes_loses_nothing(cluster: Cluster, release: Release) -> None:
    """As the upgrade of a node pool with local disks does it: only the disruption budgets set the pace."""
    refusals = []
    release.wait_until_ready(PODS)
    with release.under_load():
        for node in cluster.ready_nodes():
            cluster.add_node()
            drain = cluster.attempt("kubectl", "drain", node, "--delete-emptydir-data", f"--timeout={WAIT_SECONDS}s")
            assert drain.returncode == 0, drain.stderr[-2000:] + cluster.describe()
            refusals.append('error when evicting pods/"zapfs-file-' in drain.stderr)
            cluster.destroy_node(node)
        release.wait_until_ready(PODS)
    assert refusals == [False, True, True]
    assert len(release.admin("manager", "list")["managers"]) == 3
    cluster.wait_until(lambda: [device["state"] for device in release.admin("devices")["devices"]] == ["in"] * 3)


def test_all_pods_restart_together(release: Release) -> None:
    def identifiers() -> set[str]:
        return {pod["metadata"]["uid"] for pod in release.pods().values()}

    before = identifiers()
    release.kubectl("delete", "pods", "--wait=false", *release.pods())  # it would also wait for their successors
    release.cluster.wait_until(lambda: before.isdisjoint(identifiers()))
    release.wait_until_ready(PODS)
    release.verify_ledger()


def test_new_release_restores_a_backup(cluster: Cluster, release: Release) -> None:
    destination = Release(cluster, "backups")
    destination.apply("--set=mode=server")
    aws = Path(sys.executable).with_name("aws")
    cluster.run(*destination.client(aws, f"--endpoint-url={destination.endpoint}", "s3", "mb", "s3://all"))
    secret = f"--from-literal=backup_secret_key={destination.root_key('secret')}"
    release.kubectl("create", "secret", "generic", "more", secret)
    release.apply(f"--set=secrets.more=more,settings.backup_access_key={destination.root_key('access')}")
    release.wait_until_ready(PODS)
    url = f"{destination.endpoint}/all"
    script = f"zapfs backup create {url} >&2; zapfs backup recovery-file /tmp/file {url} >&2; cat /tmp/file"
    recovery = release.execute(GATEWAY, "sh", "-ec", script)
    cluster.kubectl("delete", "namespace", "zapfs", "--wait=false")

    restored = Release(cluster, "restored")
    restored.apply("--set=backup.restoring=true", "--wait-for-jobs")
    restored.execute(GATEWAY, "zapfs", "backup", "restore", "--recovery-file", "-", stdin=recovery)
    restored.apply("--set=backup.restoring=false")
    restored.verify_ledger()
    cluster.run("helm", "test", "zapfs", restored.in_namespace)
