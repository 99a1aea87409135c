"""`zapfs admin restore`. Manual: docs/reference/partial-backups.md"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from app.cli.admin.previews import refused_harm
from app.cli.admin.spec import AdminCommand, Arguments, preview_fields
from app.cli.output import format_fields, format_harm
from app.core.errors import StoreError
from app.runtime.presence import exists, is_dir


def _check(given: Arguments) -> None:
    preview_fields(given)
    if bool(given.get("file")) == bool(given.get("from_nodes")):
        raise ValueError("specify either FILE or --from-nodes")


def _read(path: Path) -> bytes:
    """A file, or the control state in a data directory."""
    from app.adapters.cluster import state_file, state_journal  # here, because no other command needs them

    if is_dir(path):
        directory = path / "cluster" if is_dir(path / "cluster") else path
    elif path.name == state_journal.STATE_FILE and exists(state_journal.journal_path(path)):
        directory = path.parent
    else:
        return path.read_bytes()
    try:
        return state_file.StateCodec().encode(state_journal.read_recovered_state(directory))
    except StoreError as error:
        raise ValueError(str(error)) from error


def _format(response: Mapping[str, Any]) -> list[str]:
    fields = {name: value for name, value in response.items() if name not in ("dry_run", "harm", "nodes", "message")}
    notes = [
        f"states of surviving nodes: {', '.join(response['nodes'])}" if response.get("nodes") else "",
        "dry run, nothing was changed" if response.get("dry_run") else response.get("message", ""),
    ]
    return [*format_fields(fields), *filter(None, notes), *format_harm(response.get("harm", ()))]


RESTORE: Final = AdminCommand(
    "restore the control state into a new server or cluster, from a backup or from surviving nodes",
    "POST",
    "/v1/restore",
    ("file?",),
    ("from_nodes!", "dry_run!", "allow*"),
    shown=_format,
    query=("from_nodes", "dry_run", "allow"),
    sends="file",
    reads=_read,
    check=_check,
    failure=refused_harm,
    helps={
        "file": "a control state backup, or the data directory of a surviving node",
        "from_nodes": "use the newest state of the running nodes that have lost their managers",
    },
)
