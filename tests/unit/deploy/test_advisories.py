"""The scheduled check of advisories, against an index on loopback."""

import json
import threading
from datetime import date
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from deploy import advisories, dist
from deploy.advisories import Package

TODAY = date(2027, 1, 1)


class Index(BaseHTTPRequestHandler):
    def do_GET(self):
        _, name, version, _ = self.path.split("/")
        self.server.asked.append(Package(name, version))
        answer = self.server.answers.get(Package(name, version), {"vulnerabilities": []})
        self.send_response(404 if answer is None else 200)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def index():
    advisories.advisories.cache_clear()
    with HTTPServer(("127.0.0.1", 0), Index) as server:
        server.answers, server.asked, server.url = {}, [], f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def advisory(name, withdrawn=None):
    return {"id": name, "fixed_in": ["99"], "withdrawn": withdrawn}


def test_the_pins_of_the_server_and_of_its_extras_are_checked(index):
    assert list(advisories.findings([], index.url, TODAY)) == []
    assert {"flask", "pydantic-core", "gunicorn-h1c", "confluent-kafka"} <= {package.name for package in index.asked}


def test_an_advisory_fails_the_check_unless_it_was_withdrawn(index, capsys):
    pin = advisories.pins()[0]
    index.answers[pin] = {"vulnerabilities": [advisory("A-1"), advisory("A-2", "2026-01-01T00:00:00Z")]}
    assert advisories.main(["--index", index.url]) == 1
    printed = capsys.readouterr().out
    assert f"pins: {pin.name} {pin.version} has the advisory A-1. Fixed in: 99\n" in printed
    assert "A-2" not in printed


@pytest.mark.parametrize("answer", [None, {"info": {}}], ids=["not found", "a mirror without advisories"])
def test_a_failed_lookup_is_a_finding(index, answer):
    index.answers[advisories.pins()[0]] = answer
    (finding,) = advisories.findings([], index.url, TODAY)
    assert "could not be checked" in finding


def test_a_release_is_reported_although_the_checkout_has_the_fix(index, tmp_path):
    dist.write_bill(tmp_path, "old", "1", {"pypi": ["Flask==1.0", "zapfs==1"], "generic": ["boringssl=="]})
    index.answers = {Package("flask", "1.0"): {"vulnerabilities": [advisory("A-1")]}, Package("zapfs", "1"): None}
    found = advisories.findings([tmp_path / "old-1.cdx.json"], index.url, TODAY)
    assert list(found) == ["old-1.cdx.json: flask 1.0 has the advisory A-1. Fixed in: 99"]


@pytest.mark.system
@pytest.mark.parametrize(("included", "count"), [("3.11.2-6+deb12u9", 1), ("3.11.2-6+deb12u10", 0), ("3.11.3-1", 0)])
def test_an_update_of_the_included_python_is_a_finding(index, tmp_path, monkeypatch, included, count):
    class Archive:
        def __init__(self, *_):
            self.version = {"python3.11": "3.11.2-6+deb12u10"}.get

    monkeypatch.setattr(advisories, "DebianArchive", Archive)
    dist.write_bill(tmp_path, "old", "1", {"deb/debian": [f"python3.11=={included}"]})
    assert len(list(advisories.findings([tmp_path / "old-1.cdx.json"], index.url, TODAY))) == count


def test_the_end_of_pythons_fixes_is_reported_half_a_year_before(index):
    assert list(advisories.findings([], index.url, date(2028, 1, 1))) == []
    (finding,) = advisories.findings([], index.url, date(2028, 1, 2))
    assert "no fixes after 2028-06-30" in finding
