"""Server-side encryption in requests and responses (SSE-S3, SSE-KMS, SSE-C), and a bucket's default.

Headers are collected first and parsed after the caller is authorized (`EncryptionRequest.parse`): a policy that
denies an algorithm must return AccessDenied even when the headers are wrong. A customer's key appears in no repr,
error or log.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/serv-side-encryption.html
"""

import binascii
import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import md5
from hmac import compare_digest
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import S3Error
from app.core.model import Bucket, Encryption
from app.core.s3.xml import Field, Grammar, Record, XmlNode, flag_leaf, text_leaf, word_leaf

SSE_S3: Final = "AES256"
SSE_KMS: Final = "aws:kms"
SSE_KMS_DOUBLE: Final = "aws:kms:dsse"
SSE_C: Final = "SSE-C"
KMS_SCHEMES: Final = frozenset({SSE_KMS, SSE_KMS_DOUBLE})

SSE_HEADER: Final = "x-amz-server-side-encryption"
KMS_KEY_ID_HEADER: Final = "x-amz-server-side-encryption-aws-kms-key-id"
CONTEXT_HEADER: Final = "x-amz-server-side-encryption-context"
BUCKET_KEY_HEADER: Final = "x-amz-server-side-encryption-bucket-key-enabled"
CUSTOMER_KEY_PREFIX: Final = "x-amz-server-side-encryption-customer-"
COPY_SOURCE_KEY_PREFIX: Final = "x-amz-copy-source-server-side-encryption-customer-"

_CUSTOMER_NAMES: Final = {
    prefix: (prefix + "algorithm", prefix + "key", prefix + "key-md5")
    for prefix in (CUSTOMER_KEY_PREFIX, COPY_SOURCE_KEY_PREFIX)
}
_REQUESTED: Final = frozenset(
    {SSE_HEADER, KMS_KEY_ID_HEADER, CONTEXT_HEADER, BUCKET_KEY_HEADER, *_CUSTOMER_NAMES[CUSTOMER_KEY_PREFIX]}
)
_KEY_BYTES: Final = 32
_BY_CUSTOMER: Final = "Requests specifying Server Side Encryption with Customer provided keys must provide "


@dataclass(frozen=True, slots=True)
class CustomerKey:
    """A key that the client sent with a request (SSE-C). `md5`: base64, as in the response."""

    key: bytes = field(repr=False)
    md5: str


class RequestedEncryption(NamedTuple):
    """The encryption that a write requests. `scheme`: AES256, aws:kms, aws:kms:dsse, SSE-C, or "" for the bucket's
    default.

    `key_name`: id, alias or ARN, "" for the default key. `context`: canonical JSON or "". `bucket_key`: None when
    absent.
    """

    scheme: str
    key_name: str = ""
    context: str = ""
    bucket_key: bool | None = None
    customer: CustomerKey | None = None


@dataclass(frozen=True, slots=True)
class EncryptionRequest:
    """The encryption headers of a write, not parsed yet."""

    headers: Mapping[str, str] = field(repr=False)

    def parse(self) -> RequestedEncryption:
        """Call after authorization, see the module docstring. Raises InvalidArgument,
        InvalidEncryptionAlgorithmError."""
        headers = self.headers
        method = headers.get(SSE_HEADER)
        customer = parse_customer_key(headers, CUSTOMER_KEY_PREFIX)
        if customer is not None:
            if method is not None or KMS_KEY_ID_HEADER in headers:
                text = "Server Side Encryption with Customer provided key is incompatible with the encryption method "
                raise _invalid(SSE_HEADER, method or "", text + "specified")
            return RequestedEncryption(SSE_C, customer=customer)
        if method is not None and method != SSE_S3 and method not in KMS_SCHEMES:
            raise _invalid(SSE_HEADER, method, "The encryption method specified is not supported")
        bucket_key = _flag(headers.get(BUCKET_KEY_HEADER))
        if method not in KMS_SCHEMES:
            if KMS_KEY_ID_HEADER in headers or CONTEXT_HEADER in headers:
                text = "Server Side Encryption with AWS KMS managed key requires HTTP header "
                raise _invalid(SSE_HEADER, method or "", f"{text}{SSE_HEADER} : {SSE_KMS}")
            return RequestedEncryption(method or "", bucket_key=bucket_key)
        name = headers.get(KMS_KEY_ID_HEADER, "")
        if len(name) > limits.KMS_KEY_NAME_CHARS_MAX:
            raise _invalid(KMS_KEY_ID_HEADER, "", "The name of a KMS key is too long.")
        return RequestedEncryption(method or "", name, _context(headers.get(CONTEXT_HEADER)), bucket_key)


