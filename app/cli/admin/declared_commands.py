"""`zapfs admin apply` and `export`: the TOML file of declared state. Manual: docs/reference/declared-state.md

The command reads the files and environment variables that the declaration names. The server checks everything else.
"""

import json
import math
import os
import re
from collections.abc import Iterator, Mapping
from datetime import date, time
from pathlib import Path
from typing import Any, Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody
from app.config.secret_files import read_secret_file
from app.core.foreign_text import Verbatim
from app.core.limits import SEED_BYTES_MAX
from app.core.typed_text import decode_text, parse_secret, parse_toml

_PATH: Final = "/v1/declared-state"
_DOCUMENT_FILES: Final = {
    "policy": ("file", "document"),
    "bucket": ("policy_file", "policy"),
    "role": ("trust_file", "trust"),
}
_SECRET_SOURCES: Final = ("secret_key_file", "secret_key_env")
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_HEADING: Final = "# Apply with `zapfs admin apply FILE`. To create a key, add secret_key_file or secret_key_env to it."


# --- reading


def _declaration(given: Arguments) -> RequestBody:
    """Raises OSError, and ValueError with every reference that cannot be resolved."""
    path = Path(given["declaration"])
    try:
        text = decode_text(_read(path))
        if not text.strip():  # as a failed export leaves it; the export of an empty account has a comment
            raise ValueError("is empty")
        state = _without_dates(parse_toml(text))
    except ValueError as error:
        raise ValueError(f"{path} {error}") from None
    mistakes = []
    for kind, entry in _entries(state):
        try:
            _resolve(kind, entry, path.parent)
        except (OSError, ValueError) as error:
            reason = f"{error.filename}: {error.strerror}" if isinstance(error, OSError) else str(error)
            mistakes.append(f"{kind} {entry.get('name', '')}: {reason}")
    if mistakes:
        heading = f"{path} cannot be applied, and nothing was changed."
        raise ValueError(Verbatim.of_lines([heading, *(f"  {mistake}" for mistake in mistakes)]))
    return {"state": state, "dry_run": bool(given.get("dry_run"))}


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        content = file.read(SEED_BYTES_MAX + 1)
    if len(content) > SEED_BYTES_MAX:
        raise ValueError(f"is larger than {SEED_BYTES_MAX} bytes")
    return content


def _without_dates(value: Any) -> Any:
    """TOML has dates, and JSON has none. Raises ValueError for inf and nan, which JSON lacks too."""
    if isinstance(value, dict):
        return {key: _without_dates(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_dates(item) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"has the value {value}, which no setting accepts")
    return value.isoformat() if isinstance(value, date | time) else value


def _tables(value: Any) -> list[dict[str, Any]]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def _entries(state: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    return ((kind, entry) for kind, entries in state.items() for entry in _tables(entries))


def _resolve(kind: str, entry: dict[str, Any], directory: Path) -> None:
    source, key = _DOCUMENT_FILES.get(kind, (None, ""))
    if source in entry:
        if key in entry:
            raise ValueError(f"set either {key} or {source}, not both")
        path = _named_file(directory, entry.pop(source))
        try:
            entry[key] = decode_text(_read(path))
        except ValueError as error:
            raise ValueError(f"{path} {error}") from None
    for access_key in _tables(entry.get("keys")) if kind == "user" else ():
        _resolve_secret(access_key, directory)


def _named_file(directory: Path, name: object) -> Path:
    return directory / os.path.expanduser(str(name))


def _resolve_secret(key: dict[str, Any], directory: Path) -> None:
    if unknown := sorted(key.keys() - {"access_key", "active", *_SECRET_SOURCES}):
        raise ValueError(
            f"keys: unknown key {unknown[0][:64]!r}; a key has access_key, active, and secret_key_file or "
            "secret_key_env, so that the file contains no secret"
        )
    file, variable = (key.pop(source, None) for source in _SECRET_SOURCES)
    if file is not None and variable is not None:
        raise ValueError("set either secret_key_file or secret_key_env, not both")
    # Neither value is quoted in an error, because it may be the secret itself.
    where = f"the secret_key_{'env' if file is None else 'file'} of {key.get('access_key', 'a key')}"
    if file is not None:
        path = _named_file(directory, file)
        try:
            key["secret_key"] = read_secret_file(path, private=False)
        except ValueError as error:
            raise ValueError(str(error).replace(str(path), where)) from None
        except FileNotFoundError:
            raise ValueError(f"{where} does not exist; a relative path begins at {directory.absolute()}") from None
    elif variable is not None:
        key["secret_key"] = parse_secret(os.environ.get(str(variable), ""))
    if key.get("secret_key") == "":
        raise ValueError(f"{where} is {'not set or ' if file is None else ''}empty")


# --- writing


def _string(text: str) -> str:
    escaped = json.dumps(text, ensure_ascii=False)
    return "".join(one if one.isprintable() else _toml_escape(ord(one)) for one in escaped)


def _toml_escape(code: int) -> str:
    return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


def _key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else _string(name)


def _inline(value: Any) -> str:
    if isinstance(value, dict):
        pairs = ", ".join(f"{_key(name)} = {_inline(item)}" for name, item in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(_inline, value))}]"
    return _string(value) if isinstance(value, str) else json.dumps(value)


