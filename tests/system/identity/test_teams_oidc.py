"""The manual's OIDC examples on a cluster, also while the manager is down."""

import re
import signal
from html import unescape

import pytest
import requests

from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from tests.support.backup.backup_cluster import poll_pause
from tests.support.certificates import Authority
from tests.support.identity.iam_users import web_sign_in
from tests.support.identity.oidc_issuer import DeviceIssuer
from tests.support.identity.teams import BLOCKS, Site
from tests.support.ports import own_ports
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def issuer(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    for name in ("ZAPFS_IDENTITY_CA_FILE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.setenv(name, str(authority.path))
    with DeviceIssuer(authority.write(tmp_path, "issuer", "127.0.0.1")) as issuer:
        issuer.person = {"sub": "id-1", "preferred_username": "ann", "groups": ["design", "sales"]}
        yield issuer


@pytest.fixture
def cluster(tmp_path, issuer, monkeypatch):
    for name, value in {"ISSUER": issuer.url, "CLIENT_ID": "app", "CLIENT_SECRET": issuer.secret}.items():
        monkeypatch.setenv(f"ZAPFS_OIDC_{name}", value)
    common = {"dev": True, "audit_file": str(tmp_path / "audit.jsonl")}  # dev: the issuer is on loopback
    (root := tmp_path / "cluster").mkdir()
    extra = {MANAGER: common, FILE_HOST: {"dev": True}, GATEWAY: common | {"audit_s3": True}}
    options = PlanOptions(database=False, extra=extra, usual_ports=False, ports=own_ports())
    cluster = LocalCluster(write_plan(root, ClusterSize(1, 1, 1, 1), options))
    try:
        cluster.start(poll_pause)
        yield cluster
    finally:
        cluster.stop(lambda: True)


@pytest.fixture
def store(tmp_path, issuer, cluster):
    plan, example = cluster.plan, "id.example.com/realms/company"
    names = {f"https://{example}": issuer.url, example: issuer.name, "--client-id zapfs ": "--client-id app "}
    return Site.of_cluster(tmp_path, names, plan.kept)


def share_in_console(store):
    console = store.names["https://zapfs.example.com:8060"] + "/console"
    with requests.Session() as browser:
        csrf = re.search(r'name="csrf" content="(\w+)"', browser.get(f"{console}/sign-in/provider").text)[1]
        form = {"csrf": csrf, "key": "teams.toml", "seconds": 604_800}
        page = browser.post(f"{console}/buckets/sales/object/share", form)
    return unescape(re.search(r'data-copy="(http[^"]*Signature[^"]*)"', page.text)[1])


@pytest.mark.cluster
def test_member_of_two_groups_works_until_disabled(store, issuer, cluster):
    store.on_gateway.run(BLOCKS["teams"])
    *mapping, test = BLOCKS["oidc-map"].splitlines()
    store.operator.run("\n".join(mapping))
    wait_until(lambda: web_sign_in(store, issuer.token(sub="ben", groups=["sales"])))
    store.on_gateway.run(test)

    ann = store.terminal("ann")
    login = f"{BLOCKS['oidc-login'].strip()} --ca-file {store.directory}/ca.pem"
    assert ":user/external/ann " in ann.run(login)
    ann.run(BLOCKS["use"] + BLOCKS["own-key"] + "aws --profile work s3 rm --recursive s3://design/drafts")
    (deletion,) = wait_until(lambda: [line for line in store.audit() if "DeleteObject" in line["action"]])
    assert (deletion["person"], deletion["person_subject"]) == ("ann", "id-1")
    link = share_in_console(store)
    assert requests.get(link, timeout=30).text == BLOCKS["teams.toml"]

    store.operator.run(BLOCKS["disable"])
    wait_until(lambda: "InvalidToken" in requests.get(link, timeout=30).text)
    manager = cluster.processes["manager-1"]
    manager.signal(signal.SIGKILL)
    assert manager.wait(30)
    assert "is disabled" in ann.run(login, fails=True)
    assert web_sign_in(store, issuer.token(sub="ben", groups=["sales"]))
