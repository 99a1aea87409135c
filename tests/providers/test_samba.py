"""The manual's recipe for Active Directory, with a real Samba domain controller and a real server."""

import json
import time

import ldap3
import pytest
from botocore.exceptions import ClientError

from tests.support.identity.samba import AUTHENTICATED_USERS, COMPATIBLE_ACCESS, PASSWORD, Samba, dn_of
from tests.support.identity.teams import BLOCKS, settings_of, site
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(600)
SECONDS_FROM_1601 = 11_644_473_600


@pytest.fixture(scope="module")
def samba(tmp_path_factory):
    with Samba(tmp_path_factory.mktemp("samba")) as running:
        running.add_group("design")
        yield running


@pytest.fixture(scope="module")
def store(samba, tmp_path_factory):
    names = {"ldaps://dc.example.com": samba.url}
    environment = settings_of("ad.toml", names) | {
        "ZAPFS_LDAP_BIND_PASSWORD": PASSWORD,
        "ZAPFS_IDENTITY_CA_FILE": str(samba.authority.path),
        "ZAPFS_LDAP_CHECK_INTERVAL_S": "1",
    }
    with site("server", tmp_path_factory.mktemp("site"), names, environment) as running:
        running.operator.run(BLOCKS["teams"] + BLOCKS["ad-map"])
        yield running


class Person:
    """Signs in with `zapfs login`, and creates an access key."""

    def __init__(self, store, name):
        self.terminal = store.terminal(name)
        self.login = f"zapfs login --profile work --endpoint https://s3.example.com --ldap-user {name}"
        self.terminal.run(self.login, PASSWORD)
        key = self.terminal.json(BLOCKS["own-key"].strip())
        self._client = store.client(key["access_key"], key["secret_key"])

    def can_write(self, key, bucket="design"):
        try:
            self._client.put_object(Bucket=bucket, Key=key)
        except ClientError as error:
            if error.response["Error"]["Code"] not in ("AccessDenied", "InvalidAccessKeyId"):
                raise
            return False
        return True


def deny(store, group):
    """A bucket policy that keeps a group out of `design/secret/`."""
    condition = {"ForAnyValue:StringEquals": {"ldap:groups": dn_of(group).replace(",", ", ").lower()}}
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Condition": condition}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": "arn:aws:s3:::design/secret/*"}]}
    store.client(*store.keys).put_bucket_policy(Bucket="design", Policy=json.dumps(policy))


def health(store):
    return store.operator.run("zapfs admin check --json || true")


def test_default_filters_find_a_person_by_both_login_names(samba, store):
    samba.add_person("ann", "design")
    ann = Person(store, "ann")
    assert ann.can_write("k")
    assert ann.can_write("ann/k", "home")
    assert not ann.can_write("k", "sales")
    assert ":user/external/ann " in ann.terminal.run(f"{ann.login}@Example.com", PASSWORD)
    assert "give your login name" in ann.terminal.run("zapfs login --endpoint https://s3.example.com", fails=True)
    assert "password is wrong" in ann.terminal.run(ann.login, "wrong", fails=True)


@pytest.mark.parametrize(
    ("cause", "attribute", "ended", "restored"),
    [
        ("expired", "accountExpires", (int(time.time()) - 60 + SECONDS_FROM_1601) * 10**7, 0),
        ("disabled", "userAccountControl", 514, 512),
    ],
    ids=["expired", "disabled"],
)
def test_leaver_loses_session_and_key(samba, store, cause, attribute, ended, restored):
    name = f"ben{restored}"
    samba.add_person(name, "design")
    samba.change(dn_of(name), "accountExpires", (int(time.time()) + 3600 + SECONDS_FROM_1601) * 10**7)
    person = Person(store, name)
    assert person.can_write("k")
    samba.change(dn_of(name), attribute, ended)
    wait_until(lambda: not person.can_write("k"))
    assert "session has ended" in person.terminal.run("aws --profile work s3 ls s3://design", fails=True)
    assert cause in store.operator.run(f"zapfs admin test-sign-in --ldap-user {name}", fails=True)
    samba.change(dn_of(name), attribute, restored)
    wait_until(lambda: person.can_write("k"))


def test_nested_and_primary_groups_allow_and_deny(samba, store):
    samba.add_group("contractors")
    samba.add_group("agency", "contractors", "design")
    samba.add_person("nina", "agency")
    samba.add_person("paul", "agency")
    samba.set_primary_group("paul", "agency")
    deny(store, "contractors")
    for person in (Person(store, "nina"), Person(store, "paul")):
        assert (person.can_write("k"), person.can_write("secret/k")) == (True, False)
    assert dn_of("Domain Users") in store.operator.run("zapfs admin test-sign-in --ldap-user nina")


def test_deny_outlasts_the_renaming_of_its_group(samba, store):
    samba.add_group("interns")
    for name, groups in {"ida": ["interns"], "ivo": ["interns"], "sam": []}.items():
        samba.add_person(name, "design", *groups)
    deny(store, "interns")
    ida, sam = Person(store, "ida"), Person(store, "sam")
    assert "directory_dn_missing" not in health(store)
    with samba.managing() as manager:
        manager.modify_dn(dn_of("interns"), "CN=trainees")
    wait_until(lambda: "directory_dn_missing" in health(store))
    wait_until(lambda: "trainees" in store.operator.run("zapfs admin user show ida --json"))
    ivo = Person(store, "ivo")
    assert [person.can_write("secret/k") for person in (ida, ivo, sam)] == [False, False, True]
    deny(store, "trainees")
    wait_until(lambda: "directory_dn_missing" not in health(store))
    assert [person.can_write("secret/k") for person in (ida, ivo, sam)] == [False, False, True]


def test_hardened_domain_suspends_users_until_the_bind_account_can_read_their_state(samba, store):
    samba.add_person("hal", "design")
    hal = Person(store, "hal")
    samba.change(COMPATIBLE_ACCESS, "member", AUTHENTICATED_USERS, ldap3.MODIFY_DELETE)
    try:
        wait_until(lambda: not hal.can_write("k"))
        wait_until(lambda: "hides userAccountControl" in health(store))
        assert "Pre-Windows 2000" in hal.terminal.run(hal.login, PASSWORD, fails=True)
    finally:
        samba.change(COMPATIBLE_ACCESS, "member", dn_of("zapfs"), ldap3.MODIFY_ADD)
    wait_until(lambda: hal.can_write("k"))
    wait_until(lambda: "directory_unchecked" not in health(store))
