"""Lifecycle rules in a form: what comes back is what was typed, and a refusal is shown at the field to correct."""

from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

from app.adapters.s3_client import S3Clients
from app.api.console.buckets import lifecycle_rules
from app.api.console.buckets.bucket_fields import WrongField
from app.ports.nodes import NodeAddress

FULL: dict[str, Any] = {
    "ID": "all & more",
    "Status": "Enabled",
    "Filter": {
        "And": {
            "Prefix": "ä/",
            "Tags": [{"Key": "team", "Value": "a=b"}],
            "ObjectSizeGreaterThan": 1536,
            "ObjectSizeLessThan": 1 << 30,
        }
    },
    "Expiration": {"Days": 90},
    "Transitions": [{"Days": 30, "StorageClass": "STANDARD_IA"}, {"Days": 60, "StorageClass": "GLACIER"}],
    "NoncurrentVersionExpiration": {"NoncurrentDays": 9, "NewerNoncurrentVersions": 2},
    "NoncurrentVersionTransitions": [{"NoncurrentDays": 3, "StorageClass": "GLACIER"}],
}


def rule(**changes: Any) -> dict[str, Any]:
    return {"Status": "Enabled", "Filter": {}, **changes}


@pytest.mark.parametrize(
    "given",
    [
        FULL,
        {**FULL, "Status": "Disabled"},
        rule(Filter={"Tag": {"Key": "k", "Value": ""}}, Expiration={"Days": 1}),
        rule(Filter={"Prefix": "x"}, AbortIncompleteMultipartUpload={"DaysAfterInitiation": 7}),
        rule(Expiration={"ExpiredObjectDeleteMarker": True}),
    ],
)
def test_a_rule_survives_its_form(given: dict[str, Any]):
    assert lifecycle_rules.rule_of(lifecycle_rules.form_of(given)) == given


def test_dates_survive_too():
    moment = datetime(2030, 1, 2, tzinfo=UTC)
    given = rule(
        Expiration={"Date": moment}, Transitions=[{"Date": datetime(2029, 1, 1, tzinfo=UTC), "StorageClass": "X"}]
    )
    found = lifecycle_rules.rule_of(lifecycle_rules.form_of(given))
    assert found["Expiration"] == {"Date": "2030-01-02T00:00:00Z"}
    assert found["Transitions"] == [{"Date": "2029-01-01T00:00:00Z", "StorageClass": "X"}]


@pytest.mark.parametrize(
    ("form", "field", "words"),
    [
        ({"expire_days": "0"}, "expire_days", "positive"),
        ({"expire_days": "soon"}, "expire_days", "whole number"),
        ({"expire_days": "1", "expire_date": "2030-01-01"}, "expire_date", "either a number of days or a date"),
        ({"move_days_0": "3"}, "move_class_0", "storage class"),
        ({"move_days_0": "3", "move_class_0": "STANDARD_IA"}, "move_days_0", "30"),
        ({"old_days": "3", "old_keep": "101"}, "old_keep", "at most 100"),
        ({"abort_days": "3", "above": "1 MiB"}, "abort_days", "cannot be specified"),
        ({"expire_days": "3", "below": "large"}, "below", "size"),
        ({"expire_days": "3", "tags": "team"}, "tags", "key = value"),
        ({"prefix": "x"}, "", "At least one action"),
    ],
)
def test_error_is_shown_at_its_field(form: dict[str, str], field: str, words: str):
    with pytest.raises(WrongField) as refused:
        lifecycle_rules.rule_of({"enabled": "on", **form})
    assert refused.value.name == field
    assert words in refused.value.message


def test_rules_are_described_in_prose():
    assert lifecycle_rules.scope(FULL) == "ä/, team = a=b, larger than 1.5 KiB, smaller than 1.0 GiB"
    assert lifecycle_rules.deeds(FULL)[-1] == "delete noncurrent versions after 9 days, except the newest 2"
    assert lifecycle_rules.sentence({"Rules": [rule(Expiration={"Days": 3})]}) == "All objects: delete after 3 days."
    assert lifecycle_rules.sentence({"Rules": [{**FULL, "Status": "Disabled"}]}) == lifecycle_rules.sentence({})


def test_expiration_of_all_versions_is_shown_and_stored_again():
    expiration = b"<Expiration><Days>7</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>"
    stored = b"<LifecycleConfiguration><Rule><Status>Enabled</Status>%s</Rule></LifecycleConfiguration>" % expiration
    sent = []

    def send(address, method, target, headers, body):
        sent.append(body)
        return SimpleNamespace(status=200, headers={}, stream=lambda: [stored if method == "GET" else b""])

    client = S3Clients(SimpleNamespace(send=send), "us-east-1").client(NodeAddress("http://127.0.0.1"), "key", "secret")
    (found,) = client.get_bucket_lifecycle_configuration(Bucket="bucket")["Rules"]
    assert lifecycle_rules.deeds(found) == ["permanently delete all versions when the current version is 7 days old"]
    assert not lifecycle_rules.fits_form(found)
    client.put_bucket_lifecycle_configuration(Bucket="bucket", LifecycleConfiguration={"Rules": [found]})
    assert expiration in sent[-1]
