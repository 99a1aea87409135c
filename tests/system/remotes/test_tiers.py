"""Tiers between two real servers: a lifecycle rule, reads, a restore, kill -9, fsck, and the commands."""

import json
import os
from pathlib import Path
from typing import Any

from tests.support.console_user import Person
from tests.support.refusals import refusal
from tests.support.server import DEVELOPMENT, Server
from tests.support.waiting import wait_until

RULE = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "old/"}}


def test_objects_go_to_another_server_and_come_back(server: Server, s3: Any, own_server: Any, tmp_path: Path) -> None:
    here_arguments = ["--lifecycle-day-s", "2", "--transition-bytes-min", "0", "--gc-interval-s", "1"]
    here: Server = own_server(arguments=here_arguments, workers=1)
    client = here.client()
    for bucket in ("cold", "vault"):
        s3.create_bucket(Bucket=bucket)
    (tmp_path / "secret").write_text(DEVELOPMENT.secret_key)
    secret = ["--access-key", DEVELOPMENT.access_key, "--secret-key-file", str(tmp_path / "secret")]
    here.admin("remote", "add", "there", server.endpoint, *secret, "--rate", "1MiB")
    here.admin("tier", "add", "COLD", "--remote", "there", "--bucket", "cold")
    here.admin("tier", "add", "VAULT", "--remote", "there", "--bucket", "vault", "--archive", "--hide-size")

    def there(bucket: str) -> int:
        return int(s3.list_objects_v2(Bucket=bucket)["KeyCount"])

    data = os.urandom(3 << 20)
    client.create_bucket(Bucket="photos")
    client.put_object(Bucket="photos", Key="old/big", Body=data)
    client.put_object(Bucket="photos", Key="stays", Body=b"here")
    rule = {**RULE, "Transitions": [{"Days": 1, "StorageClass": "COLD"}]}
    client.put_bucket_lifecycle_configuration(Bucket="photos", LifecycleConfiguration={"Rules": [rule]})
    wait_until(lambda: json.loads(here.admin("tier", "show", "COLD", "--json"))["objects"])
    here.kill()  # while it sends
    here.start()
    client = here.client()
    wait_until(lambda: client.head_object(Bucket="photos", Key="old/big").get("StorageClass") == "COLD")
    wait_until(lambda: there("cold") == 1)
    assert client.get_object(Bucket="photos", Key="old/big", Range="bytes=3000000-")["Body"].read() == data[3_000_000:]

    client.put_object(Bucket="photos", Key="safe", Body=b"secret", StorageClass="VAULT", ServerSideEncryption="AES256")
    wait_until(lambda: there("vault") == 1)
    assert refusal(client.get_object, Bucket="photos", Key="safe") == "InvalidObjectState"
    # The remote has the object before the move is committed, and the size is hidden only afterwards.
    wait_until(lambda: client.head_object(Bucket="photos", Key="safe")["ContentLength"] == 0)
    page = Person(here, here.credentials).get("buckets/photos/object?key=safe")
    assert (page.status_code, "(6 bytes)" in page.text, "The object is archived" in page.text) == (200, True, True)
    client.restore_object(Bucket="photos", Key="safe", VersionId="null", RestoreRequest={"Days": 10})  # 20 s
    wait_until(lambda: 'ongoing-request="false"' in client.head_object(Bucket="photos", Key="safe").get("Restore", ""))
    asked = {"Bucket": "photos", "Prefix": "safe", "OptionalObjectAttributes": ["RestoreStatus"]}
    for (listed,) in (client.list_objects_v2(**asked)["Contents"], client.list_object_versions(**asked)["Versions"]):
        assert listed["RestoreStatus"].keys() == {"IsRestoreInProgress", "RestoreExpiryDate"}
        assert listed["RestoreStatus"]["IsRestoreInProgress"] is False
    assert client.get_object(Bucket="photos", Key="safe")["Body"].read() == b"secret"
    wait_until(lambda: "Restore" not in client.head_object(Bucket="photos", Key="safe"))
    assert refusal(client.get_object, Bucket="photos", Key="safe") == "InvalidObjectState"
    client.delete_object(Bucket="photos", Key="old/big")
    wait_until(lambda: there("cold") == 0)
    assert here.fsck().returncode == 0
