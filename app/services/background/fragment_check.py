"""The part of the consistency check that reads every fragment. A read of the chunk uses only as many as it needs, so it
does not notice that the others are damaged or missing."""

from collections.abc import Callable

from app.core.errors import Corrupt, Missing, StoreError
from app.core.model import BlobId, ReferencedBlob
from app.core.placement.cluster_map import fragment_id
from app.ports.storage import ChunkStore
from app.services.placement.former_disk import GrownChunkStore
from app.services.placement.fragments import home_of, member_devices
from app.services.placement.store import ClusterChunkStore

FragmentProblem = tuple[str, str]
"""(kind of finding, details)."""


class FragmentCheck:
    """One check. It finds nothing in a store of one device, which has no fragments."""

    def __init__(self, chunks: ChunkStore) -> None:
        self._former = chunks.former if isinstance(chunks, GrownChunkStore) else None
        placed = chunks.placed if isinstance(chunks, GrownChunkStore) else chunks
        self._deps = placed.deps if isinstance(placed, ClusterChunkStore) else None
        self._unreachable: dict[int, str] = {}

    def problems(self, row: ReferencedBlob) -> list[FragmentProblem]:
        """One for each fragment of a chunk that is intact on no device. Unreachable ones have the kind ""."""
        if self._deps is None or (self._former is not None and self._former.has_many([row.blob_id])[0]):
            return []
        placement = self._deps.placement()
        profile, homes = placement.profile(row.blob_id), placement.homes(row.blob_id)
        if profile is None or not homes:
            return []
        devices = member_devices(placement)
        found = (self._problem(row.blob_id, index, home_of(homes, index), devices) for index in range(profile.width))
        return [problem for problem in found if problem is not None]

    def request_repair(self, row: ReferencedBlob, problems: list[FragmentProblem]) -> None:
        """Queue a chunk for repair. Otherwise healing would count it as fully redundant until the next scrub."""
        if self._deps is not None and (kind := next((kind for kind, _ in problems if kind), "")):
            self._deps.repair_queue.report([row.blob_id], kind)

    def report_devices(self, add_finding: Callable[[str, str, str], None]) -> None:
        """One finding for each device that could not be asked, instead of one for each of its fragments."""
        for number, why in sorted(self._unreachable.items()):
            add_finding("unreachable", f"device {number}", f"its fragments were not verified: {why}")

    def _problem(self, blob_id: BlobId, index: int, home: int, devices: list[int]) -> FragmentProblem | None:
        assert self._deps is not None
        problem = "missing", f"fragment {index} is not on device {home}, nor on another one"
        # The home device is asked again at the end: the fragment may have moved there meanwhile.
        for number in (home, *(other for other in devices if other != home), home):
            try:
                if number in devices:
                    self._deps.device(number).verify(fragment_id(blob_id, index))
                    return None
            except Missing:
                continue
            except Corrupt as error:
                problem = "corrupt", f"fragment {index} on device {number}: {error}"
            except StoreError as error:
                self._unreachable.setdefault(number, str(error))
                if number == home and problem[0] == "missing":
                    problem = "", ""
        return problem
