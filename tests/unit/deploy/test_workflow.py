"""The GitHub workflows, and the program that runs their jobs on this machine."""

import io
import re
import subprocess

import pytest
import yaml

from tests.support.server import ROOT
from tests.workflow import jobs
from tests.workflow.__main__ import run_steps
from tests.workflow.jobs import Action, Job, Script, Unsupported


def test_every_action_is_pinned_to_a_commit():
    files = (ROOT / ".github/workflows").iterdir()
    steps = [
        step for file in files for job in yaml.safe_load(file.read_text())["jobs"].values() for step in job["steps"]
    ]
    actions = [step["uses"] for step in steps if "uses" in step]
    assert actions
    assert [action for action in actions if not re.fullmatch(r"[\w/-]+@[0-9a-f]{40}", action)] == []


def test_each_command_of_the_matrix_is_a_job_in_the_root_control_group():
    workflow = jobs.read()
    commands = jobs.commands(workflow)
    assert (commands["gate"], commands["part-3"]) == (".ci/run", "make test-system PART=3/6")
    job = jobs.job(workflow, "test", commands["part-3"])
    assert [step for step in job.steps if isinstance(step, Script)][-1].text.endswith("make test-system PART=3/6")
    assert {"--cgroupns=host", "--shm-size=8g"} <= set(job.options)
    assert job.variables["SKIPS_FAIL"] == "1"


@pytest.mark.parametrize(
    ("step", "cause"),
    [
        ({"run": "echo ${{ secrets.KEY }}"}, "secrets.KEY"),
        ({"run": "true", "if": "failure()"}, "the key if"),
        ({"run": "echo ghcr.io"}, "a host of GitHub"),
        ({"run": "true", "env": {"REGISTRY": "ghcr.io"}}, "a host of GitHub"),
    ],
)
def test_a_step_that_would_run_differently_or_reach_github_is_refused(step, cause):
    workflow = jobs.read()
    jobs.job(workflow, "release")
    workflow["jobs"]["release"]["steps"].append(step)
    with pytest.raises(Unsupported, match=cause):
        jobs.job(workflow, "release")


def test_a_failed_step_ends_the_job_and_its_logs_are_kept(tmp_path):
    class Machine:
        workspace = tmp_path

        def run(self, script):
            return subprocess.call(script.text, shell=True, cwd=tmp_path)

    upload = Action("actions/upload-artifact", {"path": "build/ci\nbuild/absent\n"})
    scripts = [Script(text, {}) for text in ("mkdir -p build/ci; touch build/ci/log", "exit 3", "touch later")]
    failures = run_steps(Job([], {}, [*scripts, upload]), Machine(), "", tmp_path / "out", io.StringIO())
    assert failures == ["exit code 3 of `exit 3`"]
    assert (tmp_path / "out/ci/log").exists()
    assert not (tmp_path / "later").exists()
