"""Fails a system test that starts a cluster without the marker `cluster`, by which the scheduler limits them.

It examines the command line of every process that the test starts, so no helper has to cooperate.
"""

import os
import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest

_CLUSTER = re.compile(
    r"(\bzapfs|\bapp\.cli) (cluster|database serve|node (init|join|run))\b(?!.* --(help|check)\b)"
    r"| -m tests\.chaos\.(cluster|database|nodes|operators|replication|resharding|sick|upgrade)( |$)"
)
_ROLE = re.compile(r"(?:\bzapfs|\bapp\.cli) (manager|metadata)\b")


def starts_cluster(commands: Sequence[str]) -> bool:
    """A single role is cheap, so separate ones count only once there are a manager and a gateway."""
    roles = {role for command in commands for role in _ROLE.findall(command)}
    return len(roles) > 1 or any(map(_CLUSTER.search, commands))


@contextmanager
def no_cluster() -> Iterator[None]:
    """Makes Popen fail the running test for a command that starts a cluster."""
    start = subprocess.Popen.__init__
    roles: list[str] = []

    def guarded(self: subprocess.Popen, args: Any, *more: Any, **options: Any) -> None:
        command = " ".join(map(os.fsdecode, [args] if isinstance(args, str | bytes | os.PathLike) else args))
        if starts_cluster([*roles, command]):
            refuse(command)
        if _ROLE.search(command):
            roles.append(command)
        start(self, args, *more, **options)

    with mock.patch.object(subprocess.Popen, "__init__", guarded):
        yield


def refuse(command: str) -> None:
    pytest.fail(f"this test starts a cluster, so it needs @pytest.mark.cluster: {command}")
