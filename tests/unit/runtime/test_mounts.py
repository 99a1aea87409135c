"""Mount tables."""

from pathlib import Path

import pytest

from app.runtime import mounts

TABLE = """\
/dev/sda1 / ext4 rw,relatime 0 0
filer:/srv /srv nfs4 rw,vers=4.2 0 0
/dev/sdb1 /srv/local xfs rw 0 0
//filer/share /my\\040share cifs rw 0 0
filer:/twice /twice nfs rw 0 0
/dev/sdc1 /twice ext4 rw 0 0
filer:/x /données nfs rw 0 0
a:b /pool fuse.mergerfs rw 0 0
"""


@pytest.mark.parametrize(
    ("path", "kind", "is_network", "may_be_shared"),
    [
        ("/", "ext4", False, False),
        ("/srvs/data", "ext4", False, False),
        ("/srv", "nfs4", True, True),
        ("/srv/zapfs/data", "nfs4", True, True),
        ("/srv/local/data", "xfs", False, False),
        ("/my share/data", "cifs", True, True),
        ("/twice/data", "ext4", False, False),
        ("/données/data", "nfs", True, True),
        ("/pool/data", "fuse.mergerfs", False, True),
    ],
)
def test_path_is_on_the_deepest_and_latest_mount(tmp_path, monkeypatch, path, kind, is_network, may_be_shared):
    monkeypatch.setattr(mounts, "MOUNTS", tmp_path / "mounts")
    mounts.MOUNTS.write_bytes(TABLE.encode())
    assert mounts.file_system_type(Path(path)) == kind
    assert (mounts.is_network_type(kind), mounts.may_be_shared(Path(path))) == (is_network, may_be_shared)


def test_fstab_may_have_comments_in_any_encoding_and_non_ascii_mount_points(tmp_path):
    fstab = tmp_path / "fstab"
    fstab.write_bytes(b"  # caf\xe9 /old\n\nUUID=1 / ext4\nUUID=2 none swap sw\n" + "UUID=3\t/données xfs\r\n".encode())
    assert mounts.mount_points(fstab) == [Path("/données")]
