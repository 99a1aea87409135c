"""The manual's LDAP examples, with real slapd, the AWS CLI and rclone."""

import json

import pytest
from botocore.exceptions import ClientError

from tests.support.identity.slapd import SERVICE_PASSWORD, Slapd, group_dn, password_of
from tests.support.identity.teams import BLOCKS, settings_of, site
from tests.support.server import sdk_client
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def slapd(tmp_path):
    with Slapd(tmp_path / "ldap") as running:
        running.add_person("ann", "design", "sales")
        yield running


@pytest.fixture(params=["server", pytest.param("cluster", marks=pytest.mark.cluster)])
def store(request, slapd, tmp_path):
    names = {"ldaps://ldap.example.com:636": slapd.url, "/etc/zapfs/company-ca.pem": slapd.authority.path}
    more = {"ZAPFS_LDAP_BIND_PASSWORD": SERVICE_PASSWORD, "ZAPFS_LDAP_CHECK_INTERVAL_S": "1"}
    with site(request.param, tmp_path, names, settings_of("ldap.toml", names) | more) as running:
        yield running


def can_list(client, bucket):
    try:
        client.list_objects_v2(Bucket=bucket)
    except ClientError as error:
        if error.response["Error"]["Code"] not in ("AccessDenied", "InvalidAccessKeyId"):
            raise
        return False
    return True


def assert_sign_ins_and_the_check_are_audited(store, subject):
    change = wait_until(lambda: [line for line in store.audit() if line["action"] == "admin:UpdateExternalUser"])[0]
    assert change["resource"].endswith(":user/external/ann")
    assert change["parameters"] == {"status": "active", "joined": [], "left": [group_dn("sales")]}
    sign_ins = [line for line in store.audit() if line["action"] == "sts:AssumeRoleWithLDAPIdentity"]
    found = {(line["status"], line["person"], line["person_provider"], line["person_subject"]) for line in sign_ins}
    assert found == {(403, "ann", "ldap", ""), (200, "ann", "ldap", subject)}
    assert "a wrong password" not in json.dumps(sign_ins)


def test_member_of_two_groups_works_until_removed_and_is_named_in_the_audit_log(store, slapd):
    store.on_gateway.run(BLOCKS["teams"])
    assert "group map" in store.on_gateway.run(BLOCKS["ldap-test"], fails=True)
    store.operator.run(BLOCKS["ldap-map"])
    wait_until(lambda: "cn=sales" in store.on_gateway.run("zapfs admin export"))
    assert store.on_gateway.json(BLOCKS["ldap-test"].strip())["groups"] == ["design", "sales"]

    ann = store.terminal("ann")
    assert "AccessDenied" in ann.run(BLOCKS["ldap-login"], "a wrong password", fails=True)
    assert ":user/external/ann " in ann.run(BLOCKS["ldap-login"], password_of("ann") + "\r\n")
    ann.run(BLOCKS["use"])
    assert "AccessDenied" in ann.run("aws --profile work s3 cp teams.toml s3://home/ben/", fails=True)
    key = ann.json(BLOCKS["own-key"].strip())
    remote = f"--s3-endpoint {store.endpoint} --s3-access-key-id {key['access_key']} --s3-provider Other"
    ann.run(f"env -u AWS_CA_BUNDLE rclone {remote} --s3-secret-access-key={key['secret_key']} delete :s3:design/drafts")

    (deletion,) = wait_until(lambda: [line for line in store.audit() if "DeleteObject" in line["action"]])
    assert deletion["person"] == "ann"
    assert "design/drafts/" in deletion["resource"]
    assert not any(secret in json.dumps(store.audit()) for secret in (password_of("ann"), key["secret_key"]))

    keys = {"aws_access_key_id": key["access_key"], "aws_secret_access_key": key["secret_key"]}
    client = sdk_client("s3", endpoint_url=store.endpoint, region_name="us-east-1", **keys)
    slapd.leave("ann", "sales")
    wait_until(lambda: not can_list(client, "sales"))
    assert_sign_ins_and_the_check_are_audited(store, deletion["person_subject"])
    slapd.stop()
    wait_until(lambda: "directory_unchecked" in store.operator.run("zapfs admin check --json || true"))
    assert can_list(client, "design")
    assert "test-sign-in" in ann.run(BLOCKS["ldap-login"], password_of("ann"), fails=True)

    store.operator.run(BLOCKS["disable"])
    wait_until(lambda: not can_list(client, "design"))
    assert "InvalidToken" in ann.run("aws --profile work s3 ls s3://design", fails=True)
    again = store.on_gateway.run("zapfs admin export > all.toml; cat all.toml; zapfs admin apply all.toml")
    assert 'provider = "ldap"' in again
    assert again.endswith("No changes.\n")
