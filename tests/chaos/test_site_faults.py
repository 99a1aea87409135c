"""Two real servers: a follower that is unfit, a primary that is rolled back, and a link that changes."""

import shutil
import subprocess
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from tests.support.certificates import Authority
from tests.support.in_process_server import noise
from tests.support.sites.real_sites import ServerSite, running_pair
from tests.support.sites.relay import Relay
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(900)


def overwrite_on_disk(site, data: bytes) -> None:
    (path,) = (
        each for each in (site.server.data_dir / "chunks").rglob("*") if each.is_file() and data in each.read_bytes()
    )
    with path.open("r+b") as file:
        file.seek(path.read_bytes().index(data))
        file.write(bytes(len(data)))


def read(site, keys, key: str) -> bytes | None:
    try:
        return site.s3(keys).get_object(Bucket="photos", Key=key)["Body"].read()
    except ClientError:
        return None


def test_a_damaged_follower_repairs_itself_and_one_without_a_storage_class_needs_consent(tmp_path):
    with running_pair(tmp_path, ServerSite(tmp_path, "a", "--storage-classes", "FAST")) as pair:
        a, b = pair.a, pair.b
        at_a = a.s3(a.root)
        at_a.create_bucket(Bucket="photos")
        at_a.put_object(Bucket="photos", Key="k", Body=noise(50_000))
        upload = {"Bucket": "photos", "Key": "parts"}
        upload["UploadId"] = at_a.create_multipart_upload(**upload)["UploadId"]
        b.zapfs(*pair.following(a))

        pair.cut()
        b.server.stop()
        overwrite_on_disk(b, noise(50_000)[1_000:1_032])
        b.start()
        assert read(b, a.root, "k") is None
        b.await_status(lambda status: any("unreadable" in each for each in status["obstacles"]))
        pair.restore()
        wait_until(lambda: read(b, a.root, "k") == noise(50_000), 120, describe=b.log_tail, interval_s=1)

        lacking = ["settings of the primary that the follower lacks: storage class FAST"]
        a.await_status(lambda status: status["obstacles"] == lacking)
        assert "follower_unfit" in a.condition_codes()
        switch = "backup", "promote", "--address", b.link.url, "--site-ca-file", pair.ca_file
        refusal = b.zapfs(*switch, code=1)
        assert "storage class FAST" in refusal
        assert "no write is lost" not in refusal
        assert "multipart uploads" in b.zapfs(*switch, "--allow", "unavailable")
        at_a.abort_multipart_upload(**upload)


def test_a_new_address_and_certificate_need_no_pairing_and_a_rolled_back_primary_is_demoted(tmp_path):
    with running_pair(tmp_path) as pair:
        a, b = pair.a, pair.b
        a.s3(a.root).create_bucket(Bucket="photos")
        b.zapfs(*pair.following(a))
        (tmp_path / "new").mkdir()
        authority = Authority(tmp_path / "new")
        with closing(Relay(a.addresses, authority.write(tmp_path / "new", "sites", "127.0.0.1"))) as moved:
            a.link.cut()
            assert "--site-ca-file" in b.zapfs("backup", "follow", moved.url, code=1)
            assert "complete up to" in b.zapfs("backup", "follow", moved.url, "--site-ca-file", authority.path)
            b.await_complete()

            a.server.stop()
            subprocess.run(["cp", "-a", a.server.data_dir, tmp_path / "image"], check=True)
            a.start()
            b.await_complete()
            pair.switch_to(b)
            a.server.stop()
            shutil.rmtree(a.server.data_dir)
            (tmp_path / "image").rename(a.server.data_dir)
            a.start()
            a.await_status(lambda status: status["role"] == "former")
        with pytest.raises(ClientError, match="ReadOnlySite"):
            a.s3(a.root).put_object(Bucket="photos", Key="stray")
        b.s3(a.root).put_object(Bucket="photos", Key="k", Body=b"data")
        a.zapfs(*pair.following(b))
        assert read(a, a.root, "k") == b"data"
