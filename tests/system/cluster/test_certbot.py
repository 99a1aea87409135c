"""The manual's certbot commands, with the real certbot and Pebble, an authority for tests, on loopback."""

import json
import os
import shlex
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from app.core.cluster.machines import S3_PORT
from tests.support.certbot import certbot_command
from tests.support.certificates import Authority
from tests.support.cluster.node_machines import SECONDS_MAX, ZAPFS, node_machines
from tests.support.ports import free_port
from tests.support.server import clean_environment
from tests.support.waiting import wait_until


@pytest.fixture
def certbot(tmp_path):
    """Runs a certbot command with its files in tmp_path/certbot, and `zapfs` for hooks in tmp_path/bin."""
    authority, port = Authority(tmp_path), free_port()
    certificate, key = authority.write(tmp_path, "pebble", "127.0.0.1")
    settings = {"listenAddress": f"127.0.0.1:{port}", "certificate": str(certificate), "privateKey": str(key)}
    (tmp_path / "pebble.json").write_text(json.dumps({"pebble": settings}))
    lenient = {"PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}  # no lookups
    options = [f"--{kind}-dir={tmp_path}/certbot" for kind in ("config", "work", "logs")]
    options += [
        f"--server=https://127.0.0.1:{port}/dir",
        "--http-01-address=127.0.0.1",
        f"--http-01-port={free_port()}",
    ]
    options += ["--non-interactive", "--agree-tos", "--register-unsafely-without-email", "--no-random-sleep-on-renew"]
    variables = clean_environment(REQUESTS_CA_BUNDLE=str(authority.path), PATH=f"{tmp_path}/bin:{os.environ['PATH']}")

    def run(*words):
        done = subprocess.run([*words, *options], env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    with subprocess.Popen(["pebble", "-config", tmp_path / "pebble.json"], env=os.environ | lenient) as pebble:
        try:
            wait_until(lambda: served(("127.0.0.1", port)))
            run("certbot", "certonly", "--standalone", "-d", "s3.example.com")  # valid, and without a hook
            yield run
        finally:
            pebble.kill()


def served(address):
    with suppress(OSError):  # it is not listening yet
        return ssl.get_server_certificate(address)


def write_script(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@pytest.mark.cluster
def test_renewal_reaches_a_node_and_changes_nothing_else(certbot, tmp_path):
    live = tmp_path / "certbot/live/s3.example.com"
    with node_machines(tmp_path) as create:
        a = create("a", 11)
        write_script(tmp_path / "bin/zapfs", f'exec {ZAPFS} "$@" --data-dir {shlex.quote(str(a.directory.root))}')
        a.enrol("node", "init")
        a.wait_ready()
        files = f"tls_certificates={live}/fullchain.pem", f"tls_keys={live}/privkey.pem"
        a.output("node", "configure", *(f"--set={one}" for one in (*files, "region=eu-2")), "--allow-downtime")
        before, seen = a.directory.read_record().shared, set()
        for command in certbot_command("nodes.md"), ["certbot", "renew", "--force-renewal"]:
            printed = certbot(*command)
            assert "of the shared settings is in force" in printed, printed
            seen.add(issued := (live / "cert.pem").read_text())
            wait_until(lambda issued=issued: served((a.address, S3_PORT)) == issued, SECONDS_MAX)
        after = a.directory.read_record().shared
        assert (len(seen), after.base, after.current.values) == (2, before.base, before.current.values)


def test_hook_of_a_server_is_saved_although_the_certificate_is_valid(certbot, tmp_path):
    hook, runs = tmp_path / "renewed", Path(tmp_path, "runs")
    write_script(hook, f"echo run >> {runs}")
    certbot(*(word.replace("/etc/zapfs/tls/renewed", str(hook)) for word in certbot_command("tls.md")))
    certbot("certbot", "renew", "--force-renewal")
    assert runs.read_text() == "run\nrun\n"
