"""Certificates and keys as people save and paste them, at every place that reads them."""

import os
import re
import socket
import ssl
import stat
import subprocess
import sys
import textwrap
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
    pkcs7,
)
from hypothesis import given
from hypothesis import strategies as st

from app.adapters.certificate_trust import default_context
from app.adapters.client_tls import context_with, provider_context
from app.adapters.events.broker_tls import rewritten_files, tls_context
from app.adapters.events.brokers import EventSender
from app.adapters.kms.service_http import ServiceHttp
from app.adapters.metadata import mysql_connection
from app.cli import main
from app.cli.admin import remote_commands
from app.cli.backup import site
from app.cli.login import flows
from app.core import pem
from app.core.errors import Unavailable
from app.core.s3.event_targets import parse_broker_url
from app.runtime import pem_files
from app.runtime.http1.certificates import CertificateError, CertificateFiles, read_certificate
from app.services import remotes
from app.services.events import EventTarget
from app.sites.link import checked_address
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.support.server import ROOT
from tests.support.waiting import SECONDS_MAX

_PARAMETERS = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
_SERVERS, _MAIL = "06082b06010505070301", "06082b06010505070304"


def blocks_of(text):
    return re.findall(r"-----BEGIN.*?-----END[^\n]*\n", text, re.DOTALL)


def der_of(block):
    return b64decode("".join(block.splitlines()[1:-1]))


def trusted(block, uses):
    """As `openssl x509 -trustout` writes it. `uses`: the list of trusted (30) or rejected (a0) ones, in hexadecimal."""
    body = textwrap.fill(b64encode(der_of(block) + bytes.fromhex(f"300c{uses[:2]}0a{uses[2:]}")).decode(), 64)
    return f"-----BEGIN TRUSTED CERTIFICATE-----\n{body}\n-----END TRUSTED CERTIFICATE-----\n"


FORMS = {
    "byte order marks": lambda text: b"".join(block.encode("utf-8-sig") for block in blocks_of(text)),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-be"),
    "ASCII after UTF-16": lambda text: blocks_of(text)[0].encode("utf-16") + "".join(blocks_of(text)[1:]).encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode() + b"\x1a",
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "indented": lambda text: text.replace("\n-----BEGIN", "\n -----BEGIN").encode(),
    "non-breaking spaces": lambda text: textwrap.indent(text, "\u00a0\t").encode(),
    "no line ends after blocks": lambda text: "".join(map(str.rstrip, blocks_of(text))).encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
    "JSON string": lambda text: text.replace("\n", "\\n").encode(),
    "typographic dashes": lambda text: text.replace("-----", "\u2014\u2013").encode(),
    "comment in UTF-8": lambda text: f"# Müller GmbH\n{text}".encode(),
    "comment in Latin-1": lambda text: f"subject=O=Müller GmbH\n----- BEGIN OF LIST -----\n{text}".encode("latin-1"),
    "comment with markers": lambda text: f"# from -----BEGIN CERTIFICATE----- on\n{text}".encode(),
    "EC PARAMETERS": lambda text: (_PARAMETERS + text).encode(),
    "X9.42 DH PARAMETERS": lambda text: (
        text + blocks_of(text)[0].replace("CERTIFICATE", "X9.42 DH PARAMETERS")
    ).encode(),
    "old label": lambda text: text.replace(" CERTIFICATE", " X509 CERTIFICATE").encode(),
    "DER": lambda text: b"".join(map(der_of, blocks_of(text))),
}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def identity(root):
    """A certificate, its intermediate authority and its key."""
    middle = root.intermediate()
    certificate, key = middle.issue("localhost")
    return (certificate + middle.pem + key).decode()


