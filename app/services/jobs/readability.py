"""Verifies that a client could read a version. Data in a tier and customer-provided keys are not checked."""

from app.core.errors import Corrupt, DataUnavailable, S3Error
from app.core.harm import UNREADABLE, Harm
from app.core.model import ChunkEntry, Version
from app.services.jobs.guards import HarmRefused
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.records import JobDefinition


def unreadable_reason(services: ObjectServices, version: Version) -> str:
    """Unwrap the data key and read all local data; "" if both succeed. Raises Missing if the data was released or moved
    to a tier meanwhile, and ServiceUnavailable while a key service is unreachable."""
    reader = services.reader
    try:
        services.new_objects.sealing.require_key(version)
        for content in reader.stored_contents(version) if version.attributes.is_here else ():
            entries = reader.stored_entries(version, content)
            if any(isinstance(each, ChunkEntry) for each in entries):
                with services.duplicator.transfers:
                    reader.verify(entries)
    except (Corrupt, DataUnavailable) as error:
        return str(error) or "the data is damaged"
    except S3Error as error:
        if not error.code.startswith("KMS."):
            raise
        return error.message.rstrip(".")
    return ""


def require_readable(
    services: ObjectServices, job: JobDefinition, version: Version, *, replaces: bool = False
) -> tuple[Harm, ...]:
    """Raises HarmRefused for an unreadable version, or S3Error if it `replaces` an object, which no option allows.
    Returns the harm of omitting the check."""
    if UNREADABLE in job.request.allow and not replaces:
        return (Harm(UNREADABLE, "objects whose data and key are not verified", allowed=True),)
    reason = unreadable_reason(services, version)
    if reason and replaces:
        raise S3Error(
            "InvalidObjectState", f"The key keeps its object, because the earlier one is unreadable: {reason}."
        )
    if reason:
        raise HarmRefused((Harm(UNREADABLE, "objects whose data or key is unavailable"),), reason)
    return ()
