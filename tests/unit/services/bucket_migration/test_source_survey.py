"""The sizes of a remote's buckets are never presented as more accurate than they are."""

import json
from io import BytesIO
from itertools import count
from types import SimpleNamespace

from app.core.errors import Unavailable
from app.services.bucket_migration.survey import SurveyedBucket, survey


def test_buckets_that_cannot_be_listed_completely_get_an_estimate_or_a_minimum():
    numbers = count()

    def call(operation, *_, **wanted):
        if operation == "list_buckets":
            return {"Buckets": [{"Name": name} for name in ("broken", "large", "scanned")]}
        if operation == "get_object":
            usage = {"bucketsUsageInfo": {"scanned": {"objectsCount": 500, "size": 9000}}}
            return {"Body": BytesIO(json.dumps(usage).encode())}
        if wanted["Bucket"] == "broken":
            raise Unavailable("no response")
        key = f"k{next(numbers):03}"
        entry = f"<Key>{key}</Key><Size>3</Size><ETag>e</ETag><LastModified>2026-01-01T00:00:00Z</LastModified>"
        more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{key}</NextContinuationToken>"
        return {"Document": f"<ListBucketResult>{more}<Contents>{entry}</Contents></ListBucketResult>".encode()}

    remote = SimpleNamespace(call=call, remote=SimpleNamespace(name="old", requests=2, url="http://source.invalid"))
    assert survey({"old": remote}, "old")[0] == [
        SurveyedBucket("broken", 0, 0, "unknown"),
        SurveyedBucket("large", 10, 30, "minimum"),
        SurveyedBucket("scanned", 500, 9000, "estimate"),
    ]
