"""Every S3 condition key crossed with every operation: a policy sees the values that an action uses, and no others.

A new condition key, S3 operation or job fails here until it is classified in the tables below.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from inspect import getsource
from itertools import count, dropwhile
from pathlib import Path
from typing import NamedTuple

import pytest

import app
from app.core.model import Attributes, ObjectLock, Version, Versioning
from app.core.policy.conditions import S3_KEYS
from app.core.policy.document import S3_ACTIONS
from app.core.policy.s3_context import AnyObjectContext
from app.core.s3 import acl, operations
from app.core.s3.replication import REPLICA_HEADER, replica_header
from app.core.s3.versions import version_text
from app.services.auth import authorization
from app.services.jobs import plans, records
from app.services.s3.buckets import NewBucket
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.in_process_s3 import InProcessS3, with_query
from tests.support.in_process_server import OTHER, OWNER
from tests.support.job_server import SSE_C, SSE_KMS, JobServer

Keys = Mapping[str, str]

# --- The keys

UNTIL = "2027-01-25T08:00:00.000Z"  # ten days from the server's time
GRANTEE = f'id="{OTHER.canonical_id}"'
ETAG = '"8d777f385d3dfec8815d20f7496026dc"'  # of b"data"


class Carrier(NamedTuple):
    """The headers and parameters with which a request states some keys, and the values that they then have."""

    keys: Keys
    headers: Mapping[str, str] = {}
    query: Mapping[str, str] = {}


def header(name: str, value: str) -> Carrier:
    return Carrier({f"s3:{name}": value}, {name: value})


def tag_keys(name: str, value: str) -> Keys:
    return {
        **dict.fromkeys((f"s3:requestobjecttag/{name}", f"aws:requesttag/{name}"), value),
        **dict.fromkeys(("s3:requestobjecttagkeys", "aws:tagkeys"), name),
    }


RETENTION = {
    "s3:object-lock-mode": "GOVERNANCE",
    "s3:object-lock-retain-until-date": UNTIL,
    "s3:object-lock-remaining-retention-days": "10",
}
GRANTS = [f"grant-{name}" for name in ("read", "write", "read-acp", "write-acp", "full-control")]
CARRIERS = {
    "version": Carrier({"s3:versionid": "{version}"}, query={"versionId": "{version}"}),
    "prefix": Carrier({"s3:prefix": "p/"}, query={"prefix": "p/"}),
    "delimiter": Carrier({"s3:delimiter": "/"}, query={"delimiter": "/"}),
    "max-keys": Carrier({"s3:max-keys": "7"}, query={"max-keys": "7"}),
    "if-match": header("if-match", ETAG),
    "if-none-match": header("if-none-match", "*"),
    "tags": Carrier(tag_keys("t", "sent"), {"x-amz-tagging": "t=sent"}),
    "acl": header("x-amz-acl", "public-read"),
    **{name: header(f"x-amz-{name}", GRANTEE) for name in GRANTS},
    "class": header("x-amz-storage-class", "STANDARD_IA"),
    "redirect": header("x-amz-website-redirect-location", "/there"),
    "sse-s3": header("x-amz-server-side-encryption", "AES256"),
    "sse-kms": Carrier({f"s3:{name}": value for name, value in SSE_KMS.items()}, SSE_KMS),
    "sse-c": Carrier({"s3:x-amz-server-side-encryption-customer-algorithm": "AES256"}, SSE_C),
    "retention": Carrier(
        RETENTION, {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": UNTIL}
    ),
    "hold": Carrier({"s3:object-lock-legal-hold": "ON"}, {"x-amz-object-lock-legal-hold": "ON"}),
    "copy-source": header("x-amz-copy-source", "bucket/decoy"),
    "directive": header("x-amz-metadata-directive", "REPLACE"),
    "ownership": header("x-amz-object-ownership", "ObjectWriter"),
    "creation": Carrier({}, query={"uploads": "decoy", "partNumber": "1"}),
}
CREATES = {"s3:objectcreationoperation": "true"}
FEEDS = {"s3:objectcreationoperation": "false"}
LOCATION = {"s3:locationconstraint": "eu-west-1"}
OBSERVED = {key for each in CARRIERS.values() for key in each.keys} | {*CREATES, *LOCATION}

OF_REQUEST_OR_RESOURCE = (
    "authtype buckettag existingobjecttag resourceaccount signatureage signatureversion x-amz-content-sha256"
)
"""Keys that do not depend on the operation; see tests/unit/core/policy/test_s3_context.py."""
WITHOUT_VALUE = (
    "accessgrantscope accessgrantsinstancearn accessgrantslocationscope accesspointnetworkorigin accesspointtag "
    "annotation-prefix dataaccesspointaccount dataaccesspointarn deliverysourcearn destinationregion "
    "inventoryaccessibleoptionalfields isreplicationpauserequest jobsuspendedcause logtype max-annotation-results "
    "object-lock-event-hold object-lock-event-hold-duration-days resourcearnbeingauthorized tlsversion "
    "x-amz-bucket-namespace x-amz-object-annotation-directive x-amz-object-if-match"
)
"""Keys that a policy can name, and that no request has."""
UNUSED = {f"s3:{name}" for name in WITHOUT_VALUE.split()}


def test_every_condition_key_is_classified():
    observed = {key.partition("/")[0] for key in OBSERVED if key.startswith("s3:")}
    assert observed | UNUSED | {f"s3:{name}" for name in OF_REQUEST_OR_RESOURCE.split()} == S3_KEYS


# --- The operations

ACLS = ("acl", *GRANTS)
ATTRIBUTES = ("tags", *ACLS, "class", "redirect", "sse-s3", "sse-kms", "sse-c", "retention", "hold")
PRECONDITIONS = ("if-match", "if-none-match")
LISTING = ("prefix", "delimiter", "max-keys")
SECONDARY = {"PutObjectAcl", "PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold", "RenameObject"}
"""Actions that a write needs besides s3:PutObject, with the same keys."""


class Case(NamedTuple):
    """One request.

    `actions`: each action that it authorizes, with its keys. `takes`: the carriers that the first action honors; to
    every other action, and for every other carrier, it is a decoy. `shares`: further actions that honor `takes`.
    Texts name what is prepared for each request: {key}, {version}, {new}, {upload}, {plain}, {replica}. `given`: the
    headers with which that object or upload was written.
    """

    operation: str
    request: str
    actions: Mapping[str, Keys]
    takes: tuple[str, ...] = ()
    headers: Mapping[str, str] = {}
    body: str = ""
    given: Mapping[str, str] = {}
    shares: tuple[str, ...] = ()
    note: str = ""


def merged(*names: str) -> Carrier:
    chosen = [CARRIERS[name] for name in names]
    return Carrier(*({name: value for each in chosen for name, value in each[part].items()} for part in range(3)))


def on_version(operation: str, request: str, action: str, body: str = "", keys: Keys | None = None) -> Case:
    return Case(operation, request, {action: keys or {}}, ("version",), body=body)


VERSION = CARRIERS["version"].keys
RICH = merged("tags", "class", "redirect", "sse-s3")  # of a stored object or upload, and differing from the decoys
RICH = Carrier({**RICH.keys, **tag_keys("t", "stored")}, {**RICH.headers, "x-amz-tagging": "t=stored"})
STORED_TAGS = Carrier(tag_keys("t", "stored"), {"x-amz-tagging": "t=stored"})
PUBLIC = CARRIERS["acl"]
PUBLIC_GRANTS = {
    **PUBLIC.keys,
    "s3:x-amz-grant-read": 'uri="http://acs.amazonaws.com/groups/global/AllUsers"',
    "s3:x-amz-grant-full-control": f'id="{OWNER.canonical_id}"',
}
SOURCE = {"s3:x-amz-copy-source": "bucket/{key}"}
VERSIONED_SOURCE = {"s3:x-amz-copy-source": "bucket/{key}?versionId={version}"}
COPY = {"x-amz-copy-source": "/bucket/{key}"}
COPY_VERSION = {"x-amz-copy-source": "bucket/{key}?versionId={version}"}
RENAME = {"x-amz-rename-source": "{key}"}
IF_MATCH = CARRIERS["if-match"].keys
BYPASS = {"x-amz-bypass-governance-retention": "true"}
ACCOUNT = {"x-amz-account-id": OWNER.account_id}
REPLICA = {REPLICA_HEADER: "{replica}"}
REPLICA_LOCK = {"s3:object-lock-legal-hold": "ON"}
REPLICA_TAKES = ("tags", "class", "redirect", "sse-s3", "sse-kms", "sse-c")
CHUNKED = {"transfer-encoding": "chunked"}
TAG_SET = "<Tag><Key>t</Key><Value>document</Value></Tag>"
BUCKET_TAGS = {"aws:requesttag/t": "document", "aws:tagkeys": "t"}
RESOURCE = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Ascratch"
PARTS = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{ETAG}</ETag></Part></CompleteMultipartUpload>"
ACL_DOCUMENT = (
    f"<AccessControlPolicy><Owner><ID>{OWNER.canonical_id}</ID></Owner><AccessControlList><Grant>"
    '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser">'
    f"<ID>{OTHER.canonical_id}</ID></Grantee><Permission>WRITE_ACP</Permission></Grant></AccessControlList>"
    "</AccessControlPolicy>"
)
DOCUMENT_GRANT = CARRIERS["grant-write-acp"].keys
PART = "PUT /bucket/{new}?partNumber=1&uploadId={upload}"
COMPLETE = "POST /bucket/{new}?uploadId={upload}"
COPY_TAKES = (*ATTRIBUTES[1:], *PRECONDITIONS, "directive")


def deleting(entry: str) -> str:
    return f"<Delete><Object><Key>{{key}}</Key>{entry}</Object></Delete>"


# fmt: off
CASES = [
    *(Case(name, f"{method} /bucket/{{key}}", {"GetObject": {}}, ("version", *PRECONDITIONS, "sse-c"))
      for name, method in (("GetObject", "GET"), ("HeadObject", "HEAD"))),
    Case("GetObject", "GET /bucket/{key}?versionId={version}",
         {"GetObject": VERSION, "GetObjectTagging": VERSION, "GetObjectLegalHold": VERSION}, (*PRECONDITIONS, "sse-c"),
         given=merged("tags", "hold").headers, note="details"),
    Case("GetObjectAttributes", "GET /bucket/{key}?attributes", {"GetObjectAttributes": {}, "GetObject": {}},
         ("version", "sse-c"), {"x-amz-object-attributes": "ETag"}, shares=("GetObject",)),
    on_version("GetObjectAcl", "GET /bucket/{key}?acl", "GetObjectAcl"),
    on_version("GetObjectTagging", "GET /bucket/{key}?tagging", "GetObjectTagging"),
    on_version("GetObjectRetention", "GET /bucket/{key}?retention", "GetObjectRetention"),
    on_version("GetObjectLegalHold", "GET /bucket/{key}?legal-hold", "GetObjectLegalHold"),
    on_version("ListObjectAnnotations", "GET /bucket/{key}?annotation", "ListObjectAnnotations"),
    on_version("DeleteObjectTagging", "DELETE /bucket/{key}?tagging", "DeleteObjectTagging"),
    on_version("RestoreObject", "POST /bucket/{key}?restore", "RestoreObject",
               "<RestoreRequest><Days>1</Days></RestoreRequest>"),
    on_version("PutObjectTagging", "PUT /bucket/{key}?tagging", "PutObjectTagging",
               f"<Tagging><TagSet>{TAG_SET}</TagSet></Tagging>", tag_keys("t", "document")),
    on_version("PutObjectLegalHold", "PUT /bucket/{key}?legal-hold", "PutObjectLegalHold",
               "<LegalHold><Status>OFF</Status></LegalHold>", {"s3:object-lock-legal-hold": "OFF"}),
    on_version("PutObjectRetention", "PUT /bucket/{key}?retention", "PutObjectRetention",
               f"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate></Retention>",
               {**RETENTION, "s3:object-lock-mode": "COMPLIANCE"}),
    Case("PutObjectRetention", "PUT /bucket/{key}?retention",
         {"PutObjectRetention": {}, "BypassGovernanceRetention": {}}, ("version",), BYPASS, "<Retention/>",
         shares=("BypassGovernanceRetention",), note="removal"),
    on_version("PutObjectAcl", "PUT /bucket/{key}?acl", "PutObjectAcl", ACL_DOCUMENT, DOCUMENT_GRANT),
    Case("PutObjectAcl", "PUT /bucket/{key}?acl", {"PutObjectAcl": PUBLIC.keys}, ("version",), PUBLIC.headers,
         note="header"),

    Case("PutObject", "PUT /bucket/{new}", {"PutObject": CREATES}, (*ATTRIBUTES, *PRECONDITIONS)),
    Case("PutObject", "PUT /bucket/{new}", {"PutObject": CREATES}, (*ATTRIBUTES, *PRECONDITIONS), CHUNKED,
         note="chunked"),
    Case("PutObject", "PUT /plain/{new}", {"PutObject": CREATES}, (*ATTRIBUTES, *PRECONDITIONS),
         {"x-amz-write-offset-bytes": "0"}, note="first append"),
    Case("PutObject", "PUT /plain/{plain}", {"PutObject": {**CREATES, **STORED_TAGS.keys}}, PRECONDITIONS,
         {"x-amz-write-offset-bytes": "4"}, given=STORED_TAGS.headers, note="append"),
    Case("PostObject", "POST /bucket", {"PutObject": CREATES}, ATTRIBUTES, note="fields"),
    Case("PostObject", "POST /bucket", {"PutObject": CREATES}, note="headers"),
    Case("CopyObject", "PUT /bucket/{new}", {"PutObject": {**CREATES, **SOURCE}, "GetObject": SOURCE}, COPY_TAKES,
         COPY),
    Case("CopyObject", "PUT /bucket/{new}",
         {"PutObject": {**CREATES, **VERSIONED_SOURCE}, "GetObject": {**VERSIONED_SOURCE, **VERSION, **IF_MATCH}},
         ("tags", *COPY_TAKES),
         {**COPY_VERSION, "x-amz-tagging-directive": "REPLACE", "x-amz-copy-source-if-match": ETAG},
         given=STORED_TAGS.headers, note="version"),
    Case("CopyObject", "PUT /bucket/{new}",
         {"PutObject": {**CREATES, **VERSIONED_SOURCE, **STORED_TAGS.keys},
          "GetObject": {**VERSIONED_SOURCE, **VERSION}, "GetObjectTagging": {**CREATES, **VERSIONED_SOURCE, **VERSION}},
         COPY_TAKES, COPY_VERSION, given=RICH.headers, note="inherited tags"),
    Case("RenameObject", "PUT /bucket/{new}?renameObject",
         {"PutObject": CREATES, "RenameObject": CREATES, "DeleteObject": {}, "GetObject": {}}, PRECONDITIONS, RENAME),
    Case("RenameObject", "PUT /bucket/{new}?renameObject",
         {"PutObject": {**CREATES, **RICH.keys, **PUBLIC_GRANTS}, "DeleteObject": IF_MATCH, "GetObject": IF_MATCH,
          "GetObjectTagging": {}},
         PRECONDITIONS, {**RENAME, "x-amz-rename-source-if-match": ETAG}, given={**RICH.headers, **PUBLIC.headers},
         note="kept attributes"),

    Case("DeleteObject", "DELETE /bucket/{key}", {"DeleteObject": {}}, ("version", "if-match")),
    Case("DeleteObjects", "POST /bucket?delete", {"DeleteObject": {}}, body=deleting("")),
    Case("DeleteObjects", "POST /bucket?delete",
         dict.fromkeys(("DeleteObject", "BypassGovernanceRetention"), VERSION | IF_MATCH), headers=BYPASS,
         body=deleting(f"<VersionId>{{version}}</VersionId><ETag>{ETAG}</ETag>"), note="entry"),

    Case("CreateMultipartUpload", "POST /bucket/{new}?uploads", {"PutObject": FEEDS}, ATTRIBUTES),
    Case("UploadPart", PART, {"PutObject": FEEDS}),
    Case("UploadPart", PART, {"PutObject": {**FEEDS, **RICH.keys, **PUBLIC.keys}}, headers=CHUNKED,
         given={**RICH.headers, **PUBLIC.headers}, note="attributes"),
    Case("UploadPart", PART, {"PutObject": {**FEEDS, "s3:x-amz-server-side-encryption": "aws:kms"}},
         given=merged("sse-kms", "retention").headers, note="implied attributes"),
    Case("UploadPart", PART, {"PutObject": {**FEEDS, "s3:x-amz-server-side-encryption": "aws:kms"}},
         given={"x-amz-server-side-encryption": "aws:kms"}, note="another KMS key"),
    Case("UploadPartCopy", PART,
         {"PutObject": {**FEEDS, **VERSIONED_SOURCE}, "GetObject": {**VERSIONED_SOURCE, **VERSION}},
         headers=COPY_VERSION),
    Case("CompleteMultipartUpload", COMPLETE, {"PutObject": CREATES}, PRECONDITIONS, body=PARTS),
    Case("CompleteMultipartUpload", COMPLETE, {"PutObject": {**CREATES, **STORED_TAGS.keys}}, PRECONDITIONS,
         body=PARTS, given=STORED_TAGS.headers, note="attributes"),
    Case("AbortMultipartUpload", "DELETE /bucket/{new}?uploadId={upload}", {"AbortMultipartUpload": {}}),
    Case("ListParts", "GET /bucket/{new}?uploadId={upload}", {"ListMultipartUploadParts": {}}),

    Case("PutObject", "PUT /bucket/{new}", {"ReplicateObject": REPLICA_LOCK}, REPLICA_TAKES, REPLICA,
         shares=("ReplicateTags",), note="replica"),
    Case("CreateMultipartUpload", "POST /bucket/{new}?uploads", {"ReplicateObject": REPLICA_LOCK}, REPLICA_TAKES,
         REPLICA, shares=("ReplicateTags",), note="replica"),
    Case("CompleteMultipartUpload", COMPLETE, {"ReplicateObject": {**REPLICA_LOCK, **STORED_TAGS.keys}}, (), REPLICA,
         PARTS, STORED_TAGS.headers, note="replica"),
    Case("DeleteObject", "DELETE /bucket/{new}", {"ReplicateDelete": {}}, (), REPLICA, note="replica"),
    Case("PutObjectTagging", "PUT /bucket/{new}?tagging",
         dict.fromkeys(("ReplicateObject", "ReplicateTags"), REPLICA_LOCK | tag_keys("t", "document")), (), REPLICA,
         f"<Tagging><TagSet>{TAG_SET}</TagSet></Tagging>", note="replica"),

    Case("ListObjects", "GET /scratch", {"ListBucket": {}}, LISTING),
    Case("ListObjectsV2", "GET /scratch?list-type=2", {"ListBucket": {}}, LISTING),
    Case("ListObjectVersions", "GET /scratch?versions", {"ListBucketVersions": {}}, LISTING),
    Case("ListMultipartUploads", "GET /scratch?uploads", {"ListBucketMultipartUploads": {}}, LISTING[:2]),
    Case("HeadBucket", "HEAD /scratch", {"ListBucket": {}}),
    Case("ListBuckets", "GET /", {"ListAllMyBuckets": {}}),
    Case("DeleteBucket", "DELETE /scratch", {"DeleteBucket": {}}),
    Case("CreateBucket", "PUT /{new}", {"CreateBucket": {**LOCATION, **BUCKET_TAGS}}, (*ACLS, "ownership"),
         body=f"<CreateBucketConfiguration><LocationConstraint>eu-west-1</LocationConstraint><Tags>{TAG_SET}</Tags>"
         "</CreateBucketConfiguration>", shares=("TagResource", "PutBucketAcl", "PutBucketOwnershipControls")),
    Case("PutBucketAcl", "PUT /scratch?acl", {"PutBucketAcl": DOCUMENT_GRANT}, body=ACL_DOCUMENT),
    Case("PutBucketAcl", "PUT /scratch?acl", {"PutBucketAcl": PUBLIC.keys}, headers=PUBLIC.headers, note="header"),
    Case("ListTagsForResource", f"GET {RESOURCE}", {"ListTagsForResource": {}}, headers=ACCOUNT),
    Case("TagResource", f"POST {RESOURCE}", {"TagResource": BUCKET_TAGS}, headers=ACCOUNT,
         body=f"<TagResourceRequest><Tags>{TAG_SET}</Tags></TagResourceRequest>"),
    Case("UntagResource", f"DELETE {RESOURCE}?tagKeys=gone", {"UntagResource": {"aws:tagkeys": "gone"}},
         headers=ACCOUNT),
]
MINIO_CASES = [
    Case(operations.LISTEN, "GET /scratch?events=s3:ObjectCreated:*", {"ListenBucketNotification": {}}, ("prefix",)),
    Case(operations.LISTEN, "GET /?events=s3:ObjectCreated:*", {"ListenNotification": {}}, ("prefix",), note="all"),
    Case("ListObjectsV2", "GET /scratch?list-type=2&metadata=true&prefix=kept",
         {"ListBucket": {"s3:prefix": "kept"}, "GetObject": {}}, LISTING[1:], note="metadata"),
    Case("CopyObject", "PUT /bucket/{new}", {"PutObject": {**CREATES, **SOURCE}, "GetObject": SOURCE}, COPY_TAKES,
         {"x-amz-copy-source": "bucket//{key}?versionId="}, note="source with a slash"),
    Case("PutObject", "PUT /enforced/{new}", {"PutObject": CREATES},
         tuple(name for name in (*ATTRIBUTES, *PRECONDITIONS) if name not in ACLS), note="ignored ACL"),
]
# fmt: on

CONFIGURATIONS = (
    "abac accelerate acl analytics cors encryption intelligent-tiering inventory lifecycle location logging metrics "
    "notification object-lock ownershipControls policy policyStatus publicAccessBlock replication requestPayment "
    "tagging versioning website"
)
"""Subresources of a bucket whose operations have no keys, unless they are listed above."""


def _configuration_cases():
    for subresource in CONFIGURATIONS.split():
        for method, name in operations.BUCKET_SUBRESOURCES[subresource].items():
            if name not in {case.operation for case in CASES}:
                yield Case(name, f"{method} /scratch?{subresource}&id=one", {})
            if name in operations.LIST_VARIANTS:
                yield Case(operations.LIST_VARIANTS[name], f"GET /scratch?{subresource}", {})


CASES += list(_configuration_cases())


def test_every_operation_is_classified():
    classified = {case.operation for case in (*CASES, *MINIO_CASES)}
    assert classified == (operations.SUPPORTED | {operations.LISTEN}) - operations.PREFLIGHTS


# --- The cross


Seen = list[tuple[str, dict[str, tuple[str, ...]]]]


@pytest.fixture
def seen(monkeypatch) -> Seen:
    """Each action on which policies decide, with the keys that they would find."""
    found: Seen = []
    decide = authorization.decide

    def recorded(request, *more):
        is_preliminary = isinstance(request.context, AnyObjectContext)  # before a document is read
        if request.action.startswith("s3:") and not is_preliminary:
            values = {key: request.context.get(key) for key in OBSERVED | UNUSED}
            found.append((request.action, {key: each for key, each in values.items() if each}))
        return decide(request, *more)

    monkeypatch.setattr(authorization, "decide", recorded)
    return found


def prepared(server: JobServer) -> JobServer:
    """With buckets that have ACLs, and a user who may do everything."""
    acls = {acl.OWNERSHIP_CONFIG: acl.ownership_document(acl.OBJECT_WRITER)}
    server.store.bucket_amend(
        server.bucket().bucket_id,
        lambda old: replace(old, configs=acls, versioning=Versioning.ENABLED, object_lock=True),
    )
    for name in ("plain", "scratch"):
        server.store.bucket_amend(server.bucket(name).bucket_id, lambda old: replace(old, configs=acls))
    server.zapfs.buckets.create(server.call(), "enforced", NewBucket())
    server.put("kept", bucket="scratch")
    server.user("user", {"Action": "*"})
    return server


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = prepared(JobServer(tmp_path_factory.mktemp("keys")))
    yield server
    server.zapfs.close()


class Prepared(dict):
    """Creates what the texts of a case name, when it is first needed."""

    _numbers = count()

    def __init__(self, server: JobServer, s3: InProcessS3, given: Mapping[str, str]) -> None:
        super().__init__(new=f"new-{next(self._numbers)}")
        self._server, self._s3, self._given = server, s3, given

    def __missing__(self, name: str) -> str:
        self[name] = getattr(self, f"_{name}")()
        return self[name]

    def _key(self, bucket: str = "bucket") -> str:
        self._server.put(f"old-{self['new']}", b"data", self._given, bucket)
        return f"old-{self['new']}"

    def _plain(self) -> str:
        return self._key("plain")

    def _version(self) -> str:
        return version_text(self._server.version(self["key"]))

    def _upload(self) -> str:
        begun = self._s3.send("AK", "POST", f"/bucket/{self['new']}?uploads", self._given)
        upload = re.search(r"<UploadId>(\w+)", begun.body.decode())[1]
        self._s3.send("AK", "PUT", f"/bucket/{self['new']}?partNumber=1&uploadId={upload}", body=b"data")
        return upload

    def _replica(self) -> str:
        held = Attributes(lock=ObjectLock(legal_hold=True))
        version = Version(b"", b"", b"r" * 16, 9, b"", 4, "", 1, OWNER.canonical_id, held)
        return replica_header(version, gives_owner=True)

    def filled(self, texts: Mapping[str, str]) -> dict[str, str]:
        return {name: text.format_map(self) for name, text in texts.items()}


def plain_action(action: str) -> str:
    """Without the service, and the same for the current and a named version."""
    return action.removeprefix("s3:").replace("ObjectVersion", "Object")


def mismatches(seen: Seen, expected: Mapping[str, Keys]) -> list[str]:
    """An action that is not in `expected` must have no keys."""
    found = []
    for action, keys in seen:
        name = plain_action(action)
        wanted = expected.get(name, expected.get("PutObject", {}) if name in SECONDARY else {})
        assert action.lower() in S3_ACTIONS
        if keys.keys() != wanted.keys() or any(wanted[key] not in values for key, values in keys.items()):
            found.append(f"{action} has {keys} instead of {wanted}")
    return found


class Crossing:
    """Sends the request of a case with further carriers."""

    def __init__(self, server: JobServer, s3: InProcessS3, seen: Seen, case: Case) -> None:
        self._server, self._s3, self._seen, self._case = server, s3, seen, case

    def send(self, *names: str) -> tuple[int, list[str]]:
        """The status, and what the policies saw wrongly."""
        case, carrier = self._case, merged(*names)
        values = Prepared(self._server, self._s3, case.given)
        taken = values.filled(merged(*(name for name in names if name in case.takes)).keys)
        expected = {action: values.filled(keys) for action, keys in case.actions.items()}
        if taken:
            first = next(iter(expected))
            for action in {first, *case.shares, *(SECONDARY & expected.keys() if first == "PutObject" else ())}:
                expected[action] = {**expected.get(action, expected[first]), **taken}
        else:
            expected = {action: next(iter(expected.values())) for action in case.shares} | expected
        method, target = case.request.format_map(values).split()
        target, headers = with_query(target, values.filled(carrier.query)), values.filled(case.headers)
        body = case.body.format_map(values).encode()
        self._seen.clear()
        if case.note == "fields":
            status = self._s3.post_form("AKuser", target, {"key": values["new"], **carrier.headers}).status
        elif case.operation == "PostObject":
            status = self._s3.post_form("AKuser", target, {"key": values["new"]}, carrier.headers).status
        else:
            status = self._s3.send("AKuser", method, target, {**carrier.headers, **headers}, body).status
        return status, self._faults(expected)

    def _faults(self, expected: Mapping[str, Keys]) -> list[str]:
        seen = list(self._seen)
        if self._case.note == "inherited tags":  # it is authorized before its source is read, and again after
            seen = list(dropwhile(lambda each: each[0].startswith("s3:Put"), seen))
        return mismatches(seen, expected)

    def actions(self) -> set[str]:
        return {plain_action(action) for action, _ in self._seen}


def _is_decoy(case: Case, name: str) -> bool:
    """A carrier is no decoy if the case sends it already, or if it selects another operation."""
    carrier = CARRIERS[name]
    if name in case.takes or any(f"{parameter}=" in case.request for parameter in carrier.query):
        return False
    if name == "copy-source":
        return case.operation not in ("PutObject", "UploadPart", "CopyObject", "UploadPartCopy")
    return not (name == "sse-c" and case.operation == "RenameObject")  # which reads its source with that key


ALONE = ("version", "creation")
"""Carriers for which most operations are rejected."""


def _parameters():
    for case in (*CASES, *MINIO_CASES):
        modes = ("minio",) if case in MINIO_CASES else ("signed", "presigned", "minio") if case.actions else ("signed",)
        for mode in modes:
            yield pytest.param(case, mode, id="-".join(filter(None, (case.operation, case.note, mode))))


@pytest.mark.parametrize(("case", "mode"), list(_parameters()))
def test_policy_sees_the_values_that_an_operation_uses_and_no_decoy(server, seen, case, mode):
    s3 = InProcessS3(server, minio=mode == "minio", presigns=mode == "presigned")
    crossing = Crossing(server, s3, seen, case)
    status, faults = crossing.send()
    assert not faults
    assert seen
    assert crossing.actions() >= case.actions.keys()
    for name in case.takes:
        if mode == "minio" and case.operation == "CreateBucket" and name in ACLS:
            continue  # decoys there, as in the case "ignored ACL": the bucket has ACLs disabled
        assert not crossing.send(name)[1], f"with {name} in its place"
        assert seen, f"{name} is rejected"
    decoys = [name for name in CARRIERS if _is_decoy(case, name)]
    alone = [name for name in ALONE if name in decoys]
    together, faults = crossing.send(*(name for name in decoys if name not in alone))
    # A rejected decoy is harmless, but would hide the others.
    for name in alone if together == status and seen and not faults else decoys:
        result, faults = crossing.send(name)
        is_rejected = result != status and result in (400, 501)
        assert is_rejected or not faults, f"with {name} as a decoy"


# --- Jobs

FROM_KEY = {"s3:x-amz-copy-source": "bucket/key"}
WRITTEN = {**CREATES, **RICH.keys}
IS_NEW = CARRIERS["if-none-match"].keys
LISTED = {"s3:prefix": "key"}


class JobCase(NamedTuple):
    """A job on the key "key", which has the attributes RICH. `before` prepares the server."""

    operation: str
    options: Mapping[str, object]
    actions: Mapping[str, Keys]
    before: Callable[[BackedUpServer], object] = lambda server: None


def _snapshot_then_delete(server):
    server.snapshot()
    server.delete("key")


def _back_up_then_delete(server):
    server.back_up()
    server.delete("key")


JOB_CASES = {
    "copy": JobCase("copy", {"to": "to/"}, {"PutObject": WRITTEN | IS_NEW | FROM_KEY, "GetObject": FROM_KEY}),
    "copy that overwrites": JobCase(
        "copy", {"to": "to/", "overwrite": True}, {"PutObject": WRITTEN | FROM_KEY, "GetObject": FROM_KEY}
    ),
    "rename": JobCase("move", {"to": "to/"}, {"PutObject": WRITTEN | IS_NEW, "DeleteObject": {}}),
    "move": JobCase(
        "move",
        {"target_bucket": "plain"},
        {"PutObject": WRITTEN | IS_NEW | FROM_KEY, "GetObject": FROM_KEY, "DeleteObject": {}},
    ),
    "tag": JobCase("tag", {"tags": {"t": "job"}}, {"PutObjectTagging": tag_keys("t", "job")}),
    "delete": JobCase("delete", {}, {"DeleteObject": {}}),
    "delete versions": JobCase("delete-versions", {}, {"DeleteObject": VERSION}),
    "dry run": JobCase("delete-versions", {"dry_run": True}, {"DeleteObject": VERSION}),
    "undelete": JobCase("undelete", {}, {"DeleteObject": {"s3:versionid": "{marker}"}}, lambda it: it.delete("key")),
    "restore": JobCase("restore", {"snapshot": "before"}, {"PutObject": WRITTEN | IS_NEW}, _snapshot_then_delete),
    "restore to a time": JobCase(
        "restore",
        {"at_ms": 1_800_000_001_000},
        {"PutObject": WRITTEN | IS_NEW, "GetObject": VERSION, "GetObjectTagging": VERSION},
        lambda it: (it.zapfs.later(5), it.delete("key")),
    ),
    "clone": JobCase(
        "clone", {"snapshot": "before", "target_bucket": "clone"}, {"PutObject": WRITTEN | IS_NEW}, JobServer.snapshot
    ),
    "restore from a backup": JobCase("backup-restore", {}, {"PutObject": WRITTEN | IS_NEW}, _back_up_then_delete),
}
OPERATOR_JOBS = {records.REPAIR}
"""Jobs that authorize no S3 action."""


def test_every_job_is_classified():
    planned = set(re.findall(r"\b[A-Z_]{3,}\b", " ".join(re.findall(r"request\.operation .*", getsource(plans)))))
    assert {case.operation for case in JOB_CASES.values()} | OPERATOR_JOBS == {
        vars(records)[name] for name in planned & vars(records).keys()
    }


@pytest.mark.parametrize("case", JOB_CASES.values(), ids=JOB_CASES)
def test_policy_sees_the_values_that_a_job_uses(tmp_path, seen, case):
    server = prepared(BackedUpServer(tmp_path))
    server.put("key", b"data", RICH.headers)
    values = {"version": version_text(server.version("key"))}
    case.before(server)
    values["marker"] = version_text(server.store.newest(server.bucket().bucket_id, b"key"))
    decoys = merged(*CARRIERS).headers
    server.call = lambda headers=None, call=server.call: call(decoys)  # of the request that submits the job
    run = (
        server.submit_restore
        if case.operation == "backup-restore"
        else lambda *a, **k: server.submit(case.operation, *a, **k)
    )
    seen.clear()
    status = server.finish(run(server.user("user", {"Action": "*"}), keys=("key",), **case.options))
    server.close()
    assert status.state == records.SUCCEEDED
    expected = {"ListBucket": LISTED, "ListBucketVersions": LISTED}
    expected |= {
        action: {key: text.format_map(values) for key, text in keys.items()} for action, keys in case.actions.items()
    }
    assert not mismatches(seen, expected)
    assert {plain_action(action) for action, _ in seen} >= case.actions.keys()


# --- Names


def test_every_action_that_is_authorized_can_be_named_in_a_bucket_policy():
    """Those that the code composes are checked by `mismatches`."""
    sources = [
        path for folder in ("api", "services", "core/s3") for path in Path(app.__path__[0], folder).rglob("*.py")
    ]
    named = {name for path in sources for name in re.findall(r'"(s3:[A-Z][A-Za-z]+)"', path.read_text())}
    assert len(named) > 60
    no_actions = {"s3:LifecycleTransition", "s3:List"}  # an event, and a prefix
    assert {name for name in named if name.lower() not in S3_ACTIONS | S3_KEYS} <= no_actions
