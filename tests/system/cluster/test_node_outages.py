"""While most machines of `zapfs node` are down, every view says so, and the next step restores reads."""

import json
import os
import re
import shlex
import signal
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from app.core.cluster.machines import ADMIN_PORT
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.console_user import Person
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

OBJECTS = {"small": b"in the database", "large": os.urandom(300_000)}
pytestmark = pytest.mark.timeout(3 * SECONDS_MAX)


def wait_for_verdict(machine, is_expected):
    seen = {}

    def has_verdict():
        seen.update(json.loads(machine.run("admin", "check", "--json").stdout or "{}"))
        return seen and is_expected(seen)

    wait_until(has_verdict, 120, describe=lambda: f"{seen}\n{machine.log_tail()}", interval_s=1)
    return seen


def follow_next_step(machine, keys, start, lost):
    """Every view must first advise `start`, and then the command that gives up the machines `lost`. A single survivor
    continues only its database here, which restores reads and keeps the others' way back open."""
    for_database = f"zapfs database continue-without {' '.join(one.address for one in lost)} --yes"
    command = "zapfs node continue-alone"
    verdict = wait_for_verdict(machine, lambda verdict: command in str(verdict) and "database_stopped" in str(verdict))
    assert (verdict["state"], verdict["readable"], verdict["writable"]) == ("critical", False, False)
    assert machine.run("admin", "check").returncode == 2
    for words in ("check",), ("status",), ("cluster", "status"), ("node", "list"):
        output = machine.run("admin", *words).stdout
        assert re.search(r"^(health +)?critical\b", output, re.MULTILINE), output
        assert "readable: no, writable: no" in output
        assert "reads work" not in output
        step = re.search("next step:? +(.*)", output)[1]
        assert step.startswith(f"{start}. If that is impossible"), output
    console = Person(SimpleNamespace(console=f"http://{machine.address}:{ADMIN_PORT}"), Credentials(*keys))
    for page in "overview", "health", "machines":
        assert f"<code>{command}</code>" in console.get(f"/console/{page}").text, page

    assert re.search("run `(.*?)` (?:as root )?on (\\w+)", step).groups() == (command, machine.name)
    machine.output(*shlex.split(for_database)[1:])
    wait_for_verdict(machine, lambda verdict: verdict["readable"])
    for key, body in OBJECTS.items():
        assert machine.s3(*keys).get_object(Bucket="kept", Key=key)["Body"].read() == body


def may_any_member_be_absent(machine):
    ballots = [one.get("ballot") for one in json.loads(machine.run("database", "members", "--json").stdout)["members"]]
    return all(ballot and ballot["members"] and not ballot["pledges"] for ballot in ballots)


def is_writable_without_an_operator(verdict):
    assert "b is unreachable" in str(verdict) or "continue-without" not in str(verdict), verdict
    return verdict["writable"]


def assert_only_reads_work(survivor, keys):
    verdict = wait_for_verdict(survivor, lambda verdict: verdict["readable"])
    assert (verdict["state"], verdict["writable"]) == ("critical", False)
    assert "`zapfs node continue-alone`" in survivor.run("admin", "check").stdout
    assert "census_incomplete" in [condition["code"] for condition in verdict["conditions"]]
    losses = survivor.run("admin", "loss", "list")
    assert (losses.returncode, "may be incomplete" in losses.stderr + losses.stdout) == (1, True)
    with pytest.raises(ClientError, match="ServiceUnavailable"):
        survivor.s3(*keys).put_object(Bucket="kept", Key="new", Body=OBJECTS["large"][::-1])


@pytest.mark.cluster
def test_two_machines_serve_after_a_power_failure_and_the_next_step_restores_reads_on_one(tmp_path):
    with node_machines(tmp_path) as create:
        a, b, c = create("a", 11), create("b", 12), create("c", 13)
        a.enrol("node", "init")
        a.wait_ready()
        keys = tuple(a.root_credentials().values())
        for machine, token in zip((b, c), a.printed_tokens(), strict=True):
            machine.enrol("node", "join", token)
        a.wait_highly_available("a", "b", "c")
        a.s3(*keys).create_bucket(Bucket="kept")
        for key, body in OBJECTS.items():
            a.s3(*keys).put_object(Bucket="kept", Key=key, Body=body)

        wait_until(lambda: may_any_member_be_absent(a), SECONDS_MAX, interval_s=1)
        for machine in (a, b, c):
            machine.signal_all(signal.SIGSTOP)
        for machine in (a, b, c):
            machine.kill()
        a.boot()
        b.boot()
        wait_for_verdict(a, is_writable_without_an_operator)

        b.kill()
        follow_next_step(a, keys, "start the machines b and c", [b, c])
        assert_only_reads_work(a, keys)

        a.kill()
        a.boot()
        follow_next_step(a, keys, "start the machines b and c", [b, c])
        assert_only_reads_work(a, keys)
