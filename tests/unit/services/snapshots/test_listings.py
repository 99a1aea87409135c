"""A page of a snapshot examines a bounded number of newer keys, and all pages together omit nothing."""

import random
from contextlib import closing
from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from app.adapters.metadata import snapshot_reads
from app.api.console.objects import coverage
from app.api.console.objects.listings import Listed
from app.api.s3.listing import ListingHandlers
from app.core.model import Bucket
from app.core.s3 import listing
from app.core.s3.listing import ListingQuery, decode_token, encode_token, list_page
from app.services.jobs.admin import Jobs
from app.services.jobs.restores import RestoreScans, RestoreSnapshots
from tests.support.in_process_server import OWNER, InProcessServer
from tests.support.metadata_values import BUCKET, inline, snapshot

ALIAS = "bucket--s-s3alias"
FOLDERS = [b"", b"a/", b"a/b/", b"logs.", b"logs/", b"logs/2027/", "é/é".encode(), b"z/"]


@pytest.fixture
def zapfs(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_reads, "WINDOW_ROWS_MIN", 2)
    monkeypatch.setattr(snapshot_reads, "WINDOW_ROWS_MAX", 2)
    monkeypatch.setattr(listing, "SKIPPED_ROWS_MAX", 3)
    with closing(InProcessServer(tmp_path)) as server:
        server.store.bucket_create(Bucket(BUCKET, "bucket", OWNER.canonical_id, 1))
        yield server


def fill(zapfs, old, newer):
    for key in old:
        zapfs.store.commit(inline(key))
    taken = zapfs.store.snapshot_take(snapshot("s"))
    for key in newer:
        zapfs.store.commit(inline(key))
    return taken


def objects(zapfs, query):
    return zapfs.listing.objects(zapfs.call(), ALIAS, "", query)


def versions(zapfs, query):
    return zapfs.listing.versions(zapfs.call(), ALIAS, "", query).page


def names(page):
    return sorted([each.key for each in page.items] + page.prefixes)


def all_pages(read, zapfs, query):
    pages = [read(zapfs, query)]
    while (last := pages[-1].last) is not None:
        assert len(pages) < 200
        pages.append(read(zapfs, replace(query, after=decode_token(encode_token(last)).decode().encode())))
    return pages


@pytest.mark.parametrize("seed", range(4))
def test_short_pages_list_every_key_and_prefix_once(zapfs, seed):
    dice = random.Random(seed)
    keys = [folder + b"%d" % number for folder in FOLDERS for number in range(10)] + FOLDERS[1:]
    fill(zapfs, dice.sample(keys, 4 + 10 * seed), keys)
    for prefix, delimiter in [
        (b"", b""),
        (b"", b"/"),
        (b"logs", b"/"),
        (b"a/", b"/"),
        (b"", b"s/"),
        (b"", "é".encode()),
    ]:
        query = ListingQuery(prefix, delimiter, has_next_marker=False)
        expected = names(objects(zapfs, query))
        for read, keys_max in ((objects, 1), (objects, 1000), (versions, 3)):
            pages = all_pages(read, zapfs, replace(query, keys_max=keys_max, has_next_marker=True))
            assert [name for page in pages for name in names(page)] == expected


@pytest.mark.parametrize("read", [objects, versions])
def test_a_page_ends_inside_a_folder_of_newer_keys_and_an_earlier_release_can_continue(zapfs, read):
    taken = fill(zapfs, [b"logs.txt", b"logs/99"], [b"logs/%02d" % number for number in range(20)])
    query = ListingQuery(delimiter=b"/")
    pages = all_pages(read, zapfs, query)
    assert [names(page) for page in pages] == [[b"logs.txt"], [], [], [], [], [b"logs/"]]
    without_budget = list_page(
        lambda *keys: zapfs.store.snapshot_scan(taken, *keys), replace(query, after=pages[1].last)
    )
    assert names(without_budget) == [b"logs/"]


@pytest.mark.parametrize(("delimiter", "is_truncated"), [("", False), ("/", True)])
def test_list_objects_ends_early_only_if_it_has_a_next_marker(zapfs, delimiter, is_truncated):
    fill(zapfs, [b"z"], [b"%02d" % number for number in range(20)])
    request = Mock(parameters={"delimiter": delimiter}, headers={}, call=zapfs.call(), expected_owner="")
    request.operation.bucket = ALIAS
    body = b"".join(ListingHandlers(zapfs.listing, str).list_objects(request).pieces)
    assert (b"<NextMarker>" in body, b"<IsTruncated>true" in body) == (is_truncated, is_truncated)
    assert (b"<Key>z</Key>" in body) != is_truncated


def test_a_job_pages_through_newer_keys(zapfs, monkeypatch):
    taken = fill(zapfs, [b"z"], [b"%02d" % number for number in range(8)])
    monkeypatch.setattr(RestoreScans, "_authorize", lambda *_: taken)
    scans = RestoreScans(Mock(), Mock(store=zapfs.store), RestoreSnapshots(taken, None))
    pages = [scans.contents(zapfs.call(), Mock(start=b"", stop=None), 0, 9)]
    while following := pages[-1].following:
        pages.append(scans.contents(zapfs.call(), Mock(start=following.key, stop=None), 0, 9))
    assert [[item.key for item in page.items] for page in pages] == [[], [], [b"z"]]


def test_a_restore_is_refused_only_for_a_prefix_that_is_known_to_be_empty(zapfs):
    taken = fill(zapfs, [b"many/z"], [b"few/0", *(b"many/%d" % number for number in range(8))])
    may_contain = partial(Jobs._may_contain, Mock(_store=zapfs.store), taken)
    assert (may_contain(b"few/", b"few0"), may_contain(b"many/", b"many0")) == (False, True)


@pytest.mark.parametrize("mark", ["", "continuation-token=more"])
def test_the_console_does_not_take_an_empty_truncated_page_for_an_empty_folder(monkeypatch, mark):
    monkeypatch.setattr(coverage, "list_objects", lambda *_, **__: Listed([], [], mark))
    console = Mock(admin=Mock(return_value={"snapshots": [{"alias": ALIAS}]}))
    assert coverage.coverage_of(console, Mock(bucket="bucket", folders=["logs/"], keys=[])) == (None, not mark)
