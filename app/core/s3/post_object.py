"""Uploads by HTML form: multipart/form-data with the file as a body, the form's signature and its policy.

Fields before the file are buffered, up to POST_FIELDS_BYTES_MAX. The file is buffered only if the form ends within
POST_BUFFERED_BYTES_MAX of its start. Stores need the length of a body before they begin. That of a longer file is the
rest of the request without the closing boundary, so such a file must be the form's last field.

RFC 7578, RFC 2046 section 5.1; https://docs.aws.amazon.com/AmazonS3/latest/API/RESTObjectPOST.html
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from hmac import compare_digest, digest
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

from app.core import limits
from app.core.auth import sigv4
from app.core.errors import S3Error
from app.core.limits import REGION_CHARS_MAX
from app.core.model import Body

FILE: Final = "file"
_STEP_BYTES: Final = 8 * limits.KIB
_SCAN_BYTES: Final = 64 * limits.KIB
_BOUNDARY: Final = re.compile(
    r"multipart/form-data\s*;(?:.*;)?\s*boundary=(?:\"([^\"]{1,70})\"|([^\s;\",]{1,70}))\s*(?:;|$)", re.IGNORECASE
)
_PARAMETER: Final = re.compile(rb';\s*([a-zA-Z*]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s;"]*))')
_QUOTED: Final = re.compile(rb'\\(["\\])')


class PostedForm(NamedTuple):
    """A parsed POST upload form.

    `fields`: by lower-case name, in the order sent, without the file. `file`: its content, to be read once.
    """

    fields: Mapping[str, str]
    filename: str
    file: Body


def parse_boundary(content_type: str) -> bytes:
    """The boundary in a Content-Type. Raises RequestIsNotMultiPartContent, MalformedPOSTRequest."""
    if not content_type.lower().startswith("multipart/form-data"):
        raise S3Error("RequestIsNotMultiPartContent")
    found = _BOUNDARY.match(content_type)
    if found is None:
        raise _malformed("no boundary")
    return (found[1] or found[2]).encode("latin-1")


def read_posted_form(body: Body, boundary: bytes) -> PostedForm:
    """Read a form up to its file.

    Raises MalformedPOSTRequest, MaxPostPreDataLengthExceededError, InvalidArgument (no file, or a repeated field),
    MissingContentLength (a long file in a request without a length), and what the body raises.
    """
    reader = _FormReader(body, b"\r\n--" + boundary)
    fields: dict[str, str] = {}
    for _ in range(limits.POST_FIELDS_MAX + 1):
        name, filename = reader.part_head()
        if name == FILE:
            return PostedForm(fields, filename, reader.file())
        if name in fields:
            raise S3Error("InvalidArgument", "POST fields must be given once.", fields={"ArgumentName": name})
        fields[name] = reader.value()
    raise S3Error("MaxPostPreDataLengthExceededError")


class _FormReader:
    """Reads a form through a buffer: `_held[_at:]` is received and not consumed yet."""

    def __init__(self, body: Body, delimiter: bytes) -> None:
        self._body = body
        self._delimiter = delimiter
        # The first boundary has no line end before it. With one in the buffer it is found like all others.
        self._held = bytearray(b"\r\n")
        self._at = 0
        self._ended = False
        self._skip_delimiter()

    def part_head(self) -> tuple[str, str]:
        """(lower-case name, filename) of the next part."""
        self._until(2, limits.POST_FIELDS_BYTES_MAX)
        mark = bytes(self._held[self._at : self._at + 2])
        if mark == b"--":
            fields = {"ArgumentName": FILE, "ArgumentValue": "0"}
            raise S3Error("InvalidArgument", "POST requires exactly one file upload per request.", fields=fields)
        if mark != b"\r\n":
            raise _malformed("no line end after a boundary")
        # The search includes the boundary's line end, so that a part without headers is found.
        end = self._find(b"\r\n\r\n")
        head = bytes(self._held[self._at + 2 : end])
        self._at = end + 4
        return _disposition(head)

    def value(self) -> str:
        """The text of a field, up to the next boundary."""
        end = self._find(self._delimiter)
        found = bytes(self._held[self._at : end])
        self._at = end + len(self._delimiter)
        try:
            return found.decode()
        except UnicodeDecodeError:
            raise _malformed("a field is not UTF-8") from None

    def file(self) -> Body:
        """The content of the file."""
        del self._held[: self._at]
        self._at = 0
        while True:
            end = self._held.find(self._delimiter)
            if end >= 0:
                return _BufferedFile(bytes(self._held[:end]))
            if self._ended:
                raise S3Error("IncompleteBody", reason="the form ends inside its file")
            if len(self._held) >= limits.POST_BUFFERED_BYTES_MAX:
                return self._streamed()
            self._more()

    def _streamed(self) -> Body:
        left = self._body.length
        if left is None:
            raise S3Error("MissingContentLength")
        tail = self._delimiter + b"--\r\n"
        return _StreamedFile(self._body, bytes(self._held), len(self._held) + left - len(tail), tail)

    def _skip_delimiter(self) -> None:
        self._until(len(self._delimiter), limits.POST_FIELDS_BYTES_MAX)
        if not self._held.startswith(self._delimiter):
            raise _malformed("the form does not begin with its boundary")
        self._at = len(self._delimiter)

    def _find(self, what: bytes) -> int:
        start = self._at
        while (found := self._held.find(what, start)) < 0:
            start = max(self._at, len(self._held) - len(what) + 1)
            if len(self._held) > limits.POST_FIELDS_BYTES_MAX:
                raise S3Error("MaxPostPreDataLengthExceededError")
            if self._ended:
                raise _malformed("the form ends early")
            self._more()
        if found > limits.POST_FIELDS_BYTES_MAX:
            raise S3Error("MaxPostPreDataLengthExceededError")
        return found

    def _until(self, count: int, most: int) -> None:
        while len(self._held) - self._at < count:
            if self._ended or len(self._held) > most:
                raise _malformed("the form ends early")
            self._more()

    def _more(self) -> None:
        piece = bytearray(_STEP_BYTES)
        count = self._body.receive(memoryview(piece))
        self._held += piece[:count]
        self._ended = count < _STEP_BYTES


class _BufferedFile:
    """A file in memory."""

    def __init__(self, data: bytes) -> None:
        self._left = memoryview(data)

    @property
    def length(self) -> int:
        return len(self._left)

    def receive(self, view: memoryview) -> int:
        count = min(len(view), len(self._left))
        view[:count] = self._left[:count]
        self._left = self._left[count:]
        return count


class _StreamedFile:
    """A file of known length, the last field of its form.

    `tail` must follow the file, and the boundary must not occur in it. Both are checked before the last byte is
    returned, so no other bytes are ever stored as the file's.
    """

    def __init__(self, body: Body, begun: bytes, length: int, tail: bytes) -> None:
        if length < len(begun):
            raise _malformed("a file of this size must be the form's last field")
        self._body = body
        self._begun = memoryview(begun)
        self._left = length
        self._tail = tail
        self._seen = b""  # the end of the last piece: a boundary may span two pieces

    @property
    def length(self) -> int:
        return self._left

    def receive(self, view: memoryview) -> int:
        view = view[: self._left]
        count = min(len(view), len(self._begun))
        view[:count] = self._begun[:count]
        self._begun = self._begun[count:]
        if count < len(view):
            count += self._body.receive(view[count:])
            if count < len(view):
                raise S3Error("IncompleteBody", reason="the form ends inside its file")
        if count:
            self._scan(view)
            self._left -= count
            if not self._left:
                self._finish()
        return count

    def _scan(self, view: memoryview) -> None:
        delimiter = self._tail[:-4]
        for start in range(0, len(view), _SCAN_BYTES):
            seen = self._seen + bytes(view[start : start + _SCAN_BYTES])
            if delimiter in seen:
                raise _malformed("a file of this size must be the form's last field")
            self._seen = seen[1 - len(delimiter) :]

    def _finish(self) -> None:
        end = bytearray(len(self._tail) + 1)
        count = self._body.receive(memoryview(end))
        if end[:count] != self._tail:
            raise _malformed("a file of this size must be the form's last field")


def _disposition(head: bytes) -> tuple[str, str]:
    """Name and filename in a part's Content-Disposition. S3 ignores its other headers."""
    for line in head.split(b"\r\n"):
        name, _, value = line.partition(b":")
        if name.strip().lower() != b"content-disposition":
            continue
        if not value.strip().lower().startswith(b"form-data"):
            break
        found = {key.lower(): _QUOTED.sub(rb"\1", quoted) or plain for key, quoted, plain in _PARAMETER.findall(value)}
        try:
            filename = found.get(b"filename", b"").decode()
            if b"filename*" in found:
                filename = unquote_to_bytes(found[b"filename*"].rpartition(b"'")[2]).decode()
            if found.get(b"name"):
                return found[b"name"].decode().lower(), _base(filename)
        except UnicodeDecodeError:
            raise _malformed("a name is not UTF-8") from None
        break
    raise _malformed("a part without a name")


