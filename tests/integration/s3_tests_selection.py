"""Which tests of ceph/s3-tests are asked of ZapFS, to which family each belongs, and where the suite reads AWS
otherwise.

Everything but what AWS itself, or the suite's own reference server, fails by the suite's markers, what needs a second
server, and that server's own form of access logs. Reads the suite's source; must not run it.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

FILES: Final = ("s3tests/functional/test_s3.py", "s3tests/functional/test_headers.py")

LEFT_OUT: Final = {
    "fails_on_aws": "by the suite's own marker AWS answers otherwise",
    "fails_on_rgw": "by its own note the test does not send what it means to",
    "cloud_transition": "run by tests/integration/s3_tests_tiers.py, as it needs a second server",
    "cloud_restore": "run by tests/integration/s3_tests_tiers.py, as it needs a second server",
    "bucket_logging": "the reference server's own extensions of access logs",
    "bucket_logging_cleanup": "the reference server's own extensions of access logs",
}
"""Markers of tests that are not run, and why."""

FAMILIES: Final = (
    ("POST object", r"post_object"),
    ("versioning", r"version"),
    ("object lock", r"object_lock|legal_hold|retention"),
    ("encryption", r"sse|encrypt|kms"),
    ("lifecycle", r"lifecycle"),
    ("tagging", r"tagging|_tags|_tag_"),
    ("CORS", r"cors"),
    ("policy and public access", r"policy|public|block|account|_iam_|tenant"),
    ("ACLs and ownership", r"acl|grant|ownership|anon|unauthenticated|access_bucket"),
    ("logging", r"logging"),
    ("append", r"append"),
    ("multipart", r"multipart|upload_part|abort_|complete_"),
    ("conditional", r"ifmatch|ifnonematch|ifmodified|ifunmodified|if_match|conditional|_if_|current_object_if"),
    ("copy", r"copy"),
    ("listing", r"^test_(bucket_list|bucket_listv2|list_|basic_key_count)"),
    ("multi-delete", r"multi_object|delete_objects|deletes"),
    ("ranges", r"range"),
    ("checksums", r"checksum|sha256|crc"),
    ("headers", r"bad_|_headers?_|header"),
    ("presigned and raw", r"raw|presigned"),
    ("atomic", r"atomic"),
    ("buckets", r"bucket|buckets"),
    ("objects", r""),
)
"""Family of a test by the first pattern found in its name."""

NOT_BASE64: Final = "A malformed checksum returns InvalidRequest, as on AWS. The suite expects BadDigest."
RECREATED: Final = "Recreating your own bucket returns 200 in us-east-1, as on AWS. The suite expects 409."
TENANT: Final = "All accounts share one bucket namespace, as on AWS. `tenant:bucket` is a Ceph extension."
BEYOND: Final = (
    "A part number that is too high returns 416 InvalidPartNumber, as on AWS. The suite expects 400 InvalidPart."
)
OTHER_KEY: Final = "A wrong SSE-C key returns 403 AccessDenied, as on AWS. The suite expects 400."
SUFFIX: Final = "GetObjectAttributes omits the `-N` of a COMPOSITE checksum, as on AWS. The suite expects it."
EXPIRES: Final = "An out-of-range X-Amz-Expires returns 400, as on AWS. The suite expects 403."
CONDITION: Final = (
    "Writes accept only `If-None-Match: *` and `If-Match: ETAG`, as on AWS. The suite also sends the other forms."
)

DIFFERENT: Final = {
    "test_bucket_policy_multipart": (
        "A policy for PutObject on a bucket ARN returns MalformedPolicy, as on AWS. The suite expects success."
    ),
    "test_multipart_checksum_sha256": NOT_BASE64,
    "test_object_checksum_sha256": NOT_BASE64,
    "test_object_checksum_crc64nvme": NOT_BASE64,
    "test_multipart_use_cksum_helper_sha1": SUFFIX,
    "test_multipart_use_cksum_helper_sha256": SUFFIX,
    "test_get_multipart_checksum_object_attributes": (
        "Completing a COMPOSITE upload requires the checksum of each part, as on AWS. The suite omits them."
    ),
    "test_multipart_copy_invalid_range": (
        "A copy range past the end of the source returns InvalidArgument, as on AWS. The suite expects InvalidRange."
    ),
    "test_encryption_sse_c_other_key": OTHER_KEY,
    "test_encryption_sse_c_multipart_bad_download": OTHER_KEY,
    "test_non_multipart_get_part": BEYOND,
    "test_multipart_get_part": BEYOND,
    "test_multipart_single_get_part": BEYOND,
    "test_non_multipart_sse_c_get_part": BEYOND,
    "test_object_raw_get_x_amz_expires_out_max_range": EXPIRES,
    "test_object_raw_get_x_amz_expires_out_positive_range": EXPIRES,
    "test_object_raw_put_authenticated_expired": EXPIRES,
    "test_get_object_torrent": "Torrents return 501, like every unsupported operation. The suite expects 404.",
    "test_bucket_recreate_overwrite_acl": RECREATED,
    "test_bucket_recreate_new_acl": RECREATED,
    "test_bucket_policy_different_tenant": TENANT,
    "test_bucket_policy_tenanted_bucket": TENANT,
    "test_post_object_tags_anonymous_request": (
        "Tags in a form require s3:PutObjectTagging, which an ACL cannot grant. Ceph does not check this permission."
    ),
    "test_bucket_policy_deny_self_denied_policy_confirm_header": (
        "The account's root user can always replace a bucket policy. The suite expects a confirmed Deny to lock it out."
    ),
    "test_expected_bucket_owner": (
        "An expected owner that is not an account ID returns 400, as on AWS. The suite expects 403."
    ),
    r"test_copy_part_enc\[.+-sse-c-.+\]": (
        "An upload without a checksum algorithm completes without its SSE-C key, as on AWS. The suite expects 400."
    ),
    "test_multipart_sse_c_get_part": "The last request has no SSE-C key, so it returns InvalidRequest.",
    "test_multipart_put_current_object_if_match": CONDITION,
    "test_multipart_put_current_object_if_none_match": CONDITION,
    "test_multipart_put_object_if_match": CONDITION,
    "test_put_current_object_if_match": CONDITION,
    "test_put_current_object_if_none_match": CONDITION,
    "test_put_object_current_if_match": CONDITION,
    "test_put_object_if_match": CONDITION,
    "test_sse_kms_no_key": "`aws:kms` without a key ID uses the default key, as on AWS.",
}
"""Patterns of the names of tests that fail because this store and the suite read AWS differently, and in what."""


def difference(name: str) -> str:
    """In what this store and the suite read AWS differently, where a test fails for it; else ""."""
    return next((why for pattern, why in DIFFERENT.items() if re.fullmatch(pattern, name)), "")


def family_of(name: str) -> str:
    """The family a test's name falls into."""
    return next(family for family, pattern in FAMILIES if re.search(pattern, name))


def select(suite: Path) -> dict[str, str]:
    """Every test of FILES: node id -> "" when it is run, else why not."""
    return {
        f"{file}::{name}": next((reason for marker, reason in LEFT_OUT.items() if marker in markers), "")
        for file in FILES
        for name, markers in _tests(suite / file)
    }


def _tests(path: Path) -> Iterator[tuple[str, set[str]]]:
    """Name and markers of every test."""
    for node in ast.parse(path.read_text()).body:
        if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
            inside = (one for decorator in node.decorator_list for one in ast.walk(decorator))
            yield node.name, {one.attr for one in inside if isinstance(one, ast.Attribute)}
