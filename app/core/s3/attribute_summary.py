"""Reports to the web console which attributes a version has, without their values.

A response leaves out the attributes that the caller may not read. The console copies objects with all their attributes,
so it has to distinguish one that is hidden from one that is absent.
"""

from typing import Final

from app.core.model import Attributes

HEADER: Final = "x-zapfs-attributes"


def summary_header(attributes: Attributes, now_ms: int) -> tuple[str, str]:
    """The response header: a list of "acl", "retention" and "legal-hold", or "none"."""
    lock = attributes.lock
    present = {"acl": attributes.acl, "retention": lock.mode and lock.until_ms > now_ms, "legal-hold": lock.legal_hold}
    return HEADER, ",".join(name for name, value in present.items() if value) or "none"
