"""Divides the compilation of test modules between the test processes.

In a new checkout, every process would otherwise compile every module, all at the same moment. This uses private
functions of the pinned version of pytest.
"""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from _pytest.assertion import rewrite


def compile_share(config: Any, modules: Sequence[Path]) -> None:
    """Write pytest's cached bytecode for this process's share of `modules`."""
    if sys.dont_write_bytecode:
        return
    number, count = int(config.workerinput["workerid"].removeprefix("gw")), config.workerinput["workercount"]
    for module in modules[number::count]:
        cached = rewrite.get_cache_dir(module) / f"{module.stem}{rewrite.PYC_TAIL}"
        if not cached.exists() and rewrite.try_makedirs(cached.parent):
            try:
                digest, code = rewrite._rewrite_test(module, config)
            except SyntaxError:
                continue  # collection reports it
            rewrite._write_pyc(config.stash[rewrite.assertstate_key], code, digest, cached)
