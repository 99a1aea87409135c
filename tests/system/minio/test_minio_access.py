"""The same requests to a real MinIO and to ZapFS, after the import of its users and the migration of its buckets."""

import base64
import hashlib
import json
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.server import Server
from tests.support.waiting import eventually
from tests.support.wire.connection import Answer, Connection, RawClient
from tests.support.wire.signer import Credentials


def statement(effect, actions, *resources, **more):
    arns = [f"arn:aws:s3:::{resource}" for resource in resources]
    return {"Effect": effect, "Action": [f"s3:{action}" for action in actions.split()], "Resource": arns, **more}


def allow(actions, *resources, **more):
    return statement("Allow", actions, *resources, **more)


def deny(actions, *resources, **more):
    return statement("Deny", actions, *resources, **more)


ALL = allow("*", "*")
HOME = "app/home/${aws:username}/*"
POLICIES = {
    "no-secrets": [ALL, deny("GetObject DeleteObject", "app/secret/*")],
    "no-app": [ALL, deny("*", "app/*")],
    "objects-of-app": [allow("*", "app/*")],
    "bucket-only": [allow("*", "app")],
    "folder": [allow("*", "app/secret/*")],
    "usual": [allow("GetObject PutObject DeleteObject", "app/*"), allow("ListBucket", "app")],
    "version-actions": [allow("GetObjectVersion DeleteObjectVersion ListBucketVersions *VersionTagging", "app/*")],
    "no-version-read": [ALL, deny("GetObjectVersion", "app/*")],
    "no-version-delete": [ALL, deny("DeleteObjectVersion", "app/*")],
    "no-tagging": [ALL, deny("GetObjectTagging PutObjectTagging DeleteObjectTagging", "*")],
    "no-policy": [ALL, deny("GetBucketPolicy PutBucketPolicy", "app")],
    "wildcards": [allow("Get* List*", "a*")],
    "suffix": [allow("*", "*pp")],
    "home": [
        allow("*", HOME),
        allow("ListBucket", "app", Condition={"StringLike": {"s3:prefix": ["home/${aws:username}/*"]}}),
    ],
    "no-home": [ALL, deny("GetObject", "app/home/${aws:userid}/*")],
    "current-only": [ALL, deny("DeleteObject", "*", Condition={"StringNotEquals": {"s3:versionid": [""]}})],
    "any-referer": [ALL, deny("GetObject", "*", Condition={"StringLike": {"aws:Referer": ["*"]}})],
    "by-tag": [allow("GetObject", "app/*", Condition={"StringEquals": {"s3:ExistingObjectTag/level": ["open"]}})],
    "all-by-tag": [allow("Get*", "app/*", Condition={"StringEquals": {"s3:ExistingObjectTag/level": ["open"]}})],
    "no-any-action": [ALL, deny("", "app/secret/*") | {"Action": ["*"]}],
    "no-object-action": [ALL, deny("", "app/secret/*") | {"Action": ["*Tagging"]}],
    "tag-keys": [
        allow("PutObject", "app/*", Condition={"ForAnyValue:StringNotEquals": {"s3:RequestObjectTagKeys": ["level"]}})
    ],
    "short-pages": [allow("ListBucket", "app", Condition={"NumericNotEquals": {"s3:max-keys": ["1000"]}})],
    "large": [allow("GetObject", "app/*", *(f"other/{'x' * 60}{n}/*" for n in range(90))), deny("*", "app/secret/*")],
}
USERS = {
    **{f"u-{name}": [name] for name in POLICIES},
    **{f"u-{name}": [name] for name in ("readonly", "writeonly", "readwrite")},
    "ann@example.com": ["home"],
    "Bob": ["home"],
    "bob": ["home"],
    "u-many": [*(name for name in POLICIES if not name.startswith("no-")), "no-secrets"],
    "u-disabled": ["readwrite"],
    "u-of-disabled-group": ["readwrite"],
    "u-hr": [],
    "u-finance": [],
    "u-nothing": [],
}
GROUPS = {"人事": ("u-hr", "folder"), "财务": ("u-finance", "bucket-only"), "off": ("u-of-disabled-group", "usual")}
SERVICE_ACCOUNTS = {
    "s-ann": ("ann@example.com", None),
    "s-bob": ("bob", [allow("GetObject", HOME)]),
    "s-no-home": ("u-no-home", None),
    "s-narrow": ("u-no-secrets", [allow("GetObject DeleteObject", "*")]),
    "s-group": ("u-hr", None),
    "s-root": (ROOT_KEYS.access_key, None),
    "s-root-narrow": (ROOT_KEYS.access_key, [ALL, deny("GetObject", "app/secret/*")]),
}
EVERYBODY = {"Principal": {"AWS": ["*"]}}
BUCKET_POLICY = [
    allow("GetObject PutObject", "pub/*", **EVERYBODY),
    allow("ListBucket", "pub", **EVERYBODY),
    deny("*", "pub/secret/*", **EVERYBODY),
    allow("DeleteObject", "pub/*", Principal={"AWS": ["u-nothing"]}),
]
FOLDERS = [
    *("app/data", "app/secret", "pub/data", "pub/secret"),
    *(f"app/home/{name}" for name in ("ann@example.com", "Bob", "bob", "s-ann", "u-no-home")),
]
ANONYMOUS, ROOT = "anonymous", "root"
CALLERS_OF_PUBLIC_BUCKET = (ANONYMOUS, ROOT, "u-nothing", "u-readwrite", "u-usual", "u-no-app")
TAGS = b"<Tagging><TagSet><Tag><Key>level</Key><Value>open</Value></Tag></TagSet></Tagging>"