def _base(filename: str) -> str:
    """The last component of a path: old browsers send whole paths."""
    return filename.replace("\\", "/").rpartition("/")[2]


def _malformed(reason: str) -> S3Error:
    return S3Error("MalformedPOSTRequest", reason=reason)


# The form's policy (what may be posted) and signature.

_EXEMPT: Final = frozenset({"policy", "signature", "x-amz-signature", "awsaccesskeyid", "file"})
_FREE: Final = ("x-ignore-", "x-amz-checksum-")  # ignored fields, and checksums, which can only refuse a file
_TIMES: Final = ("%Y-%m-%dT%H:%M:%SZ", "%Y-%m-%dT%H:%M:%S.%fZ")
_LENGTH: Final = "content-length-range"
_OPERATORS: Final = frozenset({"eq", "starts-with"})
_SIZE_DIGITS_MAX: Final = 15  # far above the largest object


class FormCondition(NamedTuple):
    """One condition of a POST policy.

    `operator`: eq or starts-with. `name`: of the field, in lower case. `shown`: the condition as in the policy.
    """

    operator: str
    name: str
    value: str
    shown: str

    def holds(self, value: str | None) -> bool:
        """Whether the field may have this value (None: absent)."""
        if value is None:
            # starts-with "" also matches an absent field, except the key: every form needs one.
            return self.operator == "starts-with" and not self.value and self.name != "key"
        if self.operator == "eq":
            return value == self.value
        # A field may list several content types. Each must match.
        values = [each.strip() for each in value.split(",")] if self.name == "content-type" else [value]
        return all(each.startswith(self.value) for each in values)


