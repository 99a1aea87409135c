"""Conditions on reads, copy sources, writes and deletes."""

import pytest

from app.core.errors import S3Error
from app.core.model import Attributes, Version, http_date, iso_time, parse_http_date, parse_iso_time
from app.core.s3 import conditions

NOW = 1_700_000_000_123
SAME, EARLIER, LATER = http_date(NOW), http_date(NOW - 60_000), http_date(NOW + 60_000)
ETAG = "9dd4e461268c8034f5c8564e155c67a6"
GOOD, BAD = f'"{ETAG}"', '"0"'


def version(etag=ETAG, size=1, **headers):
    kept = Attributes({name.replace("_", "-"): value for name, value in headers.items()})
    return Version(b"b" * 16, b"k", bytes(16), 1, b"r" * 16, size, etag, NOW, "owner", attributes=kept)


def outcome(call):
    try:
        call()
    except S3Error as error:
        return error.status
    return 200


def read(headers, now_ms=NOW + 1000):
    found = conditions.read_conditions(headers, now_ms)
    return 200 if found is None else outcome(lambda: conditions.check_read(found, version(), {}))


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"if-match": GOOD}, 200),
        ({"if-match": ETAG}, 200),
        ({"if-match": f'"{ETAG}'}, 200),
        ({"if-match": f'{ETAG}"'}, 200),
        ({"if-match": "*"}, 200),
        ({"if-match": f"{BAD}, {GOOD}"}, 200),
        ({"if-match": BAD}, 412),
        ({"if-match": f"W/{GOOD}"}, 412),
        ({"if-none-match": BAD}, 200),
        ({"if-none-match": GOOD}, 304),
        ({"if-none-match": f"W/{GOOD}"}, 304),
        ({"if-none-match": "*"}, 304),
        ({"if-modified-since": EARLIER}, 200),
        ({"if-modified-since": SAME}, 304),
        ({"if-modified-since": http_date(NOW + 1000)}, 304),
        ({"if-modified-since": LATER}, 200),
        ({"if-modified-since": "yesterday"}, 200),
        ({"if-unmodified-since": SAME}, 200),
        ({"if-unmodified-since": EARLIER}, 412),
        ({"if-match": GOOD, "if-unmodified-since": EARLIER}, 200),
        ({"if-unmodified-since": LATER}, 200),
        ({"if-none-match": BAD, "if-modified-since": SAME}, 200),
        ({"if-match": GOOD, "if-modified-since": SAME}, 304),
        ({"if-none-match": GOOD, "if-unmodified-since": EARLIER}, 412),
        ({"if-none-match": GOOD, "if-modified-since": EARLIER}, 304),
        ({"if-match": BAD, "if-none-match": GOOD}, 412),
    ],
)
def test_a_read_obeys_its_conditions_in_the_precedence_of_s3(headers, status):
    assert read(headers) == status


def test_not_modified_includes_cache_headers():
    found = conditions.read_conditions({"if-none-match": GOOD}, NOW)
    kept = version(cache_control="max-age=60", expires=LATER, content_type="text/plain")
    with pytest.raises(S3Error) as caught:
        conditions.check_read(found, kept, {"cache-control": "no-store"})
    headers = {"ETag": GOOD, "Last-Modified": SAME, "Cache-Control": "no-store", "Expires": LATER}
    assert caught.value.headers == headers


@pytest.mark.parametrize(
    ("name", "value", "status"),
    [
        ("if-match", BAD, 412),
        ("if-none-match", GOOD, 412),
        ("if-modified-since", SAME, 412),
        ("if-modified-since", LATER, 200),
        ("if-unmodified-since", EARLIER, 412),
        ("if-match", GOOD, 200),
        ("if-none-match", BAD, 200),
    ],
)
def test_a_copy_source_fails_every_condition_with_412(name, value, status):
    found = conditions.read_conditions(
        {conditions.COPY_SOURCE_PREFIX + name: value}, NOW, conditions.COPY_SOURCE_PREFIX
    )
    assert outcome(lambda: conditions.check_copy_source(found, version())) == status


