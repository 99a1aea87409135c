"""Filters on HTTP status, for searches of the audit log and of recent requests."""


def is_status(status: str, wanted: str) -> bool:
    """Whether a status is the one wanted: "403", "4xx", "error" for 400 and above, "" for any."""
    return status >= "400" if wanted == "error" else status.startswith(wanted.rstrip("x"))