class FormPolicy(NamedTuple):
    """A parsed POST policy.

    `expires_s`: seconds since the epoch. `size`: least and most bytes of the file, None without a condition.
    """

    expires_s: float
    conditions: tuple[FormCondition, ...]
    size: tuple[int, int] | None


class FormSignature(NamedTuple):
    """A form's signature, not verified yet. `policy`: the field's text, which is the string to sign.

    `scope`: date, region and service for version 4, None for version 2. `token`: the session token, "" for none; like
    every field it needs a condition in the policy.
    """

    access_key: str
    policy: str
    signature: str
    scope: tuple[str, str, str] | None
    token: str = ""


def parse_form_signature(fields: Mapping[str, str]) -> FormSignature | None:
    """The signature of a form (fields by lower-case name), None for an anonymous one.

    Raises InvalidArgument for an incomplete or malformed one.
    """
    token = fields.get("x-amz-security-token", "")
    version_4 = not fields.keys().isdisjoint({"x-amz-signature", "x-amz-credential", "x-amz-algorithm"})
    if not version_4 and not token and fields.keys().isdisjoint({"policy", "signature", "awsaccesskeyid"}):
        return None
    policy = _needed(fields, "policy")
    if not policy.isascii():
        raise _invalid("not base64.")
    if not version_4:
        return FormSignature(_needed(fields, "AWSAccessKeyId"), policy, _needed(fields, "Signature"), None, token)
    if _needed(fields, "X-Amz-Algorithm") != sigv4.ALGORITHM:
        raise _argument("X-Amz-Algorithm", f'X-Amz-Algorithm only supports "{sigv4.ALGORITHM}"')
    pieces = _needed(fields, "X-Amz-Credential").rsplit("/", 4)
    if (
        len(pieces) != 5
        or not all((*pieces[:2], *pieces[3:]))
        or len(pieces[2]) > REGION_CHARS_MAX
        or pieces[4] != "aws4_request"
    ):
        raise _argument("X-Amz-Credential", "The X-Amz-Credential field is mal-formed.")
    date = _needed(fields, "X-Amz-Date")
    if pieces[3] != "s3" or date[:8] != pieces[1] or not date[:8].isdigit():
        raise _argument("X-Amz-Credential", "The X-Amz-Credential field has the wrong service or date.")
    return FormSignature(
        pieces[0], policy, _needed(fields, "X-Amz-Signature"), (pieces[1], pieces[2], pieces[3]), token
    )


def verify_form_signature(claim: FormSignature, secret: str | None) -> None:
    """Raises InvalidAccessKeyId (`secret` is None) or SignatureDoesNotMatch unless the signature is valid."""
    if secret is None:
        raise S3Error("InvalidAccessKeyId", fields={"AWSAccessKeyId": claim.access_key})
    if claim.scope is None:
        expected = b64encode(digest(secret.encode(), claim.policy.encode(), "sha1")).decode("ascii")
    else:
        expected = sigv4.signature_of(sigv4.signing_key(secret, *claim.scope), claim.policy)
    if not compare_digest(expected.encode(), claim.signature.encode()):
        fields = {
            "AWSAccessKeyId": claim.access_key,
            "StringToSign": claim.policy,
            "SignatureProvided": claim.signature,
        }
        raise S3Error("SignatureDoesNotMatch", fields=fields)