def test_a_refused_copy_names_the_condition_as_it_was_sent():
    headers = {"x-amz-copy-source-if-none-match": GOOD}
    found = conditions.read_conditions(headers, NOW, conditions.COPY_SOURCE_PREFIX)
    with pytest.raises(S3Error) as caught:
        conditions.check_copy_source(found, version())
    assert caught.value.fields == {"Condition": "x-amz-copy-source-If-None-Match"}


@pytest.mark.parametrize(
    ("headers", "absent", "same", "other"),
    [
        ({"if-none-match": "*"}, 200, 412, 412),
        ({"if-match": GOOD}, 404, 200, 412),
        ({"if-match": f"{BAD}, {GOOD}"}, 404, 200, 412),
    ],
)
def test_a_conditional_write_is_judged_by_the_current_version(headers, absent, same, other):
    check = conditions.write_check(headers)
    found = [outcome(lambda current=current: check(current)) for current in (None, version(), version("other"))]
    assert found == [absent, same, other]


def test_an_unconditional_write_has_no_check():
    assert conditions.write_check({"content-length": "1"}) is None
    assert conditions.delete_check({}, by_version=False) is None


@pytest.mark.parametrize(
    "headers",
    [
        {"if-match": GOOD, "if-none-match": "*"},
        {"if-match": "*"},
        {"if-none-match": GOOD},
        {"if-modified-since": SAME},
        {"if-unmodified-since": SAME},
    ],
)
def test_conditions_no_write_has_are_not_implemented(headers):
    with pytest.raises(S3Error) as caught:
        conditions.write_check(headers)
    assert (caught.value.code, caught.value.fields["Header"].lower()) == ("NotImplemented", ",".join(headers))


@pytest.mark.parametrize("name", ["if-none-match", "if-modified-since", "if-unmodified-since"])
def test_conditions_no_delete_has_are_not_implemented(name):
    with pytest.raises(S3Error) as caught:
        conditions.delete_check({name: SAME}, by_version=False)
    assert caught.value.code == "NotImplemented"


@pytest.mark.parametrize(
    ("entry", "status"),
    [
        ((GOOD, None, None), 200),
        ((BAD, None, None), 412),
        (("*", None, None), 200),
        ((None, SAME, None), 200),
        ((None, iso_time(NOW), None), 200),
        ((None, EARLIER, None), 412),
        ((None, None, "1"), 200),
        ((None, None, "2"), 412),
    ],
)
def test_conditional_delete_compares_given_fields_and_etag_requires_object(entry, status):
    check = conditions.delete_entry_check(*entry, by_version=False)
    assert outcome(lambda: check(version())) == status
    assert outcome(lambda: check(None)) == (404 if entry[0] else 200)
    assert outcome(lambda: conditions.delete_entry_check(*entry, by_version=True)(None)) == 200


@pytest.mark.parametrize("entry", [(None, "soon", None), (None, None, "-1"), (None, None, "1e3")])
def test_an_unreadable_condition_of_a_delete_is_refused(entry):
    with pytest.raises(S3Error) as caught:
        conditions.delete_entry_check(*entry, by_version=False)
    assert caught.value.code == "InvalidArgument"


def test_range_applies_only_if_validator_matches():
    for value, applies in ((GOOD, True), (BAD, False), (SAME, True), (EARLIER, False), ("rubbish", False)):
        assert conditions.range_applies({"if-range": value}, ETAG, NOW) is applies
    assert conditions.range_applies({}, ETAG, NOW)


def test_times_are_spelled_in_whole_seconds_and_read_back():
    assert http_date(784_111_777_999) == "Sun, 06 Nov 1994 08:49:37 GMT"
    assert iso_time(784_111_777_999) == "1994-11-06T08:49:37.000Z"
    assert parse_http_date("Sun, 06 Nov 1994 08:49:37 GMT") == 784_111_777
    assert parse_http_date("Sunday, 06-Nov-94 08:49:37 GMT") == 784_111_777
    assert parse_http_date("Sun Nov  6 08:49:37 1994") == 784_111_777
    assert parse_iso_time("1994-11-06T08:49:37Z") == 784_111_777
    assert parse_http_date("") is parse_http_date("never") is parse_iso_time("never") is None