class Request(NamedTuple):
    method: str
    target: str
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""


def with_body(method, target, body):
    return Request(method, target, (("content-md5", base64.b64encode(hashlib.md5(body).digest()).decode()),), body)


def requests(upload_ids) -> Iterator[tuple[str, Request]]:
    """No request changes what a later one is allowed. `upload_ids`: by folder."""
    for folder in FOLDERS:
        path = f"/{folder}".replace("@", "%40")
        yield f"get {folder}", Request("GET", f"{path}/k")
        if "/home/" in folder:
            yield f"list {folder}", Request("GET", f"/app?prefix={path[5:].replace('/', '%2F')}%2F")
            continue
        upload = f"{path}/upload?uploadId={upload_ids[folder]}"
        deletion = f"<Delete><Object><Key>{folder[4:]}/gone</Key><VersionId>null</VersionId></Object></Delete>"
        for name, request in {
            "get version": Request("GET", f"{path}/k?versionId=null"),
            "head version": Request("HEAD", f"{path}/k?versionId=null"),
            "attributes": Request("GET", f"{path}/k?attributes", (("x-amz-object-attributes", "ETag"),)),
            "get tags": Request("GET", f"{path}/k?tagging"),
            "get version tags": Request("GET", f"{path}/k?tagging&versionId=null"),
            "put tags": with_body("PUT", f"{path}/k?tagging", TAGS),
            "put tags as upload": Request("PUT", f"{path}/k?tagging", (("x-amz-tagging", "level=open"),), TAGS),
            "delete version tags": Request("DELETE", f"{path}/untagged?tagging&versionId=null"),
            "get acl": Request("GET", f"{path}/k?acl"),
            "put": Request("PUT", f"{path}/new"),
            "put with tags": Request("PUT", f"{path}/new", (("x-amz-tagging", "level=open&a=b"),)),
            "copy version": Request("PUT", "/app/data/new", (("x-amz-copy-source", f"{path}/k?versionId=null"),)),
            "delete": Request("DELETE", f"{path}/gone"),
            "delete version": Request("DELETE", f"{path}/gone?versionId=null"),
            "delete versions": with_body("POST", f"{path[:4]}?delete", deletion.encode()),
            "list parts": Request("GET", upload),
            "complete": Request("POST", upload, body=b"<CompleteMultipartUpload></CompleteMultipartUpload>"),
        }.items():
            yield f"{name} {folder}", request
    for bucket in ("app", "pub"):
        yield f"head {bucket}", Request("HEAD", f"/{bucket}")
        for query in ("list-type=2", "max-keys=5", "versions", "uploads", "location", "versioning", "policy", "acl"):
            yield f"{query} {bucket}", Request("GET", f"/{bucket}?{query}")
        yield f"put bucket tags {bucket}", with_body("PUT", f"/{bucket}?tagging", TAGS)
        yield f"delete bucket {bucket}", Request("DELETE", f"/{bucket}")


def send(client: RawClient, connection: Connection, request: Request, *, signed: bool) -> Answer:
    headers = dict(request.headers)
    if signed:
        return client.on(connection, request.method, request.target, request.body, headers)
    headers |= {"host": connection.authority, "content-length": str(len(request.body))}
    connection.send_head(request.method, request.target, headers)
    connection.send_tolerant(request.body)
    return connection.answer(request.method)


def is_allowed(response: Answer) -> bool:
    """DeleteObjects reports a refusal in a response with status 200."""
    assert response.status < 500, response
    return response.status != 403 and not (response.status == 200 and b"<Error>" in response.body)


def keys_of(name: str) -> Credentials:
    return Credentials(name, f"secret-of-{name}")


def allowed_requests(port: int, root: Credentials, s3) -> set[tuple[str, str]]:
    """(caller, request) of all that the server allows."""
    upload_ids = {each: s3.create_multipart_upload(Bucket=each[:3], Key=f"{each[4:]}/upload") for each in FOLDERS}
    matrix = list(requests({folder: response["UploadId"] for folder, response in upload_ids.items()}))
    found = set()
    for caller in (*USERS, *SERVICE_ACCOUNTS, ANONYMOUS, ROOT):
        client = RawClient("127.0.0.1", port, root if caller == ROOT else keys_of(caller))
        for name, request in matrix:
            if " pub" in name and caller not in CALLERS_OF_PUBLIC_BUCKET:
                continue
            with client.connect() as connection:  # MinIO closes a connection after some errors
                if is_allowed(send(client, connection, request, signed=caller != ANONYMOUS)):
                    found.add((caller, name))
    return found


