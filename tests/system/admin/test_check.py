"""`zapfs admin check`, `zapfs admin loss` and the console's list of losses, on a server with one disk."""

import json
import os

from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.waiting import wait_until


def acknowledge_one_loss_in_the_console(server):
    admin = Person(server)
    viewer = Person(server, user_with_policy(server, "viewer", {"Action": "admin:ListLosses", "Resource": "*"}))
    page = "health/losses?bucket=photos&prefix=x"
    assert "x&lt;b&gt;" in admin.get(page).text
    assert "a\nb" not in admin.get(page).text
    assert "x&lt;b&gt;" in viewer.get("health").text
    assert 'name="reason"' in admin.get(page).text
    assert 'name="reason"' not in viewer.get(page).text
    assert "notice bad" in viewer.post(page, data={"csrf": viewer.csrf, "reason": "no right"}).text
    assert "notice bad" in admin.post("health/losses", data={"csrf": admin.csrf, "reason": "no selection"}).text
    assert "The bucket absent was not found." in admin.get("health/losses?bucket=absent").text
    assert "Losses acknowledged." in admin.post(page, data={"csrf": admin.csrf, "reason": "a <copy>"}).text
    acknowledged = admin.get("health/losses?acknowledged=true").text
    assert "a &lt;copy&gt;" in acknowledged
    assert "a\nb" not in acknowledged
    assert "a\nb" in admin.get("health/losses").text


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
    assert server.raw().call("PUT", "/photos/x%3Cb%3E", body[:-1]).status == 200
    server.stop()
    assert check() == 3
    for segment in server.data_dir.rglob("*.seg"):
        segment.write_bytes(segment.read_bytes().replace(body[500:520], bytes(20)))
    server.start()
    assert {server.raw().call("GET", f"/photos/{key}").status for key in ("a%0Ab", "x%3Cb%3E")} == {503}
    listing = ["admin", "loss", "list", "--endpoint", server.console]
    wait_until(lambda: server.launch_raw(listing).stdout.count("photos") == 2, interval_s=0.5)
    wait_until(lambda: check() == 2, interval_s=0.5)
    server.kill()
    server.start()
    wait_until(lambda: check() != 3)
    assert (check(), json.loads(server.admin("status", "--json"))["redundancy"]) == (2, "lost")
    assert server.admin("loss", "list").splitlines()[1].split()[:3] == ["photos", r"'a\nb'", "null"]
    acknowledge_one_loss_in_the_console(server)
    server.admin("loss", "acknowledge", "photos", "--reason", "no backup")
    assert "audit" in server.admin("check")
    assert "no backup" in server.admin("loss", "list", "--acknowledged")
    assert check("--unsilence", "gc_paused") == 1
