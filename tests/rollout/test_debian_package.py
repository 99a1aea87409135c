"""The files of the Debian packages, without a host: lintian, arm64 under emulation, and the AppArmor rules."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from deploy.debian_archive import DEBIAN_12, DEBIAN_13, UNSTABLE, DebianArchive
from tests.rollout import packages
from tests.rollout.hosts import call
from tests.support.payloads import MIB, noise
from tests.support.server import Server, clean_environment

pytestmark = pytest.mark.timeout(1800)
# As in /usr/lib/binfmt.d/qemu-aarch64.conf: the ELF header of an arm64 program.
ARM64 = (
    r":arm64:M::\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00"
    r":\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff:{}:F"
)
# Since Linux 6.7, a user namespace has its own table of interpreters.
EMULATED = 'mount -t binfmt_misc none /proc/sys/fs/binfmt_misc && printf %s "$0" >/proc/sys/fs/binfmt_misc/register'


def test_lintian_reports_no_error_without_a_reason():
    call("lintian", "--allow-root", "--fail-on=error", *packages.built().glob("*.deb"))


def test_arm64_package_serves_aws_cli_under_emulation(tmp_path):
    package = packages.main_package("arm64")
    root = tmp_path / "root"
    needed = [each.split()[0] for each in call("dpkg-deb", "--field", package, "Depends").split(", ")]
    libraries = [name for name in needed if name.startswith(("lib", "zlib"))]
    DebianArchive(tmp_path / "apt", DEBIAN_12, "arm64").unpack(libraries, root, with_dependencies=True)
    call("dpkg-deb", "--extract", package, root)
    DebianArchive(tmp_path / "apt-13", DEBIAN_13).unpack(["qemu-user"], tmp_path)  # Debian 12's lacks a prctl call
    interpreter = ARM64.format(tmp_path / "usr/bin/qemu-aarch64")
    emulated = ("unshare", "--map-root-user", "--mount", "sh", "-c", f'{EMULATED} && exec "$@"', interpreter)
    python = (*emulated, "env", f"QEMU_LD_PREFIX={root}", "PYTHONPATH=", str(root / "usr/lib/zapfs/bin/python3"))
    assert (
        call(*python, "-c", "import platform, gunicorn_h1c, confluent_kafka; print(platform.machine())") == "aarch64\n"
    )

    sent = tmp_path / "sent"
    sent.write_bytes(noise(10 * MIB))
    devices = ",".join(str(tmp_path / f"disk-{number}") for number in range(4))
    server = Server(tmp_path / "data", dev=True, zapfs=(*python, "-m", "zapfs"), arguments=["--devices", devices])
    with server.start(seconds=900):
        aws = (Path(sys.executable).with_name("aws"), f"--endpoint-url={server.endpoint}", "--region=us-east-1", "s3")
        environment = clean_environment(
            AWS_ACCESS_KEY_ID=server.credentials.access_key, AWS_SECRET_ACCESS_KEY=server.credentials.secret_key
        )
        for words in (("mb", "s3://first"), ("cp", sent, "s3://first/"), ("cp", "s3://first/sent", tmp_path / "got")):
            subprocess.run([*aws, *words], env=environment, check=True)
    assert (tmp_path / "got").read_bytes() == sent.read_bytes()


def test_apparmor_rules_compile_into_the_profile_of_debian_unstable(tmp_path):
    root = tmp_path / "root"
    archive = DebianArchive(tmp_path / "apt", UNSTABLE)
    archive.unpack(["apparmor"], root, with_dependencies=True)
    archive.unpack(["mariadb-server"], root)
    profiles = root / "etc/apparmor.d"
    libraries = next(root.glob("usr/lib/*-linux-gnu"))
    parser = (next(libraries.glob("ld-linux*")), "--library-path", libraries, root / "usr/sbin/apparmor_parser")
    options = ("--skip-kernel-load", "--skip-cache", "--config-file=/dev/null", f"--base={profiles}")
    rule = "owner /var/lib/zapfs/{,node/}database{,.trial}/{,**} rwk,"
    assert rule not in call(*parser, *options, "--preprocess", profiles / "mariadbd")

    call("dpkg-deb", "--extract", packages.main_package(), tmp_path / "zapfs")
    shutil.copytree(tmp_path / "zapfs/etc/apparmor.d", profiles, dirs_exist_ok=True)
    assert call(*parser, *options, "--preprocess", profiles / "mariadbd").count(rule) == 2  # also for state transfers
    call(*parser, *options, profiles / "mariadbd")
    assert "\nprofile mariadbd /usr/sbin/mariadbd " in (profiles / "mariadbd").read_text()  # as the generator expects
