"""S3 Control's requests for the tags of a bucket.

They come to the same port as S3's. Their path and the header `x-amz-account-id`, which no S3 request has, identify
them.

https://docs.aws.amazon.com/AmazonS3/latest/API/API_control_TagResource.html
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote, unquote, unquote_plus

from app.core.errors import S3Error
from app.core.s3 import headers as tag_rules
from app.core.s3.headers import Tags
from app.core.s3.xml import CONTROL_NAMESPACE, Field, Grammar, Record, Writer

ACCOUNT_HEADER: Final = "x-amz-account-id"
ABAC_REFUSAL: Final = (
    "This bucket has attribute-based access control (ABAC) enabled. Change its tags with TagResource and "
    "UntagResource of S3 Control."
)
"""The message with which PutBucketTagging and DeleteBucketTagging are refused."""
_VERSION: Final = "/v20180820/"
_TAGS: Final = f"{_VERSION}tags/"
_BY_METHOD: Final = {"DELETE": "UntagResource", "GET": "ListTagsForResource", "POST": "TagResource"}
_BUCKET_ARN: Final = re.compile(r"arn:aws[a-z-]*:s3:::([^:/]+)")
_REQUEST: Final = Grammar("TagResourceRequest", Record(Field("Tags", tag_rules.TAG_LIST, least=1)))


def is_control_request(path: str, headers: Mapping[str, str]) -> bool:
    """Whether a request is for S3 Control. `path`: as received, with or without a query."""
    return ACCOUNT_HEADER in headers and path.startswith(_VERSION)


def parse_control_operation(method: str, path: str) -> tuple[str, str]:
    """(operation, bucket). Raises NotImplemented for other requests of S3 Control and for resources other than
    buckets, MethodNotAllowed, and InvalidRequest for a malformed ARN."""
    if not path.startswith(_TAGS):
        raise S3Error("NotImplemented", f"{method} {path[:256]} of S3 Control is not implemented by this server.")
    name = _BY_METHOD.get(method)
    if name is None:
        raise S3Error("MethodNotAllowed", fields={"Method": method, "ResourceType": "TAGS"})
    arn = unquote(path.removeprefix(_TAGS))
    if not arn.startswith("arn:"):
        raise S3Error("InvalidRequest", "The resource must be an ARN, such as arn:aws:s3:::NAME.")
    found = _BUCKET_ARN.fullmatch(arn)
    if found is None:
        raise S3Error("NotImplemented", "This server implements S3 Control tags only for buckets: arn:aws:s3:::NAME.")
    return name, found[1]


def parse_tag_request(document: bytes) -> dict[str, str]:
    """The tags in a `<TagResourceRequest>`. Raises MalformedXML, InvalidTag, BadRequest (more than 50)."""
    return tag_rules.parse_bucket_tags(_REQUEST.parse(document).node("Tags"))


def parse_tag_keys(query: str) -> list[str]:
    """The keys to remove: every `tagKeys` in a raw query. Raises InvalidRequest without any."""
    pieces = (piece.partition("=") for piece in query.split("&"))
    found = [unquote_plus(value) for name, _, value in pieces if name == "tagKeys"]
    if not found:
        raise S3Error("InvalidRequest", "The parameter tagKeys is missing.")
    return found


def tags_document(tags: Tags) -> Writer:
    """Serialize tags as `<ListTagsForResourceResult>`, ordered by key."""
    writer = Writer("ListTagsForResourceResult", CONTROL_NAMESPACE)
    writer.open("Tags")
    tag_rules.write_tags(writer, tags)
    writer.close("Tags")
    return writer


def tags_path(bucket: str) -> str:
    """The path of a request for a bucket's tags."""
    return _TAGS + quote(f"arn:aws:s3:::{bucket}", safe="")


def tag_request(tags: Tags) -> bytes:
    """The document of a TagResource."""
    writer = Writer("TagResourceRequest", CONTROL_NAMESPACE)
    writer.open("Tags")
    tag_rules.write_tags(writer, tags)
    writer.close("Tags")
    return writer.document()


def untag_query(keys: Iterable[str]) -> str:
    """The query of an UntagResource."""
    return "&".join(f"tagKeys={quote(key, safe='')}" for key in keys)
