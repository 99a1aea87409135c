"""Reads what a server has, to compare it with what a release has recorded."""

import hashlib
import urllib.request

from tests.support.admin_api import ask


def digest(client, bucket, key, **options):
    return hashlib.sha256(client.get_object(Bucket=bucket, Key=key, **options)["Body"].read()).hexdigest()


def digests(client, bucket):
    listed = client.list_objects_v2(Bucket=bucket).get("Contents", [])
    return {one["Key"]: digest(client, bucket, one["Key"]) for one in listed}


def admin_get(server, path):
    status, content = ask(server, "GET", path)
    assert status == 200, content
    return content


def metrics(server, token):
    request = urllib.request.Request(f"{server.console}/metrics", headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.read().decode()


def recorded_fields(found, expected):
    """A value without the fields that later releases have added to its records."""
    if isinstance(expected, dict) and expected and isinstance(found, dict):
        return {name: recorded_fields(found[name], value) for name, value in expected.items()}
    return found


def assert_same_fields(found, expected):
    """Compare two lists of records."""
    assert [recorded_fields(record, old) for record, old in zip(found, expected, strict=True)] == expected
