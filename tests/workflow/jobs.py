"""The jobs of .github/workflows/ci.yml. Whatever GitHub would interpret and this module does not is an error."""

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import yaml

from tests.support.server import ROOT

FILE = ROOT / ".github/workflows/ci.yml"
OWNER = "Owner"  # with a capital, which the name of an image may not have
TOKEN = "token"
_CONTEXT = {"github.repository": f"{OWNER}/zapfs", "github.token": TOKEN}
# The keys of a job that matter here, and those that only decide when and where GitHub starts it.
_JOB_KEYS = {"container", "env", "steps", "strategy"} | {"if", "needs", "permissions", "runs-on", "timeout-minutes"}


class Unsupported(Exception):
    """The job would not run here as it does on GitHub."""


@dataclass(frozen=True)
class Script:
    text: str
    variables: dict[str, str]


@dataclass(frozen=True)
class Action:
    name: str
    inputs: dict[str, Any]


@dataclass(frozen=True)
class Job:
    options: list[str]  # of its container
    variables: dict[str, str]
    steps: list[Script | Action]


def read() -> dict[str, Any]:
    return yaml.safe_load(FILE.read_text())


def commands(workflow: Mapping[str, Any]) -> dict[str, str]:
    """The matrix of the job `test`, by the names gate, part-1, part-2 and so on."""
    gate, *parts = workflow["jobs"]["test"]["strategy"]["matrix"]["command"]
    return {"gate": gate} | {f"part-{number}": command for number, command in enumerate(parts, 1)}


def job(workflow: Mapping[str, Any], name: str, command: str = "") -> Job:
    """The job with its expressions expanded. `command` is the value of the matrix."""
    found = workflow["jobs"][name]
    _allow(found, _JOB_KEYS)
    _allow(found["container"], {"image", "options"})
    if found["container"]["image"] != "debian:12" or workflow.get("defaults") != {"run": {"shell": "bash"}}:
        raise Unsupported("the image must be debian:12, and the default shell bash")
    context = _CONTEXT | {"matrix.command": command}
    variables = _variables(workflow, context) | _variables(found, context)
    return Job(shlex.split(found["container"]["options"]), variables, [_step(each, context) for each in found["steps"]])


def _step(step: Mapping[str, Any], context: Mapping[str, str]) -> Script | Action:
    if "uses" in step:
        return Action(step["uses"].partition("@")[0], step.get("with", {}))
    _allow(step, {"env", "name", "run"})
    script = Script(_expand(step["run"], context), _variables(step, context))
    if re.search(r"ghcr\.io|github\.com", repr(script)):
        raise Unsupported(f"a step names a host of GitHub; use the job's variable REGISTRY: {script.text}")
    return script


def _variables(holder: Mapping[str, Any], context: Mapping[str, str]) -> dict[str, str]:
    return {name: _expand(str(value), context) for name, value in holder.get("env", {}).items()}


def _expand(text: str, context: Mapping[str, str]) -> str:
    def value(match: re.Match[str]) -> str:
        if match[1] not in context:
            raise Unsupported(f"the expression {match[0]} is unknown; add it to tests/workflow/jobs.py")
        return context[match[1]]

    return re.sub(r"\$\{\{\s*(.*?)\s*\}\}", value, text)


def _allow(holder: Mapping[str, Any], keys: set[str]) -> None:
    if unknown := sorted(holder.keys() - keys):
        raise Unsupported(f"the key {unknown[0]} is unknown; add it to tests/workflow/jobs.py")