def parse_encryption_headers(headers: Mapping[str, str]) -> EncryptionRequest | None:
    """The encryption headers of a write, None without any."""
    if _REQUESTED.isdisjoint(headers):
        return None
    return EncryptionRequest({name: headers[name] for name in _REQUESTED if name in headers})


def parse_customer_key(headers: Mapping[str, str], prefix: str) -> CustomerKey | None:
    """The customer's key under `prefix` (CUSTOMER_KEY_PREFIX or COPY_SOURCE_KEY_PREFIX), verified by its MD5; None
    without one. Raises InvalidArgument, InvalidEncryptionAlgorithmError."""
    names = _CUSTOMER_NAMES[prefix]
    algorithm, text, digest = headers.get(names[0]), headers.get(names[1]), headers.get(names[2])
    if algorithm is None and text is None and digest is None:
        return None
    if not algorithm:
        raise _invalid(prefix + "algorithm", "", _BY_CUSTOMER + "a valid encryption algorithm.")
    if algorithm != SSE_S3:
        fields = {"ArgumentName": prefix + "algorithm", "ArgumentValue": algorithm}
        raise S3Error("InvalidEncryptionAlgorithmError", fields=fields)
    if not text:
        raise _invalid(prefix + "key", "", _BY_CUSTOMER + "an appropriate secret key.")
    if not digest:
        raise _invalid(prefix + "key-MD5", "", _BY_CUSTOMER + "the client calculated MD5 of the secret key.")
    try:
        key = b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        key = b""
    if len(key) != _KEY_BYTES:
        raise _invalid(prefix + "key", "", "The secret key was invalid for the specified algorithm.")
    computed = b64encode(md5(key, usedforsecurity=False).digest()).decode()
    if not compare_digest(computed.encode(), digest.encode()):
        text = "The calculated MD5 hash of the key did not match the hash that was provided."
        raise _invalid(prefix + "key-MD5", "", text)
    return CustomerKey(key, computed)


def refuse_sse_header_on_read(headers: Mapping[str, str]) -> None:
    """Raises InvalidArgument for `x-amz-server-side-encryption` in a read. Reads take only the key of SSE-C."""
    if SSE_HEADER in headers:
        raise _invalid(SSE_HEADER, headers[SSE_HEADER], f"{SSE_HEADER} header is not supported for this operation.")


def encryption_headers(encryption: Encryption | None, with_context: bool = False) -> list[tuple[str, str]]:
    """The response headers for an object's encryption. `with_context`: only for the write that sent the context."""
    if encryption is None:
        return []
    if encryption.scheme == SSE_C:
        return [(CUSTOMER_KEY_PREFIX + "algorithm", SSE_S3), (CUSTOMER_KEY_PREFIX + "key-MD5", encryption.key_md5)]
    headers = [(SSE_HEADER, encryption.scheme)]
    if encryption.scheme in KMS_SCHEMES:
        headers.append((KMS_KEY_ID_HEADER, encryption.key_id))
        if encryption.bucket_key:
            headers.append((BUCKET_KEY_HEADER, "true"))
        if with_context and encryption.context:
            headers.append((CONTEXT_HEADER, b64encode(encryption.context.encode()).decode()))
    return headers


def request_headers(encryption: Encryption | None) -> dict[str, str]:
    """The headers of a write that requests this encryption, except for a customer's key."""
    headers = {name.lower(): value for name, value in encryption_headers(encryption, with_context=True)}
    if encryption is not None and encryption.scheme in KMS_SCHEMES:
        headers.setdefault(BUCKET_KEY_HEADER, "false")
    return headers


