"""Search and folder sizes on each database, compared with a plain evaluation of every object."""

import fnmatch
import itertools
import random
from collections import Counter
from dataclasses import replace

import pytest

from app.core.errors import S3Error
from app.core.model import Attributes, Encryption, Versioning
from app.core.search import Order, SearchFilter, best_hits
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.search import SCANS_MAX, ScanLimits, Search, SearchQuery
from tests.support import version_stacks
from tests.support.identity.authorization import OPERATOR, OTHER, OWNER, Accounts, call, statement, user
from tests.support.metadata_values import BUCKET, bucket, inline

NAMES = ("a.jpg", "B.JPG", "100%_x", "it's\\", 'q"?*[1]', "größe", "写真.jpg", "", "nul\0.jpg")
PATTERNS = ("", "*.jpg", "*.JPG", "?.*", "*%_*", "it's\\", '*"[?][*][[]1]', "GRÖ*", "写*", "x/*/a*", "[!a]*", "*[")
STEPS = ScanLimits(seconds=2, rows=7, decoded_rows=5)


def search_in(store):
    return Search(store.scans(), Authorizer(store, AccountDirectory(Accounts())), itertools.count().__next__, STEPS)


def put(store, key, size=1, modified_ms=5, bucket_id=BUCKET, **attributes):
    commit = inline(key.encode(), b"x" * size, bucket_id)
    version = commit.version._replace(
        modified_ms=modified_ms, owner=OWNER.canonical_id, attributes=Attributes(**attributes)
    )
    store.commit(commit._replace(version=version))
    return version


def steps(step):
    """The results of all calls, and their progress."""
    cursor, results = b"", []
    while cursor is not None:
        results.append(step(cursor))
        cursor = results[-1][-1].cursor
    return results


def find(store, wanted, caller=OPERATOR, name="bucket", prefix=b"", *, order=Order.KEY, limit=1000):
    query = SearchQuery(name, prefix, wanted, order, limit)
    hits = [
        hit for found, _ in steps(lambda cursor: search_in(store).find(call(caller), query, cursor)) for hit in found
    ]
    return [hit.key.decode() for hit in (hits if order is Order.KEY else best_hits(hits, order, limit))]


@pytest.fixture
def filled(store):
    dice = random.Random(29)
    keys = ["".join(parts) for parts in itertools.product(("", "x/", "x/y/", "x0/", "ü/"), NAMES)][1:]
    return [
        put(
            store,
            key,
            dice.randrange(6),
            dice.randrange(1, 6),
            storage_class=dice.choice(("STANDARD", "GLACIER")),
            headers=dice.choice(({}, {"content-type": "Image/PNG; x=y"}, {"content-type": "text/plain"})),
            tags=dice.choice(({}, {"Team": 'a"b'}, {"Team": "é"}, {"x": "Team"})),
        )
        for key in filter(None, keys)
    ]


def expected(versions, wanted, prefix):
    def like(text, pattern, ignore_case):
        return fnmatch.fnmatchcase(*((text.lower(), pattern.lower()) if ignore_case else (text, pattern)))

    for one in sorted(versions, key=lambda one: one.key):
        key, attributes = one.key.decode(), one.attributes
        name = key if "/" in wanted.name else key.rstrip("/").split("/")[-1]
        kind = attributes.headers.get("content-type", "binary/octet-stream").split(";")[0]
        if (
            one.key.startswith(prefix)
            and like(name, wanted.name or "*", wanted.ignore_case)
            and like(kind, wanted.content_type or "*", True)
            and wanted.size_min <= one.size <= wanted.size_max
            and wanted.modified_min_ms <= one.modified_ms
            and wanted.storage_class.upper() in ("", attributes.storage_class)
            and all(
                tag in attributes.tags and value in (None, attributes.tags[tag]) for tag, value in wanted.tags.items()
            )
        ):
            yield one


def test_results_equal_a_plain_evaluation_in_every_order(store, filled):
    dice, found = random.Random(1), 0
    conditions = {
        "name": PATTERNS,
        "ignore_case": (True,),
        "size_min": (2,),
        "size_max": (4,),
        "modified_min_ms": (3,),
        "storage_class": ("glacier",),
        "content_type": ("image/*", "*/octet-stream", "text/plain"),
        "tags": ({"Team": None}, {"Team": 'a"b'}, {"Team": "é"}, {"team": None}),
    }
    filters = [SearchFilter(name=name, ignore_case=case) for name in PATTERNS for case in (False, True)]
    filters += [
        SearchFilter(**{name: dice.choice(conditions[name]) for name in dice.sample(sorted(conditions), count % 4)})
        for count in range(80)
    ]
    for wanted in filters:
        prefix, order, limit = dice.choice((b"", b"", b"x/", b"x")), dice.choice(list(Order)), dice.choice((1, 3, 1000))
        hits = list(expected(filled, wanted, prefix))
        if order is not Order.KEY:
            hits = sorted(hits, key=lambda one: -(one.size if order is Order.LARGEST else one.modified_ms))[:limit]
        keys = [one.key.decode() for one in hits]
        assert find(store, wanted, prefix=prefix, order=order, limit=limit) == keys, (wanted, prefix, order, limit)
        found += bool(keys)
    assert found > len(filters) / 2


@pytest.mark.parametrize("limit", [2, 1000])
def test_progress_counts_each_object_once(store, filled, limit):
    query = SearchQuery("bucket", limit=limit)
    results = steps(lambda cursor: search_in(store).find(call(OPERATOR), query, cursor))
    assert len(results) > 2
    assert sum(progress.examined for _, progress in results) == len(filled)


