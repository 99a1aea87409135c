"""Two real sites under a ledger: the link is cut, either side is killed, and the roles change twice."""

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.node_machines import node_machines
from tests.support.sites.real_sites import ClusterSite, now_ms, running_pair
from tests.support.sites.timed_ledger import TimedLedger
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

BUCKET = "ledger"
APPLICATION = Credentials("AKAPPLICATION000", "secret-of-the-application-0123456789abc")
REVOKED = Credentials("AKREVOKED0000000", "secret-of-a-former-colleague-0123456789")


def create_account(site, name, keys):
    site.zapfs("admin", "account", "create", name, "--access-key", keys.access_key, "--secret-key", keys.secret_key)


def error_code(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    return raised.value.response["Error"]["Code"]


def survive_faults(pair, ledger, primary_faults):
    """After each fault the follower catches up by itself."""

    def cut_link():
        pair.cut()
        ledger.await_writes()
        pair.restore()

    def kill_follower():
        pair.b.kill()
        ledger.await_writes()
        pair.b.start()

    for fault in (kill_follower, cut_link, *primary_faults):
        fault()
        ledger.await_writes()
        pair.b.await_complete()


def lose_the_primary(pair, ledger):
    assert pair.b.s3(REVOKED).list_buckets()["Buckets"] == []
    pair.a.zapfs("admin", "account", "key", "deactivate", "colleague", REVOKED.access_key)
    pair.b.await_complete()
    ledger.await_writes()
    pair.cut()
    pair.a.s3(APPLICATION).put_object(Bucket=BUCKET, Key="only-at-the-primary", Body=b"late")
    pair.a.kill()


def promote_by_force(pair, ledger):
    assert "--allow deleted" in pair.b.zapfs("backup", "promote", code=1)
    client = pair.b.s3(APPLICATION)
    assert error_code(client.put_object, Bucket=BUCKET, Key="early") == "ReadOnlySite"
    promotion = pair.b.json("backup", "promote", "--allow", "deleted")
    assert not promotion["is_planned"]
    assert ledger.verify(client, promotion["complete_ms"]) > 100
    assert error_code(pair.b.s3(REVOKED).list_buckets) == "InvalidAccessKeyId"
    client.put_object(Bucket=BUCKET, Key="only-at-the-follower", Body=b"new")
    # The status of a cluster has the conditions of the last heartbeats.
    wait_until(lambda: "former_primary_writable" in pair.b.condition_codes(), 60, interval_s=1)


def fail_back(pair):
    a, b = pair.a, pair.b
    a.start()
    pair.restore()
    a.await_status(lambda status: status["role"] == "former" and not status["is_changing"])
    assert error_code(a.s3(APPLICATION).put_object, Bucket=BUCKET, Key="late") == "ReadOnlySite"
    harms = a.json(*pair.following(b), "--dry-run", code=1)["harm"]
    assert any(harm["total"] and not harm["allowed"] for harm in harms), harms
    a.zapfs(*pair.following(b), "--allow", "deleted")

    a.s3(APPLICATION).head_object(Bucket=BUCKET, Key="only-at-the-follower")
    assert error_code(a.s3(APPLICATION).head_object, Bucket=BUCKET, Key="only-at-the-primary") == "404"
    with TimedLedger(BUCKET, lambda: b.s3(APPLICATION)) as ledger:
        ledger.await_writes(100)
        a.await_status(lambda status: status["can_take_over"] == "yes")
        assert "no write is lost" in pair.switch_to(a)
    assert ledger.verify(a.s3(APPLICATION), now_ms()) == ledger.acknowledged
    a.s3(APPLICATION).put_object(Bucket=BUCKET, Key="home", Body=b"again")
    a.await_complete()
    assert b.s3(APPLICATION).get_object(Bucket=BUCKET, Key="home")["Body"].read() == b"again"
    assert error_code(a.s3(REVOKED).list_buckets) == "InvalidAccessKeyId"


def run_scenario(pair, *primary_faults):
    create_account(pair.a, "application", APPLICATION)
    create_account(pair.a, "colleague", REVOKED)
    pair.a.s3(APPLICATION).create_bucket(Bucket=BUCKET)
    with TimedLedger(BUCKET, lambda: pair.a.s3(APPLICATION)) as ledger:
        ledger.await_writes(50)
        pair.b.zapfs(*pair.following(pair.a), "--no-wait")
        survive_faults(pair, ledger, primary_faults)
        lose_the_primary(pair, ledger)
    promote_by_force(pair, ledger)
    fail_back(pair)


def restart(site):
    site.kill()
    site.start()


@pytest.mark.timeout(900)
def test_a_server_takes_over_from_a_server_and_hands_back(tmp_path):
    with running_pair(tmp_path) as pair:
        run_scenario(pair, lambda: restart(pair.a))
        for site in (pair.a, pair.b):
            site.server.stop()
            checked = site.server.fsck()
            assert checked.returncode == 0, checked.stdout + checked.stderr


@pytest.mark.cluster
@pytest.mark.timeout(1800)
def test_a_server_takes_over_from_a_node_cluster_and_hands_back(tmp_path):
    with node_machines(tmp_path) as create:
        cluster = ClusterSite([create(name, number) for number, name in enumerate("xyz", 11)])
        with running_pair(tmp_path, cluster) as pair:
            run_scenario(pair, cluster.machines[-1].kill, cluster.start)


@pytest.mark.cluster
@pytest.mark.timeout(1800)
def test_a_node_cluster_takes_over_from_a_node_cluster_and_hands_back(tmp_path):
    with node_machines(tmp_path) as create:
        first = ClusterSite([create(name, number) for number, name in enumerate("xyz", 11)])
        second = ClusterSite([create(name, number) for number, name in enumerate("uvw", 14)])
        with running_pair(tmp_path, first, second) as pair:
            create_account(first, "application", APPLICATION)
            create_account(first, "colleague", REVOKED)
            first.s3(APPLICATION).create_bucket(Bucket=BUCKET)
            second.zapfs(*pair.following(first))
            with TimedLedger(BUCKET, lambda: first.s3(APPLICATION)) as ledger:
                ledger.await_writes(150)
                lose_the_primary(pair, ledger)
            promote_by_force(pair, ledger)
            fail_back(pair)
