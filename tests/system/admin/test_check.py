"""`zapfs admin check` and `zapfs admin loss` on a server with one disk."""

import json
import os

from tests.support.waiting import wait_until


def test_exit_codes_follow_the_verdict_and_a_failed_read_is_reported_until_it_is_acknowledged(own_server):
    server, body = own_server(), os.urandom(100_000)

    def check(*options):
        return server.launch_raw(["admin", "check", "--endpoint", server.console, *options]).returncode

    wait_until(lambda: check() == 0)
    server.admin("gc", "pause")
    assert check() == 1
    assert check("--silence", "gc_paused") == check("--silence", "objects_lost", "--reason", "noise") == 3
    assert check("--silence", "gc_paused", "--reason", "audit", "--for", "2d") == 0
    assert server.raw().call("PUT", "/photos").status == server.raw().call("PUT", "/photos/a%0Ab", body).status == 200
    server.stop()
    assert check() == 3
    for segment in server.data_dir.rglob("*.seg"):
        segment.write_bytes(segment.read_bytes().replace(body[500:520], bytes(20)))
    server.start()
    assert server.raw().call("GET", "/photos/a%0Ab").status == 503
    wait_until(lambda: check() == 2, interval_s=0.5)
    server.kill()
    server.start()
    wait_until(lambda: check() != 3)
    assert (check(), json.loads(server.admin("status", "--json"))["redundancy"]) == (2, "lost")
    assert server.admin("loss", "list").splitlines()[1].split()[:3] == ["photos", r"'a\nb'", "null"]
    server.admin("loss", "acknowledge", "photos", "--reason", "no backup")
    assert "audit" in server.admin("check")
    assert "no backup" in server.admin("loss", "list", "--acknowledged")
    assert check("--unsilence", "gc_paused") == 1
