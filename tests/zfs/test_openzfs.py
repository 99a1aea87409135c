"""ZapFS on real OpenZFS. `make zfs` prints the figures of docs/reference/disks.md."""

import pytest

from app.core.limits import MIB

pytestmark = pytest.mark.timeout(3_600)  # the first test includes the build

COMMITS_OF_A_WAIT = 3


def test_file_system_passes_the_checks_and_its_missing_features_are_detected(guest, dataset):
    assert guest.call("device_scenarios:probe_features", dataset()) == {
        "is ZFS": True,
        "unsuitable": "",
        "private files": True,
        "cache probe": False,
        "RWF_NOWAIT": False,
        "fallocate": True,
        "punch": True,
        "blocks beyond the end": False,
    }


def test_datasets_of_one_pool_count_as_one_disk(guest, dataset):
    found = guest.call("device_scenarios:describe_disks", dataset(), dataset())
    assert (found["file systems"], found["pools"]) == (2, 1)
    assert "2 devices share the disk or pool zfs tank" in found["warnings"][0]


@pytest.mark.parametrize("deletions", [300, 1_200])
def test_deletions_do_not_commit_the_pool_as_they_did_in_0_5_0(guest, dataset, release_0_5_0, deletions):
    before = guest.call("device_scenarios:count_commits", dataset(), deletions, 1, tree=release_0_5_0)
    now = guest.call("device_scenarios:count_commits", dataset(), deletions, 1)
    print(f"\n{deletions} deletions: 0.5.0 {before}, now {now}")
    assert before["lseek"] >= deletions
    assert now["deletion"] <= deletions // 100
    assert now["compaction"] <= COMMITS_OF_A_WAIT


def test_listing_during_uploads_does_not_commit_the_pool_as_it_did_in_0_5_0(guest, dataset, release_0_5_0):
    before = guest.call("device_scenarios:list_during_uploads", dataset(), tree=release_0_5_0)
    now = guest.call("device_scenarios:list_during_uploads", dataset())
    print(f"\n0.5.0 {before}, now {now}")
    assert before["listing"] > COMMITS_OF_A_WAIT
    assert now["listing"] == 0


@pytest.mark.parametrize("setting", ["recordsize=128K", "recordsize=1M"])
def test_space_of_deleted_fragments_returns(guest, dataset, setting):
    sizes = guest.call("device_scenarios:measure_space", dataset(setting), 100_000, 320, 2)
    print(f"\n{setting}: {sizes}")
    assert max(sizes["deleted"], sizes["compacted"]) < 0.6 * sizes["written"]
    assert sizes["gained"] == pytest.approx(sizes["written"] - sizes["compacted"], abs=2 * MIB)


def test_without_compression_only_compaction_frees_small_fragments(guest, dataset):
    """The manual requires compression for this reason."""
    sizes = guest.call("device_scenarios:measure_space", dataset("compression=off"), 100_000, 320, 2)
    assert sizes["deleted"] > 0.95 * sizes["written"]
    assert sizes["compacted"] < 0.8 * sizes["written"]


def test_uploads_and_deletions_in_the_intent_log_survive_a_power_failure(guest, dataset):
    directory = dataset()
    guest.call("device_scenarios:change_without_closing", directory)
    guest.cut_power()
    guest.boot()
    guest.run("zpool import -f -d /dev/vda1 tank")
    assert guest.call("device_scenarios:intact_fragments", directory) == [list(range(1, 240, 2))] * 2


def test_server_keeps_its_objects_after_sigkill(guest, dataset):
    sizes = [100, 100_000, 9 * MIB]
    assert guest.call("server_scenarios:survive_kill", dataset(), sizes) == sizes


def test_server_at_its_quota_rejects_uploads_until_objects_are_deleted(guest, dataset):
    assert 40 <= guest.call("server_scenarios:fill_up", dataset("quota=128M")) <= 48  # two copies, and the reserve