def _policy_lines(name: str, document: Any) -> list[str]:
    """JSON, as policies are written everywhere else. Its escapes cover what a literal TOML string cannot hold."""
    text = json.dumps(document, indent=2, ensure_ascii=False).replace("'''", "\\u0027" * 3)
    lines = ("".join(one if one.isprintable() else json.dumps(one)[1:-1] for one in line) for line in text.split("\n"))
    return [f"{name} = '''", *lines, "'''"]


def _entry_lines(kind: str, entry: Mapping[str, Any]) -> list[str]:
    lines, tables = ["", f"[[{kind}]]"], list[str]()
    for name, value in entry.items():
        if name in ("document", "policy", "trust") and value:
            lines += _policy_lines(name, value)
        elif name == "inline":
            for policy, document in value.items():
                lines += _policy_lines(f"inline.{_key(policy)}", document)
        elif _tables(value) and name != "keys":
            for rule in value:
                tables += ["", f"[[{kind}.{name}]]", *(f"{key} = {_inline(item)}" for key, item in rule.items())]
        else:
            lines.append(f"{name} = {_inline(value)}")
    return lines + tables


def format_declaration(response: Mapping[str, Any]) -> list[str]:
    """An export as TOML."""
    return [_HEADING, *(line for kind, entry in _entries(response["state"]) for line in _entry_lines(kind, entry))]


def format_changes(response: Mapping[str, Any]) -> list[str]:
    """A diff with a summary. Playbooks look for the line "No changes."."""
    lines, subject = [], ""
    for change in response["changes"]:
        remark = {"failed": "  (FAILED)", "skipped": "  (not applied)"}.get(change["status"], "")
        setting, before, after = change["setting"], change["before"], change["after"]
        if not setting or change["subject"] != subject:
            subject = change["subject"]
            lines.append(f"~ {subject}" if setting else f"+ {subject}{remark}")
        if setting:
            lines += [f"    - {setting} = {_inline(before)}"] if before else []
            lines.append(f"    + {setting} = {_inline(after)}{remark}")
    statuses = [change["status"] for change in response["changes"]]
    count = f"{len(statuses)} change{'' if len(statuses) == 1 else 's'}"
    if not statuses:
        return ["No changes."]
    if "planned" in statuses:
        return [*lines, f"Dry run: {count} would be applied."]
    return [*lines, f"Applied {statuses.count('applied')} of {count}." if response["failure"] else f"Applied {count}."]


APPLY: Final = AdminCommand(
    "make buckets, users, keys and policies match a TOML file",
    "PUT",
    _PATH,
    ("declaration",),
    ("dry_run!",),
    _declaration,
    format_changes,
    failure=lambda answer: answer["failure"] and f"{answer['failure']}; run the command again to apply the rest",
)
EXPORT: Final = AdminCommand(
    "print buckets, users, keys and policies as a file for apply, without secrets",
    "GET",
    _PATH,
    shown=format_declaration,
)
CREATE_BUCKET: Final = AdminCommand(
    "create a bucket",
    "POST",
    "/v1/buckets",
    ("bucket",),
    ("object_lock!",),
    lambda given: {"name": given["bucket"], "object_lock": given["object_lock"]},
    lambda answer: [f"created bucket {answer['name']}"],
)
