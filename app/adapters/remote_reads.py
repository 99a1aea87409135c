"""GetObject at other S3 servers without boto3, which takes longer than the rest of copying a small object."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import quote, urlsplit

from app.core.auth.sigv4 import EMPTY_SHA256, Credentials, sign
from app.core.errors import Unavailable
from app.core.limits import XML_BYTES_MAX
from app.ports.nodes import NodeAddress, NodeHttp
from app.ports.remotes import RemoteRefusal

_BUSY_STATUSES: Final = (408, 429, 500, 502, 503, 504, 509)
_BUSY_CODES: Final = ("RequestTimeout", "SlowDown", "InternalError", "OperationAborted", "ConditionalRequestConflict")
_RATE_LIMIT_CODES: Final = (  # some providers send these with status 400 or 403
    *("RequestRateLimitExceeded", "RequestLimitExceeded", "BandwidthLimitExceeded", "RequestThrottled"),
    *("Throttling", "ThrottlingException", "TooManyRequests", "TooManyRequestsException"),
)
_CODE: Final = re.compile(rb"<Code>([^<]{1,128})</Code>")
_MESSAGE: Final = re.compile(rb"<Message>([^<]{1,1024})</Message>")


def is_transient(status: int, code: str) -> bool:
    """Whether an error response asks for a retry, as the AWS SDKs understand it."""
    return status in _BUSY_STATUSES or code in _BUSY_CODES or code in _RATE_LIMIT_CODES


class ObjectGetter:
    """One remote. `now_s()`: seconds since the epoch."""

    def __init__(
        self, http: NodeHttp, address: NodeAddress, credentials: Credentials, now_s: Callable[[], float]
    ) -> None:
        self._http = http
        self._address = address
        self._credentials = credentials
        self._now_s = now_s
        parts = urlsplit(address.url)
        default = {"http": 80, "https": 443}[parts.scheme]
        self._host = parts.netloc.removesuffix(f":{default}")

    def get(self, parameters: Mapping[str, str]) -> dict[str, Any]:
        """See RemoteStore.open. Raises RemoteRefusal and Unavailable."""
        target = f"/{quote(parameters['Bucket'])}/{quote(parameters['Key'], safe='/~')}"
        target += f"?{parameters['Query']}" if "Query" in parameters else ""
        if "VersionId" in parameters:
            target += f"?versionId={quote(parameters['VersionId'], safe='')}"
        headers = {"host": self._host}
        headers |= {"range": parameters["Range"]} if "Range" in parameters else {}
        headers |= {"if-match": parameters["IfMatch"]} if "IfMatch" in parameters else {}
        headers |= {"x-amz-checksum-mode": parameters["ChecksumMode"]} if "ChecksumMode" in parameters else {}
        signed = sign(self._credentials, "GET", target, headers, self._now_s(), EMPTY_SHA256)
        # Accept-Encoding is not signed: proxies and Google's front end rewrite it.
        response = self._http.send(self._address, "GET", target, {**signed, "accept-encoding": "identity"})
        if response.status not in (200, 206):
            raise self._error(response)
        sent_headers = {name.lower(): value for name, value in response.headers.items()}
        length = sent_headers.get("content-length", "")
        if not length.isdecimal():
            response.close()
            raise Unavailable(f"{self._address.url} did not report the length of an object")
        found = {"ContentLength": int(length), "ETag": sent_headers.get("etag", ""), "Body": response}
        return {"ResponseMetadata": {"HTTPHeaders": sent_headers, "HTTPStatusCode": response.status}, **found}

    def _error(self, response: Any) -> Exception:
        try:
            document = response.read(XML_BYTES_MAX)
        finally:
            response.close()
        code, message = _CODE.search(document), _MESSAGE.search(document)
        name = code[1].decode("utf-8", "replace") if code else str(response.status)
        if is_transient(response.status, name):
            return Unavailable(f"{self._address.url} returned {response.status} {name}")
        return RemoteRefusal(name, response.status, message[1].decode("utf-8", "replace") if message else "")
