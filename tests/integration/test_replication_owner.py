"""A local replication rule delivers only to the account that owned its destination when it was saved."""

import json
from functools import partial

import pytest

from tests.support.refusals import refusal
from tests.support.remotes.replication_rules import rules
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def other(server):
    return server.client(server.create_account("namereuser"))


def create_versioned(s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})


def versions(s3, name):
    listed = s3.list_object_versions(Bucket=name)
    return [*listed.get("Versions", []), *listed.get("DeleteMarkers", [])]


def test_rule_stops_when_another_account_takes_the_destination_name(server, s3, other):
    source, target = "bound-source", "bound-target"
    for name in (source, target):
        create_versioned(s3, name)
    configuration = rules(f"arn:aws:s3:::{target}")
    s3.put_bucket_replication(Bucket=source, ReplicationConfiguration=configuration)
    s3.delete_bucket(Bucket=target)
    create_versioned(other, target)
    s3.put_object(Bucket=source, Key="secret", Body=b"secret")
    s3.delete_object(Bucket=source, Key="marker")
    server.admin("replication", "resync", source)

    wait_until(lambda: versions(other, target) or f"stopped: {target}" in server.log_path.read_text())
    assert versions(other, target) == []
    (route,) = json.loads(server.admin("replication", "status", "--bucket", source, "--json"))["routes"]
    assert (route["stopped"], route["failed"]) == (True, 0)
    assert "set Destination.Account" in route["error"]

    save, arn = partial(s3.put_bucket_replication, Bucket=source), f"arn:aws:s3:::{target}"
    assert refusal(save, ReplicationConfiguration=configuration) == "InvalidRequest"
    save(ReplicationConfiguration=rules(arn, Status="Disabled"))
    assert refusal(save, ReplicationConfiguration=configuration) == "InvalidRequest"
    account = json.loads(server.admin("account", "show", "namereuser", "--json"))["account_id"]
    save(ReplicationConfiguration=rules(arn, Destination={"Bucket": arn, "Account": account}))
    server.admin("replication", "resync", source)
    wait_until(lambda: len(versions(other, target)) == 2)


def test_destination_account_must_own_the_destination(server, s3, other):
    create_versioned(s3, "named-source")
    create_versioned(other, "named-target")

    def save(account):
        destination = {"Bucket": "arn:aws:s3:::named-target", "Account": account}
        s3.put_bucket_replication(Bucket="named-source", ReplicationConfiguration=rules("", Destination=destination))

    assert refusal(save, account="999999999999") == "InvalidRequest"
    save(json.loads(server.admin("account", "show", "namereuser", "--json"))["account_id"])
    s3.put_object(Bucket="named-source", Key="shared", Body=b"shared")
    wait_until(lambda: versions(other, "named-target"))
