"""What a release contains, and what its bills of materials say."""

import json
import re
from importlib.metadata import distribution, requires

from cryptography.hazmat.backends.openssl import backend
from packaging.requirements import Requirement

from deploy import advisories, dist, tls_libraries
from tests.support.server import ROOT


def test_every_image_that_the_dockerfile_describes_is_published():
    described = re.findall(r"--target (\S+), and use -t ([\w-]+)", (ROOT / "deploy/docker/Dockerfile").read_text())
    assert dict(described, zapfs="zapfs") == dist.IMAGES


def test_the_http_parser_has_a_version_that_gunicorn_accepts():
    (wanted,) = {Requirement(text).specifier for text in requires("gunicorn") if re.match("gunicorn.h1c", text)}
    assert dict(advisories.pins())["gunicorn-h1c"] in wanted


def test_the_openssl_within_cryptography_is_found():
    package = distribution("cryptography").locate_file("cryptography")
    assert tls_libraries.find(package) == {f"openssl=={backend.openssl_version_text().split()[1]}"}


def test_a_bill_lists_each_included_tls_library_and_none_that_is_only_mentioned(tmp_path):
    (tmp_path / "fork.so").write_bytes(b"\0BoringSSL\0OpenSSL 1.1.1  11 Sep 2018\0AWS-LC 5.1.0\0")
    (tmp_path / "libone.so.1").write_bytes(b"\0OpenSSL 3.5.8 25 Aug 2026\0")
    (tmp_path / "unnumbered.so").write_bytes(b"\0BoringSSL\0")
    (tmp_path / "user.so").write_bytes(b"\0needs OpenSSL 3.0.0 or later\0")
    dist.write_bill(tmp_path, "zapfs", "1", {"generic": tls_libraries.find(tmp_path)})
    components = json.loads((tmp_path / "zapfs-1.cdx.json").read_text())["components"]
    assert [each["purl"].removeprefix("pkg:generic/") for each in components] == [
        "aws-lc@5.1.0",
        "boringssl",
        "openssl@3.5.8",
    ]
