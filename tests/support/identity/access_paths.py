"""Every way to read or write an object. Each tells by its effect whether the caller was allowed."""

import json
import re
from functools import cached_property
from html import unescape

import requests
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from tests.support.console_user import Person
from tests.support.server import Server, sdk_client
from tests.support.wire import signer

DATA = b"data"
TAGS = "class=secret"
READ, WRITE, DELETE, LIST, TAG = "get", "put", "delete", "list", "tag"
LISTED_KEY = "listed"  # every watcher may list it, so its event shows that earlier ones were withheld
PATHS = {}
"""Name of a method of Paths -> the plain S3 requests that it stands for."""


def like(*plain):
    def register(method):
        PATHS[method.__name__] = plain
        return method

    return register


class Paths:
    """One caller and its versioned bucket. A path gets a key of its own, whose object has DATA and TAGS, and is in the
    snapshot "saved" and in the backup."""

    def __init__(self, server: Server, root, bucket: str, keys: tuple[str, ...]) -> None:
        self.server, self.root, self.bucket, self.keys = server, root, bucket, keys
        self.backup = str(server.data_dir.parent / "backup")
        self._first_link = ""

    @cached_property
    def s3(self):
        keys = dict(zip(("aws_access_key_id", "aws_secret_access_key", "aws_session_token"), self.keys, strict=False))
        return sdk_client("s3", endpoint_url=self.server.endpoint, region_name="us-east-1", **keys)

    @property
    def paths(self):
        return [name for name in PATHS if len(self.keys) == 2 or not name.startswith("console")]

    def attempt(self, name: str, key: str) -> bool:
        try:
            return bool(getattr(self, name)(key))
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
                raise
        except requests.HTTPError as error:
            assert error.response.status_code == 403, (name, error.response.text)  # noqa: PT017
        return False

    def store(self, key):
        self.root.put_object(**self.at(key), Body=DATA, Tagging=TAGS)

    def at(self, key):
        return {"Bucket": self.bucket, "Key": key}

    def exists(self, key, bucket=""):
        return self.root.list_objects_v2(Bucket=bucket or self.bucket, Prefix=key)["KeyCount"] > 0

    def _send(self, auth, service, url, body=None):
        request = AWSRequest("GET" if body is None else "POST", url, data="" if body is None else json.dumps(body))
        auth(Credentials(*self.keys), service, "us-east-1").add_auth(request)
        options = {"data": request.data, "headers": dict(request.headers), "stream": service == "s3"}
        response = requests.request(request.method, url, timeout=60, **options)
        response.raise_for_status()
        return response

    def admin(self, path, body=None):
        return self._send(SigV4Auth, "zapfs", f"{self.server.console}/v1/{path}", body).json()

    def _finish(self, path, **body):
        job = self.admin(path, body)
        assert self.admin(f"jobs/{job['id']}?wait=30")["finished"]

    def _job(self, operation, **body):
        self._finish("jobs", operation=operation, bucket=self.bucket, **body)

    def _search(self, key, **conditions):
        return self.admin(f"buckets/{self.bucket}/search", {"prefix": key, "filter": conditions})["objects"]

    # --- plain requests

    @like(READ)
    def get(self, key):
        return self.s3.get_object(**self.at(key))["Body"].read() == DATA

    @like(WRITE)
    def put(self, key):
        return self.s3.put_object(**self.at(key), Tagging=TAGS)

    @like(DELETE)
    def delete(self, key):
        return self.s3.delete_object(**self.at(key))

    @like(LIST)
    def list(self, key):
        return self.s3.list_objects_v2(Bucket=self.bucket, Prefix=key)["KeyCount"]

    @like(TAG)
    def tag(self, key):
        return self.s3.put_object_tagging(**self.at(key), Tagging={"TagSet": [{"Key": "class", "Value": "secret"}]})

    # --- other S3 requests

    @like(READ)
    def presigned(self, key):
        return requests.get(self.s3.generate_presigned_url("get_object", self.at(key)), timeout=60).content == DATA

    @like(WRITE)
    def form(self, key):
        fields = {"x-amz-tagging": TAGS}
        form = self.s3.generate_presigned_post(self.bucket, key, dict(fields), [fields])
        return requests.post(form["url"], form["fields"], files={"file": DATA}, timeout=60).ok

    @like(READ, WRITE)
    def copy(self, key):
        return self.s3.copy_object(**self.at(f"to/{key}"), CopySource=self.at(key))

    @like(READ, WRITE)
    def copy_part(self, key):
        upload = self.root.create_multipart_upload(**self.at(key), Tagging=TAGS)["UploadId"]
        return self.s3.upload_part_copy(**self.at(key), UploadId=upload, PartNumber=1, CopySource=self.at(key))

    @like(WRITE)
    def append(self, key):
        target = {"Bucket": f"{self.bucket}-plain", "Key": key, "Body": DATA}
        self.root.put_object(**target, Tagging=TAGS)
        return self.s3.put_object(**target, WriteOffsetBytes=len(DATA))

    @like(READ, WRITE, DELETE)
    def rename(self, key):
        return self.s3.rename_object(**self.at(f"to/{key}"), RenameSource=key)

    @like(DELETE)
    def bulk_delete(self, key):
        return "Deleted" in self.s3.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": key}]})

    @like(LIST, READ)
    def tags_in_listing(self, key):
        url = f"{self.server.endpoint}/{self.bucket}?list-type=2&metadata=true&prefix={key}"
        return "secret" in self._send(S3SigV4Auth, "s3", url).text

    @like(LIST)
    def watch(self, key):
        url = f"{self.server.endpoint}/{self.bucket}?events=s3%3AObjectCreated%3A%2A"
        with self._send(S3SigV4Auth, "s3", url) as stream:
            self.store(key)
            self.store(LISTED_KEY)
            return key.encode() in next(line for line in stream.iter_lines(None) if b'"key"' in line)

    # --- snapshots and backups

    @cached_property
    def alias(self):
        return self.admin(f"buckets/{self.bucket}/snapshots")["snapshots"][0]["alias"]

    @like(READ)
    def snapshot_get(self, key):
        return self.s3.get_object(Bucket=self.alias, Key=key)["Body"].read() == DATA

    @like(LIST)
    def snapshot_list(self, key):
        return self.s3.list_objects_v2(Bucket=self.alias, Prefix=key)["KeyCount"]

    @like(READ, WRITE)
    def snapshot_copy(self, key):
        return self.s3.copy_object(**self.at(key), CopySource={"Bucket": self.alias, "Key": key})

    @like(LIST)
    def snapshot_diff(self, key):
        self.root.delete_object(**self.at(key))
        return self.admin(f"buckets/{self.bucket}/snapshots/saved/diff?prefix={key}")["changes"]

    @like(LIST, READ, WRITE)
    def snapshot_restore(self, key):
        self.root.delete_object(**self.at(key))
        self._finish(f"buckets/{self.bucket}/restore", snapshot="saved", keys=[key])
        return self.exists(key)

    @like(LIST, READ, WRITE)
    def clone(self, key):
        target = f"{self.bucket}-{key}"
        self._finish(f"buckets/{self.bucket}/clone", snapshot="saved", target_bucket=target)
        return self.exists(key, target)

    @like(LIST)
    def backup_list(self, key):
        return self.admin(
            "server-backups/contents", {"destination": self.backup, "bucket": self.bucket, "prefix": key}
        )["objects"]

    @like(LIST, READ, WRITE)
    def backup_restore(self, key):
        self.root.delete_object(**self.at(key))
        self._finish("server-backups/restore", destination=self.backup, bucket=self.bucket, keys=[key])
        return self.exists(key)

    # --- searches

    @like(LIST)
    def find(self, key):
        return self._search(key)

    @like(LIST, READ)
    def find_by_type(self, key):
        return self._search(key, content_type="*/*")

    @like(LIST, READ)
    def find_by_tag(self, key):
        return self._search(key, tags={"class": "secret"})

    @like(LIST)
    def folder_sizes(self, key):
        return self.admin(f"buckets/{self.bucket}/folder-sizes?prefix={key}")["folders"]

    # --- the console, at which only long-term keys sign in

    @cached_property
    def person(self):
        return Person(self.server, signer.Credentials(*self.keys))

    @like(READ)
    def console_download(self, key):
        return self.person.get(f"buckets/{self.bucket}/content?key={key}").content == DATA

    def share(self, key):
        """The links on the page that shares an object."""
        page = self.person.fill(f"{self.bucket}/object/share", key=key, seconds="3600")
        return [unescape(link) for link in re.findall(r'data-copy="(http[^"]*Signature[^"]*)"', page.text)]

    @like(READ)
    def console_share(self, key):
        return any(requests.get(link, timeout=60).content == DATA for link in self.share(key))

    @like(READ)
    def console_earlier_link(self, key):
        self._first_link = self._first_link or self.share(key)[0]
        return requests.get(self._first_link, timeout=60).content == DATA

    @like(LIST)
    def console_list(self, key):
        return key in self.person.get(f"buckets/{self.bucket}?begins={key[:-1]}").text

    @like(DELETE)
    def console_delete(self, key):
        self.person.fill(f"{self.bucket}/delete/start", prefix="", key=key)
        return not self.exists(key)

    # --- jobs

    @like(LIST, DELETE)
    def job_delete(self, key):
        self._job("delete", prefixes=[key])
        return not self.exists(key)

    @like(LIST, DELETE)
    def job_delete_versions(self, key):
        self._job("delete-versions", keys=[key])
        return not self.exists(key)

    @like(LIST, DELETE)
    def job_undelete(self, key):
        self.root.delete_object(**self.at(key))
        self._job("undelete", keys=[key])
        return self.exists(key)

    @like(READ, WRITE)
    def job_copy(self, key):
        self._job("copy", keys=[key], to="to/")
        return self.exists(f"to/{key}")

    @like(READ, WRITE, DELETE)
    def job_move(self, key):
        self._job("move", keys=[key], target_bucket=f"{self.bucket}-plain")
        return self.exists(key, f"{self.bucket}-plain")

    @like(TAG)
    def job_tag(self, key):
        self._job("tag", keys=[key], tags={"new": "tag"})
        return len(self.root.get_object_tagging(**self.at(key))["TagSet"]) == 2
