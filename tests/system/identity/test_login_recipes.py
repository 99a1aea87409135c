"""The manual's OIDC recipes, with a real server and `zapfs login`. A test issuer imitates each provider."""

import json

import pytest
import requests

from tests.support.certificates import Authority
from tests.support.identity.oidc_issuer import DeviceIssuer
from tests.support.identity.teams import BLOCKS, site

ANN = {"sub": "id-1", "preferred_username": "ann"}


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def console_issuer(authority):
    with DeviceIssuer(authority.write(authority.path.parent, "issuer", "127.0.0.1")) as issuer:
        yield issuer


@pytest.fixture(scope="module")
def store(tmp_path_factory, authority, console_issuer):
    settings = {"ISSUER": console_issuer.url, "CLIENT_ID": "app", "CLIENT_SECRET": console_issuer.secret}
    environment = {f"ZAPFS_OIDC_{name}": value for name, value in settings.items()}
    environment["ZAPFS_IDENTITY_CA_FILE"] = str(authority.path)
    with site("server", tmp_path_factory.mktemp("site"), {}, environment, dev=True) as running:
        running.operator.run(BLOCKS["teams"])
        yield running


def test_google_needs_a_secret_and_names_its_address_differently(store, authority):
    login = f"{BLOCKS['oidc-login'].strip()} --ca-file {authority.path}"
    ann = store.terminal("ann")
    with DeviceIssuer(authority.write(authority.path.parent, "google", "127.0.0.1")) as google:
        google.person = ANN | {"email": "ann@example.com", "email_verified": True}
        google.device_secret = "secret-of-the-device-client"
        google.address_name = "verification_url"
        (store.operator.home / "login-secret").write_text(f"{google.device_secret}\n")
        shown = store.operator.run(BLOCKS["google"].replace("accounts.google.com", google.name))
        assert f"open {google.url} in a browser" in ann.run(f"{login} --issuer {google.url} 2>&1")
    assert google.forms[0]["scope"] == "openid profile email"
    assert google.device_secret not in shown + json.dumps(store.audit())
    exported = store.operator.run("zapfs admin export | tee exported.toml")
    assert 'login_client_id = "DEVICE_CLIENT_ID"' in exported
    store.operator.run(f"zapfs admin oidc-provider update {google.name} --login-client-id '' --subject-claim uid")
    provider = store.operator.json(f"zapfs admin oidc-provider show {google.name}")
    assert provider["client_ids"] == ["WEB_CLIENT_ID", "DEVICE_CLIENT_ID"]
    assert (provider["subject_claim"], provider["has_login_client_secret"]) == ("uid", False)
    assert "give --client-id" in ann.run(login, fails=True)


def test_authelia_has_groups_only_in_userinfo(store, authority, console_issuer):
    authelia = console_issuer
    authelia.person = {"sub": "id-2"}
    authelia.info = {"sub": "id-2", "preferred_username": "ben", "groups": ["design"]}
    authelia.configuration = {"scopes_supported": ["openid", "offline_access", "groups", "profile", "email"]}
    recipe = BLOCKS["authelia"].replace("auth.example.com", authelia.name)
    store.operator.run(recipe.replace("--client-id zapfs ", "--client-id app "))
    ben = store.terminal("ben")
    assert ":user/external/ben " in ben.run(f"{BLOCKS['oidc-login'].strip()} --ca-file {authority.path}")
    assert authelia.forms[0]["scope"] == "openid profile email groups offline_access"

    path = ben.home / ".config/zapfs/logins/work.json"
    saved = json.loads(path.read_text())
    saved["credentials"]["Expiration"] = "2020-01-01T00:00:00Z"
    path.write_text(json.dumps(saved))
    assert "SessionToken" in ben.run("zapfs login --profile work --credential-process")

    (store.operator.home / "token").write_text(ben.run("zapfs login --profile work --print-token"))
    assert f"{authelia.name}:groups=design" in store.operator.run("zapfs admin test-sign-in --token-file token")
    console = store.names["https://zapfs.example.com:8060"] + "/console"
    with requests.Session() as browser:
        page = browser.get(f"{console}/sign-in/provider", verify=str(authority.path))
    assert (page.status_code, "ben" in page.text) == (200, True)


def test_options_of_a_provider_can_be_declared(store):
    lines = ["[[oidc_provider]]", 'name = "id.example"', 'optional_claims = ["groups"]', "userinfo = true"]
    (store.operator.home / "provider.toml").write_text("\n".join(lines))
    store.operator.run("zapfs admin apply provider.toml")
    provider = store.operator.json("zapfs admin oidc-provider show id.example")
    assert (provider["optional_claims"], provider["userinfo"]) == (["groups"], True)
