"""A reader's terminal for the steps of the guide, which keeps its variables from one step to the next."""

import os
import re
import shlex
import subprocess
from pathlib import Path

from tests.support.preloaded import install_aws, preloaded
from tests.support.server import clean_environment
from tests.support.shell import PROGRAMS

_SECONDS_MAX = 600


class Terminal:
    """Runs scripts in `home`. `replacements` maps the examples of a page, such as host names, to real values."""

    def __init__(self, home: Path, *options: str, **variables: str) -> None:
        """The `options` follow every `zapfs` command."""
        self.home = home
        self.options = options
        self.replacements: dict[str, str] = {}
        programs = home / ".bin"
        programs.mkdir(parents=True, exist_ok=True)
        install_aws(programs)
        words = f'"$@" {shlex.join(options)}'
        quick = shlex.join(preloaded("zapfs"))
        (programs / "zapfs").write_text(
            f'#!/bin/sh\ncase "$1" in admin|backup) exec {quick} {words};; *) exec {PROGRAMS}/zapfs {words};; esac\n'
        )
        (programs / "zapfs").chmod(0o755)
        path = f"{programs}:{PROGRAMS}:{os.environ['PATH']}"
        self.variables = clean_environment(HOME=str(home), PATH=path, **variables)

    def __call__(self, script: str, *, typed: str = "", exit_code: int | None = 0) -> str:
        """The standard output and error of a script. `typed` is its input. An `exit_code` of None accepts any."""
        done = self.execute(self.translate(script), typed)
        output = self.as_in_guide(done.stdout)
        print(f"$ {script.strip()}\n{output}")  # for the report of a failure
        assert exit_code in (None, done.returncode), f"{script}\n{output}"
        return output

    def translate(self, text: str) -> str:
        """With real values. An example is not replaced within a longer word."""
        if not self.replacements:
            return text
        edge = r"(?:(?<!\w)|(?!\w))"
        examples = "|".join(map(re.escape, sorted(self.replacements, key=len, reverse=True)))
        return re.sub(f"{edge}(?:{examples}){edge}", lambda found: self.replacements[found[0]], text)

    def as_in_guide(self, output: str) -> str:
        return output

    def execute(self, script: str, typed: str = "") -> "subprocess.CompletedProcess[str]":
        """Run a script as it is, until its first failure."""
        saved = self.home / ".variables"
        done = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", f"trap 'env -0 > {saved}' EXIT\n{script}"],
            cwd=self.home,
            env=self.variables,
            input=typed,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_SECONDS_MAX,
            check=False,
        )
        self.variables = dict(entry.split("=", 1) for entry in saved.read_text().split("\0") if entry)
        return done
