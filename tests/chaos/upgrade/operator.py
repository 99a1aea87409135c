"""An operator who changes users, policies and buckets at one node, and sees the change at another."""

import json
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from tests.chaos.upgrade.clients import client_of
from tests.support.wire.signer import Credentials

SEEN_SECONDS_MAX = 20.0
_READ = "s3:GetObject"


class Operator:
    """Makes administrative changes during an upgrade.

    `wrong`: a line for each change that failed, or that the other node did not see.
    """

    def __init__(self, credentials: Credentials) -> None:
        self.wrong: list[str] = []
        self._credentials = credentials
        self._rounds = 0

    def round(self, here: str, there: str) -> None:
        """Change at one endpoint, look at the other."""
        self._rounds += 1
        name = f"round-{self._rounds}"
        steps = (self._grant, self._hold, self._upload, self._session)
        s3 = client_of(here, self._credentials)
        self._try(name, "create bucket", lambda: s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True))
        self._try(name, "put", lambda: s3.put_object(Bucket=name, Key="one", Body=b"1"))
        for step in steps:
            self._try(name, step.__name__.strip("_"), lambda step=step: step(name, here, there))  # type: ignore[misc]

    def _try(self, name: str, what: str, step: Callable[[], Any]) -> None:
        try:
            step()
        except (BotoCoreError, ClientError, AssertionError) as error:
            self.wrong.append(f"{name}: {what}: {' '.join(str(error).split())[:300]}")

    # --- steps

    def _grant(self, name: str, here: str, there: str) -> None:
        """A new user is named in a bucket's policy; the grant works at the other node, and so does the bucket."""
        iam = client_of(here, self._credentials, "iam")
        arn = iam.create_user(UserName=name)["User"]["Arn"]
        key = iam.create_access_key(UserName=name)["AccessKey"]
        statement = {
            "Effect": "Allow",
            "Principal": {"AWS": arn},
            "Action": _READ,
            "Resource": f"arn:aws:s3:::{name}/*",
        }
        text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        client_of(here, self._credentials).put_bucket_policy(Bucket=name, Policy=text)
        user = client_of(there, Credentials(key["AccessKeyId"], key["SecretAccessKey"]))
        _eventually(lambda: user.get_object(Bucket=name, Key="one")["Body"].read() == b"1")
        owner = client_of(there, self._credentials)
        owner.put_object(Bucket=name, Key="two", Body=b"2")
        assert arn in owner.get_bucket_policy(Bucket=name)["Policy"]
        other = client_of(there, self._credentials, "iam")
        other.delete_access_key(UserName=name, AccessKeyId=key["AccessKeyId"])
        other.delete_user(UserName=name)

    def _hold(self, name: str, here: str, there: str) -> None:
        """A legal hold that was turned off."""
        s3, other = client_of(here, self._credentials), client_of(there, self._credentials)
        s3.put_object_legal_hold(Bucket=name, Key="one", LegalHold={"Status": "OFF"})
        assert "one" in [found["Key"] for found in other.list_objects_v2(Bucket=name)["Contents"]]
        assert other.get_object(Bucket=name, Key="one")["Body"].read() == b"1"

    def _upload(self, name: str, here: str, there: str) -> None:
        """An upload begun here, and completed there with all that the responses say."""
        s3, other = client_of(here, self._credentials), client_of(there, self._credentials)
        where = {"Bucket": name, "Key": "parts"}
        upload = s3.create_multipart_upload(**where)["UploadId"]
        part = s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=b"part")
        chosen = {"PartNumber": 1, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}
        other.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": [chosen]})
        assert s3.get_object(**where)["Body"].read() == b"part"

    def _session(self, name: str, here: str, there: str) -> None:
        """Temporary credentials of one node at the other."""
        issued = client_of(here, self._credentials, "sts").get_session_token()["Credentials"]
        keys = Credentials(issued["AccessKeyId"], issued["SecretAccessKey"])
        s3 = client_of(there, keys, token=issued["SessionToken"])
        _eventually(lambda: bool(s3.list_objects_v2(Bucket=name)["Contents"]))


def _eventually(check: Callable[[], bool]) -> None:
    """Nodes have a change within a second; a busy machine takes longer."""
    deadline = time.monotonic() + SEEN_SECONDS_MAX
    while time.monotonic() < deadline:
        with suppress(ClientError):
            if check():
                return
        time.sleep(0.1)
    check()
