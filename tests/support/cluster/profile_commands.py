"""Reads a printed `zapfs admin cluster profile` command as the program does."""

import shlex

from app.cli.admin.cluster_commands import CLUSTER_COMMANDS
from app.cli.command import build_parser


def profile_request(command: str):
    """The arguments of ClusterChanges.put_profile."""
    program, *words = shlex.split(command)
    given = build_parser().parse_args(words)
    assert (program, given.subject, given.verb) == ("zapfs", "cluster", "profile")
    return given.storage_class, CLUSTER_COMMANDS["profile"].content(vars(given))
