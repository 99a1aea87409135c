"""A real Active Directory domain controller on loopback: Debian's Samba, with only its LDAP service.

`deploy/needs.py providers` extracts the server. It needs root, because its ports are fixed.
"""

import os
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import ldap3

from deploy.needs import cache_directory
from tests.support.certificates import Authority
from tests.support.waiting import wait_until

BASE = "DC=example,DC=com"
USERS = f"CN=Users,{BASE}"
PASSWORD = "One-password-4-all"
COMPATIBLE_ACCESS = f"CN=Pre-Windows 2000 Compatible Access,CN=Builtin,{BASE}"
AUTHENTICATED_USERS = f"CN=S-1-5-11,CN=ForeignSecurityPrincipals,{BASE}"
_DIRECTORIES = ("pid directory", "ncalrpc dir", "winbindd socket directory", "ntp signd socket directory")


def dn_of(name):
    return f"CN={name},{USERS}"


class Samba:
    """A context. The account `zapfs` is an ordinary user, and every password is PASSWORD."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.authority = Authority(directory)
        self.address = f"127.89.{os.getpid() >> 8 & 255}.{os.getpid() % 254 + 1}"
        self.url = f"ldaps://{self.address}"

    def _provision(self):
        certificate, key = self.authority.write(self.directory, "server", self.address)
        options = {
            "interfaces": f"{self.address}/8",
            "bind interfaces only": "yes",
            "tls certfile": certificate,
            "tls keyfile": key,
            "tls cafile": self.authority.path,
            "log file": self.directory / "log",
            "vfs objects": "dfs_samba4 acl_xattr xattr_tdb",  # the directory may lack extended attributes
            **{name: self.directory / name.split()[0] for name in _DIRECTORIES},
        }
        (self.directory / "empty.conf").touch()
        command = ["samba-tool", "domain", "provision", "--realm=EXAMPLE.COM", "--domain=EXAMPLE", "--host-name=dc"]
        command += ["--dns-backend=NONE", f"--host-ip={self.address}", f"--adminpass={PASSWORD}"]
        command += [f"--targetdir={self.directory}", f"--configfile={self.directory}/empty.conf"]
        command += [f"--option={name}={value}" for name, value in options.items()]
        done = subprocess.run(command, env={"PATH": os.defpath}, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    def __enter__(self):
        tree = cache_directory() / "samba"
        assert tree.exists(), "Samba is missing; run `make providers`"
        self._provision()
        (modules,) = tree.glob("usr/lib/*-linux-gnu*/samba")
        installed = Path("/", modules.relative_to(tree))
        # Samba looks for its modules in a fixed directory, which only this process sees with the extracted ones.
        mounted = 'mount -t overlay overlay -o "lowerdir=$1:$2" "$2" && shift 2 && exec "$@"'
        command = ["unshare", "--mount", "sh", "-c", mounted, "sh", modules, installed, tree / "usr/sbin/samba"]
        command += ["--foreground", "--no-process-group", "--debug-stdout", "--model=single"]
        command += [f"--configfile={self.directory}/etc/smb.conf", "--option=server services=ldap"]
        log = self.directory / "output"
        with log.open("wb") as output:
            self._process = subprocess.Popen(command, stdout=output, stderr=output, process_group=0)
        try:
            wait_until(lambda: self._is_listening() or self._process.poll() is not None, 120, describe=log.read_text)
            assert self._process.poll() is None, log.read_text()
            self.add_person("zapfs")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def _is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex((self.address, 636)) == 0

    @contextmanager
    def managing(self):
        server = ldap3.Server(self.address, 636, use_ssl=True, get_info=ldap3.NONE)
        with ldap3.Connection(server, dn_of("Administrator"), PASSWORD, raise_exceptions=True) as connection:
            yield connection

    def add_person(self, name, *groups):
        attributes = {"sAMAccountName": name, "userPrincipalName": f"{name}@example.com", "userAccountControl": 512}
        with self.managing() as manager:
            manager.add(dn_of(name), "user", attributes | {"unicodePwd": f'"{PASSWORD}"'.encode("utf-16-le")})
        for group in groups:
            self.change(dn_of(group), "member", dn_of(name), ldap3.MODIFY_ADD)

    def add_group(self, name, *groups):
        with self.managing() as manager:
            manager.add(dn_of(name), "group", {"sAMAccountName": name})
        for group in groups:
            self.change(dn_of(group), "member", dn_of(name), ldap3.MODIFY_ADD)

    def change(self, dn, attribute, value, operation=ldap3.MODIFY_REPLACE):
        with self.managing() as manager:
            manager.modify(dn, {attribute: [(operation, [value])]})

    def set_primary_group(self, name, group):
        """The person must be a member, and then no longer has a `member` value in the group."""
        with self.managing() as manager:
            manager.search(dn_of(group), "(objectClass=*)", ldap3.BASE, attributes=["objectSid"])
            sid = manager.response[0]["raw_attributes"]["objectSid"][0]
        self.change(dn_of(name), "primaryGroupID", int.from_bytes(sid[-4:], "little"))
