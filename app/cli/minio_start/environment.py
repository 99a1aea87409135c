"""Collects MinIO's options from the command line, the environment and the environment file."""

import argparse
import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from app.cli.minio_start.options import FLAGS, PREFIX
from app.core.typed_text import decode_text

_HELP: Final = """MinIO's arguments also work, and turn on minio_compatibility (docs/reference/minio.md):
  zapfs server /data --address :9000 --console-address :9001"""
_SPELLINGS: Final = {name: flag for flag in FLAGS for name in flag.rstrip("=").split(",")}
_OPTIONAL_FILE: Final = "config.env"  # MinIO's image sets this name, so it appears in copied environments


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The directories of `minio server`. Its flags are removed before parsing, by `split_flags`."""
    parser.description = f"{parser.description}\n\n{_HELP}"
    parser.add_argument("directories", nargs="*", help=argparse.SUPPRESS)


def split_flags(words: list[str]) -> tuple[list[str], dict[str, str]]:
    """The other words, and MinIO's flags by name. They can be anywhere, and have one dash or two."""
    rest, others, flags = list(reversed(words)), [], {}
    while rest:
        word = rest.pop()
        name, equals, value = word.partition("=")
        flag = (_SPELLINGS.get(name) or _SPELLINGS.get(f"-{name}")) if name.startswith("-") else None
        is_separate = flag is not None and flag[-1] == "=" and not equals
        if flag is None or (is_separate and (not rest or rest[-1].startswith("-"))):
            others.append(word)
        else:
            flags[re.split("[,=]", flag)[0]] = rest.pop() if is_separate else value if equals else "on"
    return others, flags


def variables_of(environ: Mapping[str, str]) -> dict[str, str]:
    """MinIO's variables that are not empty, without their prefix."""
    names = (name for name in environ if name.startswith(PREFIX) and name != PREFIX and environ[name])
    return {name.removeprefix(PREFIX): environ[name] for name in names}


def read_options(environ: Mapping[str, str]) -> dict[str, str]:
    """As `variables_of`, with those of the file, which take precedence, and the flags in MINIO_OPTS. Raises
    ValueError."""
    values = variables_of({**environ, **_read_file(environ.get("MINIO_CONFIG_ENV_FILE", ""))})
    others, flags = split_flags(shlex.split(values.get("OPTS", "")))
    if others:
        raise ValueError(f"MINIO_OPTS: {others[0]} is not a flag of MinIO; move it to the command")
    return values | flags


def _read_file(path: str) -> dict[str, str]:
    if not path or (path == _OPTIONAL_FILE and not os.path.lexists(path)):
        return {}
    try:
        lines = decode_text(Path(path).read_bytes()).splitlines()
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", error)
        raise ValueError(f"MINIO_CONFIG_ENV_FILE: {path}: {reason}. Mount the file, or unset the variable") from None
    found = {}
    for number, line in enumerate(map(str.strip, lines), 1):
        if line and line[0] != "#":
            parts = re.fullmatch(r"""(?:export\s+)?([\w-]+)\s*=\s*(?:(["'])(.*)\2(?:\s+#.*)?|(?!["'])(.*))""", line)
            if parts is None or parts[1].startswith("ZAPFS_"):
                raise ValueError(f"MINIO_CONFIG_ENV_FILE: {path}, line {number}: expected MINIO_NAME=VALUE")
            found[parts[1]] = parts[3] or parts[4] or ""
    return found
