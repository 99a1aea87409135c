"""The categories of used space, from given measurements."""

from hypothesis import given
from hypothesis import strategies as st

from app.core.space.measurements import (
    BACKLOG,
    COMPACTION,
    DEVICE,
    DeviceBlocks,
    FileSystemSpace,
    LiveData,
    MetadataSpace,
    PendingSpace,
)
from app.core.space.report import SpaceSummary, account


def disk(name, used, free=50):
    return FileSystemSpace(name, name, used, free)


def test_each_byte_is_in_one_category():
    devices = {name: DeviceBlocks(disk(name, 1_000), 500, 20, 3, 7, 10, 1) for name in "ab"}
    metadata = [MetadataSpace("a", 40), MetadataSpace("ssd", 300)]
    report = account(devices, LiveData(400, 800), [PendingSpace(BACKLOG, 150)], metadata)
    assert report.summary == SpaceSummary(400, 440, 156, 362, 50 + 14)
    assert report.pending == (PendingSpace(BACKLOG, 150), PendingSpace(COMPACTION, 6))
    assert (report.used_bytes, report.other_bytes, report.external_metadata_bytes) == (2_000, 880, 302)


def test_shared_file_system_is_counted_once():
    devices = {name: DeviceBlocks(disk("shared", 1_000), 300) for name in "ab"}
    report = account(devices, LiveData(300, 600), [], [])
    assert (report.used_bytes, report.free_bytes, report.other_bytes) == (1_000, 50, 400)
    assert not report.summary.unexplained_bytes


def test_datasets_of_one_pool_share_only_their_free_space():
    devices = {name: DeviceBlocks(FileSystemSpace(name, "pool", 300, 50), 300) for name in "ab"}
    report = account(devices, LiveData(300, 600), [], [])
    assert (report.used_bytes, report.free_bytes) == (600, 50)


def test_unreachable_device_is_unknown_and_its_backlog_is_in_no_total():
    devices = {"a": DeviceBlocks(disk("a", 400), 400), "b": None}
    waiting = PendingSpace(DEVICE, 90, holder="b", counted=False)
    report = account(devices, LiveData(400, 800), [waiting], [])
    assert report.summary == SpaceSummary(400, estimated=True, unreachable_devices=1)
    assert (report.unreachable, report.pending) == (("b",), (waiting,))


sizes = st.integers(0, 10**15)


@given(
    st.lists(st.none() | st.tuples(st.sampled_from("xy"), st.tuples(*[sizes] * 6)), max_size=4),
    st.fixed_dictionaries({"x": sizes, "y": sizes}),
    st.tuples(sizes, sizes),
    st.lists(st.tuples(sizes, st.booleans()), max_size=3),
)
def test_categories_are_never_negative_and_add_up_however_the_sources_disagree(devices, used, live, pending):
    report = account(
        {
            str(at): found and DeviceBlocks(disk(found[0], used[found[0]]), *found[1])
            for at, found in enumerate(devices)
        },
        LiveData(live[0], sum(live)),
        [PendingSpace(BACKLOG, size, counted=counted) for size, counted in pending],
        [MetadataSpace("x", 5)],
    )
    summary = report.summary
    parts = [summary.live_bytes, summary.overhead_bytes, summary.pending_bytes, summary.metadata_bytes]
    parts += [summary.unexplained_bytes, report.other_bytes]
    assert min(parts) >= 0
    assert sum(parts) - report.external_metadata_bytes - report.file_system_saved_bytes == report.used_bytes
