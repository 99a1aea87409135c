"""Objects that S3 does not copy in one request are copied in parts, with all that belongs to them."""

from types import SimpleNamespace

from app.api.console.context import ApiError
from app.api.console.objects.copies import copy_object
from app.core.limits import GIB

TAGS = b"<Tagging><TagSet><Tag><Key>colour</Key><Value>red &amp; blue</Value></Tag></TagSet></Tagging>"


class FakeConsole:
    """Responds as S3 does for an object of 6 GiB."""

    def __init__(self):
        self.asked = []

    def send_to_s3(self, method, target, headers=None, body=b""):
        self.asked.append((method, target, dict(headers or {})))
        if method == "PUT" and "partNumber" not in target:
            raise ApiError(400, "InvalidRequest", "The specified copy source is larger than the maximum allowable size")
        found = {"content-length": str(6 * GIB), "x-amz-tagging-count": "1", "x-amz-meta-author": "maria"}
        response = {"GET": TAGS, "HEAD": b"", "POST": b"<R><UploadId>u</UploadId></R>", "PUT": b"<R><ETag>e</ETag></R>"}
        return SimpleNamespace(headers=found, read=lambda: response[method], close=lambda: None)


def test_metadata_tags_and_conditions_go_with_an_object_of_many_parts():
    console = FakeConsole()
    copy_object(console, ("from", "k", ""), ("to", "k"), {"x-amz-copy-source-if-match": "e", "if-none-match": "*"})
    [begun] = [headers for method, target, headers in console.asked if target == "/to/k?uploads"]
    assert begun == {"x-amz-meta-author": "maria", "x-amz-tagging": "colour=red+%26+blue"}
    parts = [headers for method, target, headers in console.asked if "partNumber" in target]
    assert len(parts) == 12
    assert {headers["x-amz-copy-source-if-match"] for headers in parts} == {"e"}
    assert console.asked[-1][2] == {"if-none-match": "*"}