def parse_form_policy(encoded: str) -> FormPolicy:
    """The policy in a form's field, base64 of JSON. Raises InvalidPolicyDocument."""
    try:
        document = json.loads(b64decode(encoded, validate=False))
    except (ValueError, RecursionError):
        raise _invalid("Invalid JSON.") from None
    if not isinstance(document, dict) or not document.keys() <= {"expiration", "conditions"}:
        raise _invalid("Unexpected element in the policy.")
    if "expiration" not in document:
        raise _invalid("Policy missing expiration.")
    if not isinstance(document.get("conditions"), list):
        raise _invalid("Policy missing conditions.")
    size: tuple[int, int] | None = None
    conditions: list[FormCondition] = []
    for each in document["conditions"]:
        if isinstance(each, list) and each and str(each[0]).lower() == _LENGTH:
            size = _narrower(size, _size_range(each))
        else:
            conditions.extend(_conditions(each))
    return FormPolicy(_expiration(document["expiration"]), tuple(conditions), size)


def check_form_policy(policy: FormPolicy, fields: Mapping[str, str], now_s: float) -> None:
    """Raises AccessDenied unless the policy allows the form's `fields` (lower-case names, `bucket` included) at this
    time.

    The caller checks the file's size.
    """
    if now_s >= policy.expires_s:
        raise S3Error("AccessDenied", "Invalid according to Policy: Policy expired.")
    for condition in policy.conditions:
        if not condition.holds(fields.get(condition.name)):
            raise S3Error("AccessDenied", f"Invalid according to Policy: Policy Condition failed: {condition.shown}")
    covered = {condition.name for condition in policy.conditions} | _EXEMPT
    extra = [name for name in fields if name not in covered and not name.startswith(_FREE)]
    if extra:
        raise S3Error("AccessDenied", f"Invalid according to Policy: Extra input fields: {', '.join(sorted(extra))}")


def _conditions(found: Any) -> list[FormCondition]:
    if isinstance(found, dict) and found:
        if not all(isinstance(value, str) for value in found.values()):
            raise _invalid("Invalid Simple-Condition: value must be a string.")
        return [
            FormCondition("eq", name.lower(), value, _shown("eq", f"${name}", value)) for name, value in found.items()
        ]
    if isinstance(found, list) and len(found) == 3 and all(isinstance(each, str) for each in found):
        operator, name, value = found[0].lower(), found[1], found[2]
        if operator in _OPERATORS and name.startswith("$"):
            return [FormCondition(operator, name[1:].lower(), value, _shown(operator, name, value))]
    raise _invalid("Invalid Condition.")


def _shown(operator: str, name: str, value: str) -> str:
    return f'["{operator}", "{name}", "{value}"]'


def _size_range(found: list[Any]) -> tuple[int, int]:
    numbers = [each for each in map(_size, found[1:]) if each is not None]
    if len(found) != 3 or len(numbers) != 2 or numbers[0] > numbers[1]:
        raise _invalid("Invalid content-length-range: two byte counts are required.")
    return numbers[0], numbers[1]


def _size(found: Any) -> int | None:
    if isinstance(found, int) and not isinstance(found, bool) and 0 <= found < 10**_SIZE_DIGITS_MAX:
        return found
    if isinstance(found, str) and found.isascii() and found.isdigit() and len(found) <= _SIZE_DIGITS_MAX:
        return int(found)
    return None


def _narrower(one: tuple[int, int] | None, other: tuple[int, int]) -> tuple[int, int]:
    """The intersection of two ranges: each is a condition."""
    return other if one is None else (max(one[0], other[0]), min(one[1], other[1]))


def _expiration(found: Any) -> float:
    for form in _TIMES:
        try:
            return datetime.strptime(found, form).replace(tzinfo=UTC).timestamp()
        except (ValueError, TypeError):
            continue
    raise _invalid(f"Invalid 'expiration' value: '{str(found)[:64]}'")


def _needed(fields: Mapping[str, str], name: str) -> str:
    value = fields.get(name.lower())
    if not value:
        raise missing_field(name)
    return value


def missing_field(name: str) -> S3Error:
    """The error for a form without a required field before its file."""
    advice = "If it is specified, please check the order of the fields."
    return _argument(name, f"Bucket POST must contain a field named '{name}'.  {advice}")


def _argument(name: str, text: str) -> S3Error:
    return S3Error("InvalidArgument", text, fields={"ArgumentName": name, "ArgumentValue": ""})


def _invalid(text: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", f"Invalid Policy: {text}")