def _context(text: str | None) -> str:
    """An encryption context as canonical JSON: keys sorted, no spaces. Raises InvalidArgument."""
    if not text:
        return ""
    found: object = None
    try:
        if len(text) <= 2 * limits.ENCRYPTION_CONTEXT_BYTES_MAX:
            found = json.loads(b64decode(text, validate=True))
    except (binascii.Error, ValueError, RecursionError):
        found = None
    if isinstance(found, dict) and all(isinstance(value, str) for value in found.values()):
        context = json.dumps(found, sort_keys=True, separators=(",", ":"))
        if len(context) <= limits.ENCRYPTION_CONTEXT_BYTES_MAX:
            return context
    words = "shall be Base64-encoded UTF-8 string holding JSON which represents a string-string map"
    raise _invalid(CONTEXT_HEADER, "", f"The header '{CONTEXT_HEADER}' {words}")


def _flag(text: str | None) -> bool | None:
    if text is None:
        return None
    if text.lower() not in ("true", "false"):
        raise _invalid(BUCKET_KEY_HEADER, text, f"The header {BUCKET_KEY_HEADER} must be true or false.")
    return text.lower() == "true"


def _invalid(name: str, value: str, message: str) -> S3Error:
    return S3Error("InvalidArgument", message, fields={"ArgumentName": name, "ArgumentValue": value[:256]})


# A bucket's default encryption.

ENCRYPTION_CONFIG: Final = "encryption"
"""Its kind in `Bucket.configs`."""


class DefaultEncryption(NamedTuple):
    """The default encryption of a bucket.

    `scheme`: AES256, aws:kms, aws:kms:dsse or "" (none). `key_name`: "" for the default key.
    `blocks_customer_keys`: writes with SSE-C are refused.
    """

    scheme: str = ""
    key_name: str = ""
    bucket_key: bool = False
    blocks_customer_keys: bool = False


def _check_default(node: XmlNode) -> None:
    if node.get("KMSMasterKeyID") is not None and node.text("SSEAlgorithm") not in KMS_SCHEMES:
        raise S3Error(
            "InvalidArgument",
            "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms or aws:kms:dsse",
            fields={"ArgumentName": "ApplyServerSideEncryptionByDefault"},
        )


_DEFAULT: Final = Record(
    Field("SSEAlgorithm", word_leaf(SSE_S3, SSE_KMS, SSE_KMS_DOUBLE), least=1),
    Field("KMSMasterKeyID", text_leaf(1, limits.KMS_KEY_NAME_CHARS_MAX)),
    rule=_check_default,
)
_RULE: Final = Record(
    Field("ApplyServerSideEncryptionByDefault", _DEFAULT),
    Field("BucketKeyEnabled", flag_leaf()),
    Field("BlockedEncryptionTypes", Record(Field("EncryptionType", word_leaf("NONE", SSE_C), most=2))),
)
ENCRYPTION_GRAMMAR: Final = Grammar("ServerSideEncryptionConfiguration", Record(Field("Rule", _RULE, least=1)))


def default_encryption_document(scheme: str) -> bytes:
    """The configuration of a bucket with the default `scheme`, as AWS returns it for a new bucket."""
    default = XmlNode([("SSEAlgorithm", scheme)])
    rule = XmlNode([("ApplyServerSideEncryptionByDefault", default), ("BucketKeyEnabled", "false")])
    return ENCRYPTION_GRAMMAR.write(XmlNode([("Rule", rule)]))


@lru_cache(limits.CONFIGS_PARSED_MAX)
def default_encryption(document: bytes) -> DefaultEncryption:
    """The default in a stored configuration. Raises Corrupt: an unreadable one must not lead to plaintext."""
    rule = ENCRYPTION_GRAMMAR.parse_stored(document).nodes("Rule")[0]
    blocked = rule.node("BlockedEncryptionTypes")
    default = rule.node("ApplyServerSideEncryptionByDefault") or XmlNode(())
    return DefaultEncryption(
        default.text("SSEAlgorithm"),
        default.text("KMSMasterKeyID"),
        rule.flag("BucketKeyEnabled"),
        blocked is not None and SSE_C in blocked.texts("EncryptionType"),
    )


def default_encryption_of(bucket: Bucket) -> DefaultEncryption:
    """As `default_encryption`, also for a bucket without that configuration."""
    document = bucket.configs.get(ENCRYPTION_CONFIG)
    return DefaultEncryption() if document is None else default_encryption(document)
