"""Runs the `run` steps of jobs of .github/workflows/ci.yml on the committed HEAD, each job in a new container.

The actions are skipped, and nothing is sent to GitHub or Docker Hub. The output of each job, and the files that it
would upload, are kept in build/workflow. Needs root on Debian 12.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from deploy import deb, needs
from tests.support.server import ROOT
from tests.workflow import jobs
from tests.workflow.jobs import Job, Script
from tests.workflow.machine import Machine, new_machine
from tests.workflow.services import release_services

RUNNER_DISK_BYTES = 14 * 10**9
"""Of ubuntu-24.04: https://docs.github.com/en/actions/reference/runners/github-hosted-runners"""
_DEFAULT = ("gate", "part-1", "release")


def run_steps(job: Job, machine: Machine, commit: str, out: Path, log: IO[str]) -> list[str]:
    """Returns the failure, if any. As on GitHub, no later script runs, but files are still uploaded."""
    failures: list[str] = []
    for step in job.steps:
        if isinstance(step, Script):
            if failures:
                continue
            print(f"\n$ {step.text.strip()}", file=log, flush=True)
            started = time.monotonic()
            code = machine.run(step)
            print(f"[exit code {code} after {time.monotonic() - started:.0f} s]", file=log, flush=True)
            if code:
                failures.append(f"exit code {code} of `{step.text.splitlines()[0]}`")
        elif step.name == "actions/checkout":
            machine.check_out(commit, step.inputs.get("fetch-depth", 1))
        elif step.name == "actions/upload-artifact":
            for path in step.inputs["path"].split():
                if (machine.workspace / path).exists():
                    shutil.copytree(machine.workspace / path, out / Path(path).name, symlinks=True)
    return failures


def run_job(name: str, job: Job, commit: str) -> bool:
    """Prints the result, and returns whether the job passed and would fit on a runner's disk."""
    out = ROOT / "build/workflow" / name
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    print(f"{name}: running {commit[:9]}; the output is in {out}/log", flush=True)
    started = time.monotonic()
    with ExitStack() as held:
        log = held.enter_context((out / "log").open("a"))
        folder = Path(held.enter_context(tempfile.TemporaryDirectory(prefix="zapfs-workflow-")))
        services = held.enter_context(release_services(folder)) if name == "release" else None
        machine = held.enter_context(new_machine(folder, log))
        machine.start(services.redirect(job) if services else job, services.files() if services else {})
        failures = run_steps(job, machine, commit, out, log)
        for bill in machine.workspace.glob("build/dist/*.cdx.json"):
            shutil.copy(bill, out)
        if services and not failures and (missing := services.missing(machine.workspace)):
            failures.append(f"not published: {', '.join(missing)}")
    if machine.peak_bytes > RUNNER_DISK_BYTES:
        failures.append("too much disk space")
    verdict = f"FAILED ({'; '.join(failures)})" if failures else "passed"
    disk = f"{machine.peak_bytes / 1e9:.1f} of {RUNNER_DISK_BYTES / 1e9:.0f} GB"
    result = f"{name}: {verdict} at {commit[:9]} in {(time.monotonic() - started) / 60:.0f} min; peak disk use {disk}"
    (out / "result").write_text(f"{result}\n")
    print(result, flush=True)
    return not failures


def main() -> int:
    workflow = jobs.read()
    chosen = {name: jobs.job(workflow, "test", command) for name, command in jobs.commands(workflow).items()}
    chosen["release"] = jobs.job(workflow, "release")
    parser = argparse.ArgumentParser(prog="python -m tests.workflow", description=__doc__)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"{', '.join(chosen)}; default: {' '.join(_DEFAULT)}")
    parser.add_argument("--command", help="run the job `test` with this command, such as 'make test'")
    options = parser.parse_args()
    if unknown := [name for name in options.jobs if name not in chosen]:
        parser.error(f"there is no job {unknown[0]}. Choose from {', '.join(chosen)}")
    if os.geteuid() != 0:
        parser.error("the containers need root. Run the command with sudo")
    if deb.run("git", "status", "--porcelain", "--", jobs.FILE, "pyproject.toml"):
        parser.error("the jobs run on HEAD, but the workflow or pyproject.toml has changed since. Commit it")
    if options.command:
        chosen["command"] = jobs.job(workflow, "test", options.command)
        options.jobs.append("command")
    if needs.main(["workflow"]):
        return 1
    os.environ["PATH"] = needs.PATH
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the container and its disk
    commit = deb.run("git", "rev-parse", "HEAD").strip()
    passed = [run_job(name, chosen[name], commit) for name in options.jobs or _DEFAULT]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
