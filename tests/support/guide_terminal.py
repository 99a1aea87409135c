"""A reader's terminal for the steps of the guide, which keeps its variables from one step to the next."""

import os
import re
import shlex
import subprocess
from pathlib import Path

from tests.support.preloaded import install_aws, preloaded
from tests.support.server import clean_environment
from tests.support.shell import PROGRAMS

_SECONDS_MAX = 300


class Terminal:
    """Runs scripts in `directory`. `replacements` maps the examples of a page, such as host names, to real values."""

    def __init__(self, directory: Path, **variables: str) -> None:
        self.directory = directory
        self.replacements: dict[str, str] = {}
        programs = directory / ".bin"
        programs.mkdir(parents=True)
        install_aws(programs)
        (programs / "zapfs").write_text(
            f'#!/bin/sh\n[ "$1" = admin ] && exec {shlex.join(preloaded("zapfs"))} "$@"\nexec {PROGRAMS}/zapfs "$@"\n'
        )
        (programs / "zapfs").chmod(0o755)
        path = f"{programs}:{PROGRAMS}:{os.environ['PATH']}"
        self.variables = clean_environment(HOME=str(directory), PATH=path, **variables)

    def __call__(self, script: str, *, typed: str = "", exit_code: int = 0) -> str:
        """The standard output and error of a script, as a terminal shows them. `typed` is its standard input."""
        if self.replacements:
            examples = "|".join(rf"(?<!\w){re.escape(example)}(?!\w)" for example in self.replacements)
            script = re.sub(examples, lambda found: self.replacements[found[0]], script)
        saved = self.directory / ".variables"
        done = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", f"trap 'env -0 > {saved}' EXIT\n{script}"],
            cwd=self.directory,
            env=self.variables,
            input=typed,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_SECONDS_MAX,
            check=False,
        )
        assert done.returncode == exit_code, f"{script}\n{done.stdout}"
        self.variables = dict(entry.split("=", 1) for entry in saved.read_text().split("\0") if entry)
        return done.stdout