@pytest.mark.parametrize("prefix", [b"", b"x/", "ü/".encode(), b"none/"])
def test_folder_sizes_count_noncurrent_versions_apart(store, filled, prefix):
    version_stacks.switch(store, Versioning.ENABLED)
    old = [one for one in filled if one.key.endswith(b".jpg")]
    current = [one for one in filled if one not in old]
    for one in old[::2]:
        version_stacks.delete(store, one.key)
    for one in old[1::2]:
        *earlier, newest = (put(store, one.key.decode(), 3) for _ in range(9))
        old, current = old + earlier, [*current, newest]
    want, got = Counter(), Counter()
    for versions, fields in ((current, ("objects", "size")), (old, ("old_versions", "old_size"))):
        for one in (one for one in versions if one.key.startswith(prefix)):
            folder = one.key[: one.key.find(b"/", len(prefix)) + 1] or prefix
            want += Counter({(folder, fields[0]): 1, (folder, fields[1]): one.size})
    for sizes, counts_old, _ in steps(lambda at: search_in(store).folder_sizes(call(OPERATOR), "bucket", prefix, at)):
        assert counts_old
        for size in sizes:
            got += Counter({(size.folder, field): getattr(size, field) for field in size._fields[1:]})
    assert got == want


def test_accents_match_whether_composed_or_decomposed(store):
    for key in ("cafe\u0301.txt", "caf\u00e9.txt", "cafe.txt"):
        put(store, key, metadata={"by": "Zoë".encode().decode("latin-1")})
    assert find(store, SearchFilter(name="caf\u00e9*")) == find(store, SearchFilter(name="cafe\u0301*"))
    assert find(store, SearchFilter(name="caf\u00e9*")) == ["cafe\u0301.txt", "caf\u00e9.txt"]
    assert len(find(store, SearchFilter(metadata={"X-Amz-Meta-By": "Zoë"}))) == 3


def test_a_pattern_of_many_stars_does_not_backtrack(store):
    put(store, "a" * 1000 + "/b/" + "a" * 20)
    assert find(store, SearchFilter(name="*a" * 100 + "*/c")) == []
    assert not SearchFilter(name="*a" * 127 + "b").matches_name(b"a" * 1024)


@pytest.fixture
def homes(store):
    """A bucket with a home folder for each of two users, and the first user."""
    store.bucket_create(bucket("homes", b"H" * 16, OWNER.canonical_id))
    for key in ("ann/open", "ann/private", "bob/open"):
        put(store, key, bucket_id=b"H" * 16, tags={"t": "1"}, metadata={"m": "1"})
    listing = statement("Allow", "s3:ListBucket", Condition={"StringLike": {"s3:prefix": "ann/*"}})
    return user(
        OWNER, listing, statement("Allow", ["s3:GetObject", "s3:GetObjectTagging"], "arn:aws:s3:::homes/*/open")
    )


def test_a_user_searches_only_the_prefix_that_they_may_list(store, homes):
    search = search_in(store)
    assert find(store, SearchFilter(), homes, "homes", b"ann/") == ["ann/open", "ann/private"]
    for caller, prefix in ((homes, b""), (homes, b"bob/"), (OTHER, b"ann/")):
        with pytest.raises(S3Error, match="AccessDenied"):
            search.find(call(caller), SearchQuery("homes", prefix))
        with pytest.raises(S3Error, match="AccessDenied"):
            search.folder_sizes(call(caller), "homes", prefix)
    for cursor, count in ((b"a", 2), (b"bob/", 0)):
        assert len(search.find(call(homes), SearchQuery("homes", b"ann/"), cursor)[0]) == count
    assert search.folder_sizes(call(homes), "homes", b"ann/")[1] is False


@pytest.mark.parametrize("condition", [{"tags": {"t": "1"}}, {"metadata": {"m": None}}, {"content_type": "*"}])
def test_a_condition_on_attributes_matches_only_objects_that_the_user_may_read(store, homes, condition):
    assert find(store, SearchFilter(**condition), homes, "homes", b"ann/") == ["ann/open"]


def test_a_permission_to_list_one_level_does_not_allow_a_search(store, homes):
    caller = user(OWNER, statement("Allow", "s3:ListBucket", Condition={"StringEquals": {"s3:delimiter": "/"}}))
    with pytest.raises(S3Error, match="AccessDenied"):
        search_in(store).folder_sizes(call(caller), "homes", b"")


def test_the_metadata_of_an_object_with_a_customer_key_matches_nothing(store):
    put(store, "sealed", metadata={"m": "1"}, encryption=Encryption("SSE-C", b"wrapped"))
    assert find(store, SearchFilter(metadata={"m": "1"})) == []
    assert find(store, SearchFilter(name="sealed")) == ["sealed"]


def test_scans_beyond_the_limit_are_refused_until_one_ends(store):
    def clock():
        search.find(call(OPERATOR), SearchQuery("bucket"))

    search = Search(store.scans(), Authorizer(store, AccountDirectory(Accounts())), clock)
    for _ in range(2):
        with pytest.raises(S3Error, match="SlowDown") as raised:
            clock()
        assert sum(frame.name == "clock" for frame in raised.traceback) == SCANS_MAX + 1


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "x" * 257},
        {"name": "\ud800"},
        {"tags": dict.fromkeys("abcdefghijk")},
        {"size_min": 2, "size_max": 1},
        {"size_max": 2**63},
        {"modified_max_ms": -1},
    ],
)
def test_an_impossible_or_oversized_filter_is_refused(fields):
    with pytest.raises(S3Error, match="InvalidRequest"):
        replace(SearchFilter(), **fields)
