"""The manual's OIDC examples, with real Keycloak and the AWS CLI."""

import json
import re

import pytest

from tests.support.identity.keycloak import CLIENT_SECRET
from tests.support.identity.teams import BLOCKS, settings_of, site

pytestmark = pytest.mark.timeout(1200)
TOKEN = "zapfs login --issuer https://id.example.com/realms/company --client-id zapfs-cli --print-token > token"


@pytest.fixture(scope="module")
def store(keycloak, tmp_path_factory):
    names = {"id.example.com/realms/company": keycloak.name}
    more = {"ZAPFS_OIDC_CLIENT_SECRET": CLIENT_SECRET, "ZAPFS_IDENTITY_CA_FILE": str(keycloak.authority.path)}
    environment = settings_of("oidc.toml", names) | more
    with site("server", tmp_path_factory.mktemp("site"), names, environment, dev=True) as running:
        running.operator.run(BLOCKS["teams"] + BLOCKS["oidc-map"])
        yield running


def confirmed(keycloak, terminal, script, person):
    """Run a device flow. Returns the exit code and standard error."""
    with terminal.start(f"{script.strip()} --ca-file {keycloak.authority.path}") as process:
        line = process.stderr.readline()
        assert "in a browser" in line, line
        keycloak.confirm_device(re.search(r"https://\S+", line)[0], person)
        errors = process.communicate(timeout=60)[1]
    return process.returncode, errors


def expire(terminal):
    path = terminal.home / ".config/zapfs/logins/work.json"
    saved = json.loads(path.read_text())
    saved["credentials"]["Expiration"] = "2020-01-01T00:00:00Z"
    path.write_text(json.dumps(saved))


def test_member_of_two_groups_signs_in_renews_and_is_disabled(store, keycloak):
    ann = store.terminal("ann")
    assert confirmed(keycloak, ann, BLOCKS["oidc-login"], "ann") == (0, "")
    ann.run(BLOCKS["use"])
    stored = store.operator.json("zapfs admin user show ann")
    for _ in range(2):  # each refresh token is valid once
        expire(ann)
        ann.run("aws --profile work s3 ls s3://sales")
    assert store.operator.json("zapfs admin user show ann") == stored
    key = ann.json(BLOCKS["own-key"].strip())
    keys = f"AWS_ACCESS_KEY_ID={key['access_key']} AWS_SECRET_ACCESS_KEY={key['secret_key']}"
    with_key = f"{keys} aws --endpoint-url {store.endpoint} s3 ls s3://design"
    assert "drafts/" in ann.run(with_key)
    store.operator.run(BLOCKS["disable"])
    assert "InvalidAccessKeyId" in ann.run(with_key, fails=True)
    expire(ann)
    assert "is disabled" in ann.run("aws --profile work s3 ls s3://sales", fails=True)


def test_deny_by_group_applies_and_the_test_command_shows_the_claims(store, keycloak):
    store.operator.run(BLOCKS["deny"])
    carl = store.terminal("carl")
    assert confirmed(keycloak, carl, BLOCKS["oidc-login"], "carl") == (0, "")
    carl.run("aws --profile work s3 cp teams.toml s3://design/")
    assert "explicit deny" in carl.run("aws --profile work s3 cp teams.toml s3://design/secret/", fails=True)
    assert confirmed(keycloak, store.operator, TOKEN, "carl") == (0, "")
    assert f"{keycloak.name}:groups=contractors" in store.operator.run("zapfs admin test-sign-in --token-file token")


def test_failures_name_their_cause(store, keycloak):
    eve, login = store.terminal("eve"), BLOCKS["oidc-login"].strip()
    assert "use --ca-file" in eve.run(login, fails=True)
    assert "public client" in eve.run(f"{login} --client-id zapfs --ca-file {keycloak.authority.path}", fails=True)
    code, errors = confirmed(keycloak, eve, login, "eve")
    assert code == 1
    assert "not a member of any group" in errors
    assert "NoSuchEntity" in store.operator.run("zapfs admin user show eve", fails=True)
