"""A real OpenLDAP server on loopback, with a private CA. `deploy/needs.py test-system` extracts it from Debian."""

import os
import shutil
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import ldap3

from deploy.needs import PATH
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.waiting import wait_until

BASE = "dc=example,dc=com"
PEOPLE, GROUPS, SERVICE, MANAGER = (f"{rdn},{BASE}" for rdn in ("ou=people", "ou=groups", "cn=zapfs", "cn=manager"))
SERVICE_PASSWORD = "password of the service"


def person_dn(name):
    return f"uid={name},{PEOPLE}"


def group_dn(name):
    return f"cn={name},{GROUPS}"


def password_of(name):
    return f"password of {name}"


class Slapd:
    """A context. A search returns at most `size_limit` entries."""

    def __init__(self, directory: Path, size_limit: int = 500) -> None:
        (directory / "data").mkdir(parents=True)
        self.directory, self.authority = directory, Authority(directory)
        self.port, self.tls_port = free_port(), free_port()
        self._program = shutil.which("slapd", path=PATH)
        assert self._program, "slapd is missing; run `make needs`"
        self._process = None
        root = Path(self._program).resolve().parents[2]
        self._libraries = os.pathsep.join(map(str, root.glob("usr/lib/*-linux-gnu*")))
        certificate, key = self.authority.write(directory, "server", "127.0.0.1")
        lines = [
            *(f'include "{root}/etc/ldap/schema/{name}.schema"' for name in ("core", "cosine", "inetorgperson", "nis")),
            f'modulepath "{root}/usr/lib/ldap"\nmoduleload back_mdb.so\nmoduleload ppolicy.so\nsizelimit {size_limit}',
            f'TLSCertificateFile "{certificate}"\nTLSCertificateKeyFile "{key}"',
            f'database mdb\nsuffix "{BASE}"\nrootdn "{MANAGER}"\nrootpw manager\ndirectory "{directory}/data"',
            "dbnosync\nmaxsize 1073741824\nindex objectClass,uid,member,entryUUID eq\noverlay ppolicy",
            f'access to attrs=userPassword by * auth\naccess to * by dn="{SERVICE}" read',
        ]
        (directory / "slapd.conf").write_text("\n".join(lines) + "\n")

    def __enter__(self):
        self.start()
        with self.managing() as manager:
            manager.add(BASE, ["dcObject", "organization"], {"o": "Example"})
            manager.add(PEOPLE, "organizationalUnit")
            manager.add(GROUPS, "organizationalUnit")
            manager.add(SERVICE, "person", {"sn": "service", "userPassword": SERVICE_PASSWORD})
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        urls, log = f"ldap://127.0.0.1:{self.port} {self.url}", self.directory / "slapd.log"
        with log.open("ab") as output:
            command = [self._program, "-d", "none", "-f", str(self.directory / "slapd.conf"), "-h", urls]
            self._process = subprocess.Popen(
                command, env={"LD_LIBRARY_PATH": self._libraries}, stdout=output, stderr=output
            )
        wait_until(self._is_listening, describe=log.read_text)

    def stop(self):
        self._process.terminate()
        self._process.wait(30)

    def _is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.tls_port)) == 0

    @property
    def url(self):
        return f"ldaps://127.0.0.1:{self.tls_port}"

    @property
    def environment(self):
        """The settings of a server or gateway that uses this directory, and checks its users every second."""
        return {
            "ZAPFS_LDAP_URL": self.url,
            "ZAPFS_LDAP_BIND_DN": SERVICE,
            "ZAPFS_LDAP_BIND_PASSWORD": SERVICE_PASSWORD,
            "ZAPFS_LDAP_USER_BASE": PEOPLE,
            "ZAPFS_LDAP_GROUP_BASE": GROUPS,
            "ZAPFS_LDAP_CHECK_INTERVAL_S": "1",
            "ZAPFS_IDENTITY_CA_FILE": str(self.authority.path),
        }

    @contextmanager
    def managing(self):
        server = ldap3.Server("127.0.0.1", self.port, get_info=ldap3.NONE)
        with ldap3.Connection(server, MANAGER, "manager", raise_exceptions=True) as connection:
            yield connection

    def add_person(self, name, *groups, **attributes):
        """The password is `password_of(name)`."""
        with self.managing() as manager:
            own = {"cn": name, "sn": name, "userPassword": password_of(name)}
            manager.add(person_dn(name), "inetOrgPerson", own | attributes)
        for group in groups:
            self.join(name, group)

    def remove_person(self, name):
        with self.managing() as manager:
            manager.delete(person_dn(name))

    def join(self, name, group):
        with self.managing() as manager:
            if not manager.search(GROUPS, f"(cn={group})"):
                manager.add(group_dn(group), "groupOfNames", {"member": MANAGER})  # a group cannot be empty
            manager.modify(group_dn(group), {"member": [(ldap3.MODIFY_ADD, [person_dn(name)])]})

    def leave(self, name, group):
        with self.managing() as manager:
            manager.modify(group_dn(group), {"member": [(ldap3.MODIFY_DELETE, [person_dn(name)])]})
