"""Lists and acknowledges unreadable objects."""

from typing import Any, NamedTuple

from app.core import limits
from app.core.errors import CommandRefused, Missing, S3Error
from app.core.s3.versions import version_text
from app.ports.metadata import MetadataStore
from app.services.census.register import ACKNOWLEDGED, UNREADABLE, LossRegister, LostVersion, position_of
from app.services.lookups import all_buckets


class LossSelection(NamedTuple):
    """The losses of a bucket ("" for all) whose keys have a prefix. `after`: the `next` of the previous page."""

    bucket: str = ""
    prefix: str = ""
    after: str = ""


class Losses:
    """Each call handles one page, and returns `objects` and `next`. Raises NoSuchBucket, CommandRefused, StoreError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._register = LossRegister(store)

    def listed(self, selection: LossSelection, *, acknowledged: bool = False) -> dict[str, Any]:
        return self._response(*self._page(ACKNOWLEDGED if acknowledged else UNREADABLE, selection))

    def acknowledge(self, selection: LossSelection, reason: str) -> dict[str, Any]:
        """Remove losses from the verdict. Nothing is deleted, so the objects can still be recovered."""
        page, following = self._page(UNREADABLE, selection)
        page = [one._replace(reason=reason) for one in page]
        self._register.acknowledge(page)
        return self._response(page, following)

    def _page(self, queue: str, selection: LossSelection) -> tuple[list[LostVersion], str]:
        try:
            prefix, after = selection.prefix.encode(), bytes.fromhex(selection.after)
            start = position_of(self._store.bucket_get(selection.bucket).bucket_id, prefix) if selection.bucket else b""
        except Missing:
            raise S3Error("NoSuchBucket") from None
        except ValueError:
            raise CommandRefused("InvalidInput", "The prefix or the continuation marker is invalid.") from None
        page = [one for one in self._register.versions(queue, max(start, after)) if one.position.startswith(start)]
        following = page[-1].position.hex() if len(page) == limits.SWEEP_ROWS else ""
        return [one for one in page if one.address.key.startswith(prefix)], following

    def _response(self, page: list[LostVersion], following: str) -> dict[str, Any]:
        names = {bucket.bucket_id: bucket.name for bucket in all_buckets(self._store)} if page else {}
        rows = [
            {
                "bucket": names.get(lost.address.bucket_id, ""),
                "key": lost.address.key.decode(errors="backslashreplace"),
                "version_id": version_text(holder.version),
                "size": holder.version.size,
                "snapshots_only": not holder.is_live,
                "found_ms": lost.found_ms,
                "cause": lost.cause,
                "reason": lost.reason,
            }
            for lost in page
            if (holder := lost.address.find(self._store))
        ]
        return {"objects": rows, "next": following}