def document(statements):
    return {"Version": "2012-10-17", "Statement": statements}


def populate(minio: MinioServer) -> None:
    """MinIO reads all identities from one archive, which is faster than a command for each, and exports its own."""
    files = {
        "policies": {name: document(statements) for name, statements in POLICIES.items()},
        "users": {name: {"secretKey": keys_of(name).secret_key, "status": "enabled"} for name in USERS},
        "groups": {name: {"version": 1, "status": "enabled", "members": [user]} for name, (user, _) in GROUPS.items()},
        "svcaccts": {
            name: {
                "parent": parent,
                "accessKey": name,
                "secretKey": keys_of(name).secret_key,
                "status": "on",
                **({"sessionPolicy": document(statements)} if statements else {}),
            }
            for name, (parent, statements) in SERVICE_ACCOUNTS.items()
        },
        "user_mappings": {name: {"policy": ",".join(policies)} for name, policies in USERS.items() if policies},
        "group_mappings": {name: {"policy": policy} for name, (_, policy) in GROUPS.items()},
    }
    with zipfile.ZipFile(minio.directory / "seed.zip", "w") as archive:
        for name, content in files.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(content))
    minio.mc("admin", "cluster", "iam", "import", ALIAS, "seed.zip")
    minio.mc("admin", "user", "disable", ALIAS, "u-disabled")
    minio.mc("admin", "group", "disable", ALIAS, "off")
    minio.mc("admin", "cluster", "iam", "export", ALIAS)
    s3 = minio.client()
    for bucket in ("app", "pub"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_policy(Bucket="pub", Policy=json.dumps(document(BUCKET_POLICY)))
    for folder in FOLDERS:
        level = "closed" if "/home/" in folder else "open"
        s3.put_object(Bucket=folder[:3], Key=f"{folder[4:]}/k", Body=b"text", Tagging=f"level={level}")
        s3.put_object(Bucket=folder[:3], Key=f"{folder[4:]}/untagged", Body=b"text")


class Stores(NamedTuple):
    minio: MinioServer
    zapfs: Server
    archive: str


@pytest.fixture(scope="module")
def stores(tmp_path_factory) -> Iterator[Stores]:
    directory = tmp_path_factory.mktemp("access")
    with MinioServer(directory / "minio") as minio, Server(directory / "data", workers=1, dev=True) as zapfs:
        populate(minio)
        yield Stores(minio, zapfs, str(minio.directory / f"{ALIAS}-iam-info.zip"))


def test_an_incomplete_import_exits_with_1(stores):
    endpoint = f"http://127.0.0.1:{stores.zapfs.admin_port}"
    done = stores.zapfs.launch_raw(["admin", "import", stores.archive, "--dry-run", "--endpoint", endpoint, "--dev"])
    assert done.returncode == 1
    assert "incomplete: service account s-root is skipped" in done.stdout


def migrate(stores: Stores) -> None:
    minio, zapfs, _ = stores
    (secret := minio.directory / "secret").write_text(ROOT_KEYS.secret_key)
    zapfs.admin(
        "remote", "add", "old", minio.endpoint, "--access-key", ROOT_KEYS.access_key, "--secret-key-file", str(secret)
    )
    zapfs.admin("migrate", "start", "all", "--from", "old")
    assert eventually(lambda: "text" in str(zapfs.raw().call("GET", "/pub/data/k").body))


def test_every_caller_has_the_same_access_as_at_minio(stores):
    minio, zapfs, archive = stores
    zapfs.admin("import", archive, "--root-user", ROOT_KEYS.access_key)
    migrate(stores)
    assert eventually(lambda: zapfs.raw(keys_of("s-root-narrow")).call("GET", "/app/data/k").status == 200)
    with ThreadPoolExecutor(2) as pool:
        at_minio = pool.submit(allowed_requests, minio.port, ROOT_KEYS, minio.client())
        here = allowed_requests(zapfs.s3_port, zapfs.credentials, zapfs.client())
    there = at_minio.result()
    assert sorted(here - there) == []
    # MinIO lets a bulk deletion destroy versions that a Deny on s3:versionid protects.
    assert {(caller, request.rpartition(" ")[0]) for caller, request in there - here} == {
        ("u-current-only", "delete versions"),
        ("u-many", "delete versions"),
    }
    assert ("u-usual", "delete version app/data") in there
    assert {("s-root-narrow", "get app/data"), ("s-ann", "get app/home/ann@example.com")} <= there
    assert ("s-root-narrow", "get app/secret") not in there
    assert ("u-no-secrets", "get version app/secret") not in there
