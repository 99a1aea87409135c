"""Formats the used space in `zapfs admin gc status`."""

from collections.abc import Iterator
from typing import Final

from app.cli.output import Row, format_fields, format_size, format_time

_CATEGORIES: Final = {
    "live": "live data",
    "overhead": "redundancy and overhead",
    "pending": "awaiting deletion or held",
    "metadata": "metadata",
    "unexplained": "unexplained",
    "other": "other files",
}


def format_collection(response: Row) -> list[str]:
    """The used space, and then every other field. Releases before 0.5.0 do not send the space."""
    fields = format_fields({name: value for name, value in response.items() if name != "space"})
    if "space" not in response:
        return fields
    space = response["space"]
    return [*(_space_lines(space) if space else ["space".ljust(29) + "not measured yet"]), "", *fields]


def _space_lines(space: Row) -> Iterator[str]:
    yield _line("used space", space["used_bytes"], f"{format_size(space['free_bytes'])} free")
    external = space["external_metadata_bytes"]
    remarks = {
        "live": "estimate" if space["estimated"] else "",
        "metadata": f"{format_size(external)} of it on other disks" if external else "",
    }
    for name, label in _CATEGORIES.items():
        yield _line(f"  {label}", space[f"{name}_bytes"], remarks.get(name, ""))
        if name == "live" and "incomplete_uploads" in space:  # since 0.6.0
            yield _uploads_line(space["incomplete_uploads"])
        if name == "pending":
            yield from map(_pending_line, space["pending"])
    if space["file_system_saved_bytes"]:
        yield _line("  saved by the file system", space["file_system_saved_bytes"], "")
    for device in space["unreachable"]:
        yield f"{'  unreachable device':28} {'unknown':>10}  {device}"


def _uploads_line(found: Row) -> str:
    remark = f"{found['uploads']} in all" if found["uploads"] else ""
    if found["abandoned_uploads"]:
        remark += f", {found['abandoned_uploads']} with {format_size(found['abandoned_bytes'])} abandoned"
    return _line("    incomplete uploads", found["bytes"], remark)


def _pending_line(part: Row) -> str:
    remarks = [
        part["holder"],
        f"since {format_time(part['since_ms'])}" if part["since_ms"] else "",
        "estimate" if part["estimated"] else "",
        "" if part["counted"] else "not in the total",
    ]
    return _line("    " + part["reason"].replace("_", " "), part["bytes"], ", ".join(filter(None, remarks)))


def _line(label: str, size: int, remark: str) -> str:
    return f"{label:28} {format_size(size):>10}  {remark}".rstrip()
