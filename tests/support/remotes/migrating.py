"""Drives migrations into a real server through its admin API."""

import subprocess
from typing import Any

from app.cli.admin.client import AdminClient, AdminCredentials
from tests.support.server import Server
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials


class Operator:
    """Runs the bucket migration commands against a server.

    `s3`: a client of the server. `seconds`: how long a pass or a comparison may take.
    """

    def __init__(self, server: Server, seconds: float = 60) -> None:
        self._seconds = seconds
        self.server = server
        self.s3 = server.client()
        self._endpoint = f"http://127.0.0.1:{server.admin_port}"
        keys = AdminCredentials(server.credentials.access_key, server.credentials.secret_key)
        self.client = AdminClient(self._endpoint, keys, "us-east-1")
        self.request = self.client.request

    def cli(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """Run `zapfs admin ...`, whatever its exit status."""
        place = "--endpoint", self._endpoint, "--data-dir", str(self.server.data_dir), "--dev"
        return self.server.launch_raw(["admin", *words, *place])

    def add_remote(self, name: str, url: str, keys: Credentials, region: str = "us-east-1") -> None:
        secrets = {"access_key": keys.access_key, "secret_key": keys.secret_key}
        self.request("POST", "/v1/remotes", {"name": name, "url": url, "region": region, **secrets})

    def start(self, bucket: str, remote: str = "old", **options: bool) -> list[str]:
        """Start a migration with the bucket's name. Returns its notes."""
        wanted = {"name": bucket, "remote": remote, "buckets": [bucket], **options}
        remarks: list[str] = self.request("POST", "/v1/migrations", wanted)["buckets"][0]["remarks"]
        return remarks

    def status(self, name: str) -> Any:
        """Of the migration's only bucket."""
        return self.request("GET", f"/v1/migrations/{name}")["buckets"][0]

    def next_pass(self, name: str) -> Any:
        """The status after one more pass."""
        before = self.status(name)["passes"]
        self.request("POST", f"/v1/migrations/{name}/resume")
        assert eventually(lambda: self.status(name)["passes"] > before, self._seconds), self.status(name)
        return self.status(name)

    def verify(self, name: str) -> list[str]:
        """The differences."""
        report = self.request("POST", f"/v1/migrations/{name}/verify")
        assert eventually(lambda: self.request("GET", f"/v1/migrations/{name}/report")["ended"], self._seconds)
        report = self.request("GET", f"/v1/migrations/{name}/report")
        differences: list[str] = report["buckets"][0]["differences"]
        assert report["complete"] == (not differences), report
        return differences

    def finish(self, name: str, *, force: bool = False) -> None:
        self.request("POST", f"/v1/migrations/{name}/finish", {"force": force})
        assert eventually(lambda: self.status(name)["finished"], self._seconds), self.status(name)

    def read(self, bucket: str, key: str, **options: Any) -> bytes:
        data: bytes = self.s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()
        return data

    def keys(self, bucket: str) -> list[str]:
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return [each["Key"] for page in pages for each in page.get("Contents", ())]


def upload_parts(client: Any, bucket: str, key: str, parts: dict[int, bytes], **options: Any) -> bytes:
    """Upload an object in parts, by part number. Returns its data."""
    place = {"Bucket": bucket, "Key": key}
    place["UploadId"] = client.create_multipart_upload(**place, **options)["UploadId"]
    checksum = {name: value for name, value in options.items() if name == "ChecksumAlgorithm"}
    done = []
    for number, data in parts.items():
        response = client.upload_part(**place, PartNumber=number, Body=data, **checksum)
        kept = ("ETag", f"Checksum{checksum.get('ChecksumAlgorithm')}")
        done.append({"PartNumber": number, **{name: response[name] for name in kept if name in response}})
    client.complete_multipart_upload(**place, MultipartUpload={"Parts": done})
    return b"".join(parts.values())
