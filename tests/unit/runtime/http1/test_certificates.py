"""The server's certificates: which one a name gets, what is refused and why, and renewal while the server runs."""

import os
import time
from unittest import mock

import pytest

from app.runtime.http1.certificates import CertificateError, CertificateFiles, ServerCertificates, read_certificate
from tests.support.certificates import Authority


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


def served(authority, directory, *names):
    """Certificates in this order; `names` are lists of the names of each."""
    files = [CertificateFiles(*authority.write(directory, str(n), *one)) for n, one in enumerate(names)]
    return ServerCertificates(files)


class TestNames:
    @pytest.mark.parametrize(
        ("name", "number"),
        [
            ("s3.example.com", 1),
            ("S3.Example.COM", 1),
            ("s3.example.com.", 1),
            ("photos.s3.example.com", 2),
            ("a.b.s3.example.com", 0),
            ("other.example.com", 3),
            ("example.com", 0),
            ("", 0),
            (None, 0),
            ("192.0.2.7", 1),
        ],
    )
    def test_a_client_gets_the_certificate_of_the_name_it_asks_for(self, authority, tmp_path, name, number):
        found = served(
            authority,
            tmp_path,
            ["first.test"],
            ["s3.example.com", "192.0.2.7"],
            ["*.s3.example.com"],
            ["*.example.com"],
        )
        assert found.find(name) is found.certificates[number]

    def test_exact_name_takes_precedence_over_earlier_wildcard(self, authority, tmp_path):
        found = served(authority, tmp_path, ["*.example.com"], ["s3.example.com"])
        assert found.find("s3.example.com") is found.certificates[1]


class TestRefusals:
    @pytest.fixture
    def files(self, authority, tmp_path):
        return CertificateFiles(*authority.write(tmp_path, "server", "localhost"))

    def refusal(self, files):
        with pytest.raises(CertificateError) as refused:
            read_certificate(files)
        return str(refused.value).replace(str(files.certificate.parent) + "/", "")

    def test_missing_files_are_rejected(self, files):
        files.key.unlink()
        assert self.refusal(files) == "server.key cannot be read: No such file or directory"
        files.certificate.unlink()
        assert self.refusal(files) == "server.crt cannot be read: No such file or directory"

    def test_a_file_that_the_server_may_not_read(self, files):
        with mock.patch("builtins.open", side_effect=PermissionError):  # root may read every file
            refusal = self.refusal(files)
        assert refusal.startswith("server.crt cannot be read by the server's user: change its group")

    def test_a_key_that_other_users_can_read(self, files):
        files.key.chmod(0o644)
        assert self.refusal(files) == "server.key has a private key and can be read by other users: chmod o= server.key"
        files.key.chmod(0o640)
        assert read_certificate(files).names == ("localhost",)

    def test_the_key_of_another_certificate(self, files, authority):
        files.key.write_bytes(authority.issue("localhost")[1])
        assert self.refusal(files) == "server.key is not the key of server.crt"

    def test_an_encrypted_key(self, files, authority):
        certificate, key = authority.issue("localhost", password=b"secret")
        files.certificate.write_bytes(certificate)
        files.key.write_bytes(key)
        assert self.refusal(files).startswith("server.key has an encrypted key")

    def test_a_chain_that_begins_with_its_end(self, files, authority):
        files.certificate.write_bytes(authority.pem + files.certificate.read_bytes())
        assert self.refusal(files).startswith("server.crt must begin with the server certificate")

    @pytest.mark.parametrize(
        ("content", "reason"),
        [
            (b"", "server.crt has no certificate in PEM or DER format"),
            (b"\x30\x82\x01\x8c", "server.crt has no certificate in PEM or DER format"),
            (
                b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
                "server.crt has a damaged or truncated certificate",
            ),
            (
                b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----",
                "server.crt contains a private key but no certificate",
            ),
            (b"\n-----BEGIN CERTIFICATE-----", "server.crt lacks the END line of the block at line 2"),
            (b"\x30\x82\x09\x00\x02\x01\x03\x30", "server.crt is a PKCS #12 file; to convert it, run: openssl pkcs12"),
            (b"x" * 300_000, "server.crt is larger than"),
        ],
    )
    def test_invalid_certificate_file_is_rejected(self, files, content, reason):
        files.certificate.write_bytes(content)
        assert self.refusal(files).startswith(reason)

    def test_a_certificate_without_its_key(self, files):
        files = CertificateFiles(files.certificate, files.certificate)
        files.certificate.chmod(0o644)
        assert "tls_keys lists no key file for it" in self.refusal(files)


@pytest.mark.parametrize("line_end", [b"\n", b"\r\n"])
def test_one_file_may_hold_certificate_chain_and_key(authority, tmp_path, line_end):
    certificate, key = authority.issue("localhost")
    path = tmp_path / "all.pem"
    path.write_bytes(b"".join([certificate, authority.pem, key]).replace(b"\n", line_end))
    path.chmod(0o640)
    assert read_certificate(CertificateFiles(path, path)).names == ("localhost",)


@pytest.mark.parametrize(
    ("days", "names", "warning"),
    [
        ((-1, 15), ["localhost"], ""),
        ((-77, 13), ["localhost"], "expires on"),
        ((-5.5, 0.5), ["localhost"], "expires on"),
        ((-9, -1), ["localhost"], "expired on"),
        ((1, 30), ["localhost"], "is not valid before"),
        ((-1, 30), [], "has no subjectAltName"),
        ((-1, 30), ["127.0.0.1"], ""),
    ],
)
def test_certificate_that_clients_would_reject_causes_warning(authority, tmp_path, days, names, warning):
    files = CertificateFiles(*authority.write(tmp_path, "server", *names, days=days))
    texts = list(ServerCertificates([files]).warnings(time.time()))
    assert len(texts) == bool(warning)
    assert warning in "".join(texts)


class TestRenewal:
    def test_both_files_are_reloaded_when_they_match(self, authority, tmp_path):
        found = served(authority, tmp_path, ["localhost"])
        before = found.certificates[0]
        assert list(found.refresh()) == []
        certificate, key = authority.issue("localhost")

        before.files.certificate.write_bytes(certificate)
        (change,) = found.refresh()
        assert change.error == f"{before.files.key} is not the key of {before.files.certificate}"
        assert list(found.refresh()) == []
        assert found.certificates[0] is before

        before.files.key.write_bytes(key)
        (change,) = found.refresh()
        assert change.error == ""
        assert found.certificates[0].leaf.encode() == certificate
        assert list(found.refresh()) == []

    def test_files_that_vanish_are_still_in_use(self, authority, tmp_path):
        found = served(authority, tmp_path, ["localhost"])
        before = found.certificates[0]
        os.rename(before.files.key, tmp_path / "away")
        (change,) = found.refresh()
        assert "cannot be read" in change.error
        assert found.certificates == [before]
        os.rename(tmp_path / "away", before.files.key)
        assert list(found.refresh()) == []
        assert found.certificates[0].leaf == before.leaf
