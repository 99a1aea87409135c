"""The states that a primary has acknowledged, and the check of a follower's claim to have them."""

from collections import defaultdict
from dataclasses import replace

from app.core.model import BucketId, Version
from app.core.site_changes import MARK_CONFIG, RETIRED_CONFIG
from tests.support.sites.site_server import SharedClock, SiteServer

Subject = tuple[BucketId, bytes, int]
"""A version by its number; with the number _HEAD, the newest of its key; with an empty key, a bucket's settings."""
_HEAD = -1


def comparable(version: Version) -> Version:
    """Without what names the stored bytes, which each site has for itself."""
    encryption = version.attributes.encryption
    attributes = replace(version.attributes, encryption=encryption and encryption._replace(origin=None))
    return version._replace(ref_id=b"", attributes=attributes)


def stored_state(server: SiteServer) -> dict[Subject, object]:
    state: dict[Subject, object] = {}
    for bucket in server.buckets():
        if RETIRED_CONFIG in bucket.configs:
            continue
        configs = {kind: document for kind, document in bucket.configs.items() if kind != MARK_CONFIG}
        state[bucket.bucket_id, b"", 0] = replace(bucket, configs=configs)
        for version in map(comparable, server.versions(bucket)):
            state[bucket.bucket_id, version.key, version.seq] = version
            state.setdefault((bucket.bucket_id, version.key, _HEAD), (version.seq, version.etag))
    return state


class SiteLedger:
    """For one term of one primary. Its times are true, whatever the clocks of the sites show."""

    def __init__(self, primary: SiteServer, clock: SharedClock) -> None:
        self._primary = primary
        self._clock = clock
        self._history = defaultdict[Subject, list[tuple[int, object]]](lambda: [(0, None)])
        self.record()

    def record(self) -> None:
        """Call it after every request."""
        state = stored_state(self._primary)
        now_ms = self._clock.now_ms
        for subject in state.keys() | self._history.keys():
            history = self._history[subject]
            if history[-1][1] != state.get(subject):
                history.append((now_ms, state.get(subject)))

    def check(self, follower: SiteServer, complete_ms: int) -> None:
        """The follower has the last state of each subject before that time, or a later one."""
        state = stored_state(follower)
        for subject in state.keys() | self._history.keys():
            history = self._history[subject]
            settled = [value for made_ms, value in history if made_ms < complete_ms][-1]
            later = [value for made_ms, value in history if made_ms >= complete_ms]
            found = state.get(subject)
            assert found in (settled, *later), (subject, found, complete_ms, history)
