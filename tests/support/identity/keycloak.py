"""A real Keycloak on loopback, with a private CA and the realm of docs/reference/external-identity.md.

ZapFS contacts an issuer on loopback only with --dev.
"""

import html
import json
import os
import re
import signal
import subprocess
import urllib.request
from pathlib import Path
from urllib.parse import urlencode, urljoin

from tests.support.certificates import Authority
from tests.support.fetched import fetched_once
from tests.support.identity.slapd import password_of
from tests.support.ports import free_port
from tests.support.waiting import wait_until

VERSION = "26.4.7"
CLIENT_SECRET = "secret-of-the-console"
PEOPLE = {"ann": ["design", "sales"], "ben": ["sales"], "carl": ["design", "contractors"], "eve": []}
_DATABASE = "--db=dev-mem"


def _installed() -> Path:
    with fetched_once(f"keycloak-{VERSION}") as (place, complete):
        program = place / f"keycloak-{VERSION}/bin/kc.sh"
        if not complete:
            artifact = f"org.keycloak:keycloak-quarkus-dist:{VERSION}:tar.gz"
            copy = ["mvn", "-q", "-B", "dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={place}"]
            subprocess.run([*copy, f"-Dmaven.repo.local={place}/maven"], cwd=place, check=True)
            subprocess.run(["tar", "xzf", f"keycloak-quarkus-dist-{VERSION}.tar.gz"], cwd=place, check=True)
            subprocess.run([program, "build", _DATABASE], check=True)
    return program


def _realm():
    config = {"claim.name": "groups", "full.path": "false", "id.token.claim": "true"}
    mapper = {"name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper"}
    mappers = {"protocolMappers": [mapper | {"config": config}]}
    device = {"oauth2.device.authorization.grant.enabled": "true", "pkce.code.challenge.method": "S256"}
    return {
        "realm": "company",
        "enabled": True,
        "revokeRefreshToken": True,
        "oauth2DevicePollingInterval": 1,
        "groups": [{"name": name} for name in sorted({name for names in PEOPLE.values() for name in names})],
        "clients": [
            {"clientId": "zapfs", "secret": CLIENT_SECRET, "redirectUris": ["*"], **mappers},
            {"clientId": "zapfs-cli", "publicClient": True, "attributes": device, **mappers},
        ],
        "users": [
            {
                **dict.fromkeys(("username", "firstName", "lastName"), name),
                "email": f"{name}@example.com",
                "enabled": True,
                "groups": groups,
                "credentials": [{"type": "password", "value": password_of(name)}],
            }
            for name, groups in PEOPLE.items()
        ],
    }


class Keycloak:
    """A context. `name`: of the provider in ZapFS. `url`: of the issuer. Passwords are `password_of(name)`."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.authority, self.port = directory, Authority(directory), free_port()
        self.origin = f"https://127.0.0.1:{self.port}"
        self.url = f"{self.origin}/realms/company"
        self.name = self.url.removeprefix("https://")

    def __enter__(self):
        certificate, key = self.authority.write(self.directory, "server", "127.0.0.1")
        options = [f"--hostname={self.origin}", "--http-host=127.0.0.1", f"--https-port={self.port}", "--cache=local"]
        options += [f"--https-certificate-file={certificate}", f"--https-certificate-key-file={key}"]
        admin = dict.fromkeys(("KC_BOOTSTRAP_ADMIN_USERNAME", "KC_BOOTSTRAP_ADMIN_PASSWORD"), "admin")
        environment, log = os.environ | admin | {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}, self.directory / "log"
        with log.open("wb") as output:
            command = [_installed(), "start", "--optimized", *options]
            self._process = subprocess.Popen(command, env=environment, stdout=output, stderr=output, process_group=0)
        try:
            wait_until(lambda: "Listening on" in log.read_text() or self._process.poll() is not None, 400)
            assert self._process.poll() is None, log.read_text()
            self.admin("POST", "", _realm())
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    @property
    def environment(self):
        """The settings of a server whose console uses this issuer."""
        return {
            "ZAPFS_OIDC_ISSUER": self.url,
            "ZAPFS_OIDC_CLIENT_ID": "zapfs",
            "ZAPFS_OIDC_CLIENT_SECRET": CLIENT_SECRET,
            "ZAPFS_IDENTITY_CA_FILE": str(self.authority.path),
        }

    def _browser(self):
        context = self.authority.context()
        context.verify_flags = 0  # the test CA has no key usage
        handlers = urllib.request.HTTPSHandler(context=context), urllib.request.HTTPCookieProcessor()
        return urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers)

    def admin(self, method, path, content=None):
        """Call the admin API below /admin/realms."""
        browser = self._browser()
        form = urlencode({"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": "admin"})
        with browser.open(f"{self.origin}/realms/master/protocol/openid-connect/token", form.encode()) as response:
            headers = {"Authorization": f"Bearer {json.load(response)['access_token']}"}
        body, headers["Content-Type"] = content and json.dumps(content).encode(), "application/json"
        with browser.open(
            urllib.request.Request(f"{self.origin}/admin/realms{path}", body, headers, method=method)
        ) as response:
            return json.loads(response.read() or b"null")

    def confirm_device(self, address, name):
        """Sign in on the page that `zapfs login` names, and grant the access."""
        browser = self._browser()
        with browser.open(address) as response:
            page = response.read().decode()
        for fields in ({"username": name, "password": password_of(name)}, {"accept": "Yes"}):
            action = urljoin(address, html.unescape(re.search(r'<form[^>]* action="([^"]+)"', page)[1]))
            hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page))
            with browser.open(action, urlencode(hidden | fields).encode()) as response:
                page = response.read().decode()
        assert "Device Login Successful" in page, page
