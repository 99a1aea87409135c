"""The file in which a destination records how its backups differ, and which ones are kept after a mass deletion.

It is at the destination, so that a prune from another machine obeys it. Functions raise StoreError.
"""

import zlib
from collections.abc import Mapping
from typing import Any, Final

from app.backup.rules.manifests import decode_document, encode_document
from app.backup.rules.turnover import BackupContents, DataChange, Incident, SampledVersion, Series, Turnover
from app.backup.stores.repository import Repository
from app.core.errors import Corrupt, Missing

_FILE: Final = "turnover.json"


def read_turnover(repository: Repository) -> Turnover | None:
    """None before the first backup of this release. Needs the destination's key. Raises Corrupt."""
    try:
        stored = repository.files.read(_FILE)
        fields = decode_document(zlib.decompress(repository.files.encoding().decode_file(_FILE, stored)))
        incidents = tuple(
            Incident(**{**entry, "change": DataChange(*entry["change"])}) for entry in fields["incidents"]
        )
        recent = _decode_series(fields["recent"])
        daily = _decode_series(fields["daily"])
        keys = fields.get("destroyed_keys")
        return Turnover(str(fields["database_id"]), int(fields["since_ms"]), recent, daily, incidents, keys)
    except Missing:
        return None
    except (Corrupt, zlib.error, LookupError, TypeError, ValueError) as error:
        raise Corrupt(f"{repository.name}/{_FILE} cannot be used ({error}); the next backup rewrites it") from error


def write_turnover(repository: Repository, turnover: Turnover) -> None:
    """The caller holds the destination's lock."""
    fields = turnover._asdict() | {
        "recent": _encode_series(turnover.recent),
        "daily": _encode_series(turnover.daily),
        "incidents": [incident._asdict() for incident in turnover.incidents],
    }
    document = zlib.compress(encode_document(fields))
    repository.files.write(_FILE, repository.files.encoding().encode_file(_FILE, document))


def _encode_series(series: Series) -> dict[str, Any]:
    return series.baseline._asdict() | {"changes": series.changes}


def _decode_series(fields: Mapping[str, Any]) -> Series:
    sample = tuple(SampledVersion(*version) for version in fields["sample"])
    baseline = BackupContents(
        fields["sequence"], fields["created_ms"], fields["objects"], fields["object_bytes"], sample
    )
    return Series(baseline, tuple((int(time_ms), DataChange(*change)) for time_ms, change in fields["changes"]))