@pytest.fixture
def write(tmp_path):
    def written(content, name="file.pem"):
        (tmp_path / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        (tmp_path / name).chmod(0o600)
        return tmp_path / name

    return written


@pytest.fixture(autouse=True)
def _no_system_authorities(monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


def shake_hands(client, path):
    """With a server that has this certificate file. Raises ssl.SSLError."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    served = read_certificate(CertificateFiles(path, path)).context
    ends = client.wrap_bio(down, up, server_hostname="localhost"), served.wrap_bio(up, down, server_side=True)
    for end in ends:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    ends[0].do_handshake()


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_blocks_and_the_whole_chain_is_served(form, identity, root, write):
    content = FORMS[form](identity)
    assert pem_files.parse_identity(content) == identity
    shake_hands(root.context(), write(content))


@pytest.mark.parametrize(
    ("second", "cause"),
    [
        (lambda block: f"DISABLED {block}".encode(), "has text before BEGIN in line"),
        (lambda block: block[:9].encode(), "has an incomplete BEGIN line"),
        (lambda block: block[:20].encode(), "has an incomplete BEGIN line"),
        (der_of, "mixes DER with other data"),
    ],
    ids=["prefix", "cut in BEGIN", "cut in the label", "DER"],
)
def test_doubtful_second_certificate_is_neither_trusted_nor_dropped(identity, second, cause):
    leaf, middle, _ = blocks_of(identity)
    with pytest.raises(ValueError, match=cause):
        pem.read_blocks(leaf.encode() + second(middle))


def broker(path):
    return parse_broker_url(f"rediss://localhost?list=l&ca={path}")


def trusting(**authorities):
    """Like the real clients, it demands no extensions. `ssl.create_default_context` does since Python 3.13."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(**authorities)
    return context


def from_path(path):
    with rewritten_files(broker(path)) as (ca, _):
        return trusting(cafile=ca)


def as_earlier_release(stored):
    return trusting(cadata=stored)


def from_remote_command(path):
    given = {"access_key": "key", "authorities": str(path), "secret_key_file": os.devnull}
    return as_earlier_release(remote_commands.remote_fields(given)["authorities"])


READERS = {
    "zapfs admin": default_context,
    "zapfs login": lambda path: flows._trust(str(path)),
    "identity_ca_file": provider_context,
    "metadata_url": lambda path: mysql_connection._context(str(path), "", ""),
    "NATS and Redis": lambda path: tls_context(broker(path)),
    "AMQP and Kafka": from_path,
    "folder CAs": lambda path: as_earlier_release(pem_files.read_authority_folder(path.parent)),
    "--authorities": from_remote_command,
    "--site-ca-file": lambda path: as_earlier_release(
        site._common_fields(Mock(site_ca_file=path, allow=()))["authorities"]
    ),
    "API of remotes": lambda path: as_earlier_release(remotes._rewritten_authorities(path.read_text("utf-16"))),
    "API of sites": lambda path: as_earlier_release(checked_address("https://h", path.read_text("utf-16")).authorities),
    "recovery file": lambda path: context_with(path.read_text("utf-16")),
}


@pytest.mark.parametrize("reader", READERS)
def test_every_reader_trusts_an_indented_authority_in_utf_16(reader, identity, root, write):
    write("Our authorities", "README")
    content = f"# Müller GmbH\n {trusted(root.pem.decode(), '30' + _SERVERS)}".encode("utf-16")
    shake_hands(READERS[reader](write(content, "ca.pem")), write(identity))


def test_key_service_and_backup_commands_read_their_ca_file_in_the_same_way(write, capsys, tmp_path):
    path = write("# Müller GmbH\n -----BEGIN CERTIFICATE-----\n".encode("utf-16"))
    cause, url = f"{path} lacks the END line of the block at line 2", f"https://127.0.0.1:{free_port()}/bucket"
    with pytest.raises(Unavailable, match=cause):
        ServiceHttp(url, str(path)).send("/", None, {})
    for words in ("backup", "verify"), ("database", "verify", "--from"):
        assert main([*words, url, "--ca-file", str(path), "--data-dir", str(tmp_path / "data")]) == 1
        assert cause in capsys.readouterr().err


@pytest.mark.system
@pytest.mark.parametrize("target", ["rediss://{}?list=l", "amqps://{}?exchange=e", "kafkas://{}/t?"])
def test_client_of_a_broker_presents_and_verifies_certificates_in_utf_16(target, identity, root, write):
    served = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=root.path)
    served.load_cert_chain(write(identity))
    served.verify_mode = ssl.CERT_REQUIRED
    served.verify_flags &= ~ssl.VERIFY_X509_STRICT
    ca, cert = write(root.pem.decode().encode("utf-16"), "ca"), write(identity.encode("utf-16"), "cert")

    def first_byte(listener):
        with listener, served.wrap_socket(listener.accept()[0], server_side=True) as connection:
            return connection.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        listener.settimeout(60)
        url = f"{target.format(f'localhost:{listener.getsockname()[1]}')}&ca={ca}&cert={cert}".replace("?&", "?")
        received = threads.submit(first_byte, listener)
        with pytest.raises(Unavailable):  # it is no real broker
            EventSender().send(
                EventTarget(url), b'{"Records": [{"s3": {"bucket": {"name": ""}, "object": {"key": ""}}}]}'
            )
        assert received.result()


def test_only_the_reader_and_generated_certificates_reach_openssl_directly():
    calls = re.compile(r"load_verify_locations|load_cert_chain|cafile=|cadata=|load_pem_|ssl_ca_certs")
    found = {str(path.relative_to(ROOT)) for path in ROOT.glob("app/**/*.py") if calls.search(path.read_text())}
    assert found == {
        *("app/runtime/pem_files.py", "app/runtime/memory_file.py", "app/runtime/http1/certificates.py"),
        *("app/adapters/node_tls.py", "app/adapters/certificate_trust.py", "app/adapters/metadata/mysql_connection.py"),
    }


@pytest.mark.parametrize("uses", ["a0" + _SERVERS, "30" + _MAIL], ids=["rejected", "only for mail"])
@pytest.mark.parametrize("reader", [default_context, provider_context])
def test_authority_that_is_marked_as_not_for_servers_is_not_trusted(reader, uses, identity, root, write):
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(reader(write(trusted(root.pem.decode(), uses), "ca.pem")), write(identity))


def test_block_that_is_commented_out_is_not_trusted(identity, root):
    other = blocks_of(identity)[1]
    for disabled in (
        textwrap.indent(other, "# "),
        f"#{other}",
        other.replace("-----", "#-----", 1).replace("\n-", "\n#-"),
        *(form for mark in (";", "; ", "//", "// ") for form in (mark + other, textwrap.indent(other, mark))),
    ):
        assert pem_files.parse_authorities(disabled + root.pem.decode()) == root.pem.decode()


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
def test_pkcs7_file_gives_its_certificates(identity, encoding):
    chain = blocks_of(identity)[:2]
    bundle = pkcs7.serialize_certificates(x509.load_pem_x509_certificates("".join(chain).encode()), encoding)
    assert sorted(blocks_of(pem_files.parse_authorities(bundle))) == sorted(chain)


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
def test_every_kind_of_key_is_read_and_an_encrypted_one_is_refused(encoding):
    older = rsa.generate_private_key(65537, 1024), ec.generate_private_key(ec.SECP256R1())
    keys = [(key, PrivateFormat.PKCS8) for key in (*older, ed25519.Ed25519PrivateKey.generate())]
    for key, form in (*keys, *((key, PrivateFormat.TraditionalOpenSSL) for key in older)):
        block = pem_files.private_key(pem.read_blocks(key.private_bytes(encoding, form, NoEncryption())))
        assert load_pem_private_key(pem.write_blocks([block]).encode(), None).public_key() == key.public_key()
        if encoding is Encoding.PEM or form is PrivateFormat.PKCS8:
            with pytest.raises(ValueError, match="has an encrypted key"):
                pem_files.private_key(pem.read_blocks(key.private_bytes(encoding, form, BestAvailableEncryption(b"x"))))


@pytest.mark.parametrize(
    ("damage", "cause", "offset"),
    [
        (lambda lines: lines[1:], "lacks a valid BEGIN line before line", 0),
        (lambda lines: lines[3:], "lacks a valid BEGIN line before line", None),
        (lambda lines: lines[1:-1], "lacks a valid BEGIN line before line", 0),
        (lambda lines: ["# ours" + lines[0], *lines[1:]], "lacks a valid BEGIN line before line", 1),
        (lambda lines: lines[:-1], "lacks the END line of the block at line", 0),
        (lambda lines: [f"> {line}" for line in lines], "has text before BEGIN in line", 0),
        (lambda lines: [lines[0], f"> {lines[1]}", *lines[2:]], "has a character that is not Base64 in line", 1),
        (lambda lines: [*lines[:2], lines[2][1:], *lines[3:]], "has a damaged or truncated block at line", 0),
        (lambda lines: [*lines[:2], *lines[3:]], "has a damaged or truncated certificate at line", 0),
    ],
)
def test_damaged_second_block_is_refused_with_its_line(identity, write, damage, cause, offset):
    first, second, key = (block.splitlines() for block in blocks_of(identity))
    path = write("\n".join([*first, *damage(second), *key]))
    line = len(first) + (len(damage(second)) if offset is None else 1 + offset)
    with pytest.raises(pem_files.PemError, match=f"{path} {cause} {line};"):
        pem_files.read_file(path, pem_files.parse_authorities)
    with pytest.raises(CertificateError, match=f"{path} {cause} {line};"):
        read_certificate(CertificateFiles(path, path))


@given(st.data())
def test_no_edit_loses_a_block_silently_or_raises_another_error(identity, data):
    start = data.draw(st.integers(0, len(identity)))
    inserted = data.draw(st.binary(max_size=3).filter(lambda part: not set(part) & set(b"#;/")))
    content = identity[:start].encode() + inserted + identity[start + data.draw(st.integers(0, 70)) :].encode()
    with suppress(ValueError):
        assert len(pem.read_blocks(content)) == 3


def test_long_run_of_line_ends_is_split_in_linear_time():
    """In quadratic time it would take an hour, and only a separate process could be interrupted."""
    script = r"from app.core import pem; pem.read_blocks('\r\r\n\r-----END CERTIFICATE-----' + '\r' * 2_000_000)"
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert "lacks a valid BEGIN line before line 3;" in done.stderr


@pytest.mark.parametrize("content", ["", "\n"])
def test_empty_file_of_the_option_authorities_is_refused(write, content):
    with pytest.raises(ValueError, match="has no certificate"):
        from_remote_command(write(content))


def test_empty_file_is_refused_where_it_would_replace_the_systems_authorities(write):
    assert pem_files.parse_further_authorities(b"\n") == ""
    with pytest.raises(pem_files.PemError, match="has no certificate"):
        default_context(write(""))


def test_stored_authorities_that_the_reader_would_refuse_stay_in_use(identity, root, write):
    shake_hands(context_with(f"{root.pem.decode()}-----END CERTIFICATE-----\n"), write(identity))


def test_key_for_a_library_is_private_and_only_in_memory(identity, write):
    with rewritten_files(parse_broker_url(f"kafkas://h/t?cert={write(identity.encode('utf-16'))}")) as (_, path):
        assert Path(path).read_text() == identity
        assert os.readlink(path).startswith("/memfd:")
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
    assert not os.path.exists(path)


def test_kafka_still_accepts_a_directory_of_authorities(tmp_path):
    with rewritten_files(parse_broker_url(f"kafkas://h/t?ca={tmp_path}")) as (ca, _):
        assert ca == str(tmp_path)


def test_key_in_der_that_other_users_can_read_is_refused(identity, write):
    path = write(FORMS["DER"](identity))
    path.chmod(0o644)
    with pytest.raises(CertificateError, match="can be read by other users"):
        read_certificate(CertificateFiles(path, path))
