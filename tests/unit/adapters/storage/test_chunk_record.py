"""The format of segments and records: what is encoded is decoded, and nothing else is."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from app.adapters.storage import segment_format
from app.adapters.storage.segment_format import RecordHead, SegmentHead
from app.core.checksums import block_checksums
from app.core.limits import BLOCK_BYTES, CHUNK_BYTES_MAX, COMPACT_SOURCES_MAX
from app.ports.storage import BlobName

u64 = st.integers(0, 2**64 - 1)
pages = st.integers(1, 2**40).map(lambda page: page * segment_format.PAGE)
names = st.builds(BlobName, *(st.binary(min_size=size, max_size=size) for size in (16, 32, 16)))
heads = st.builds(
    RecordHead,
    name=names,
    length=st.integers(1, CHUNK_BYTES_MAX),
    batch=st.integers(0, 2**32 - 1),
    dead=st.booleans(),
    table_digest=st.binary(min_size=8, max_size=8),
)
segments = st.builds(
    SegmentHead,
    segment_id=u64,
    key=st.binary(min_size=16, max_size=16),
    replaces=st.lists(u64, max_size=COMPACT_SOURCES_MAX).map(tuple),
)


@given(segments, pages, heads)
def test_a_head_survives_the_round_trip(segment: SegmentHead, offset: int, head: RecordHead) -> None:
    data = segment_format.encode_record_head(segment, offset, head)
    assert len(data) == segment_format.HEAD_BYTES <= 512
    assert segment_format.decode_record_head(segment, offset, data) == head


@given(segments, pages, heads, st.data())
def test_header_with_any_flipped_bit_is_invalid(
    segment: SegmentHead, offset: int, head: RecordHead, data: st.DataObject
) -> None:
    encoded = bytearray(segment_format.encode_record_head(segment, offset, head))
    bit = data.draw(st.integers(0, 8 * len(encoded) - 1))
    encoded[bit // 8] ^= 1 << bit % 8
    assert segment_format.decode_record_head(segment, offset, bytes(encoded)) is None


@given(segments, segments, pages, pages, heads)
def test_a_head_is_valid_in_its_segment_and_at_its_offset_only(
    segment: SegmentHead, other: SegmentHead, offset: int, elsewhere: int, head: RecordHead
) -> None:
    data = segment_format.encode_record_head(segment, offset, head)
    if elsewhere != offset:
        assert segment_format.decode_record_head(segment, elsewhere, data) is None
    if (other.segment_id, other.key) != (segment.segment_id, segment.key):
        assert segment_format.decode_record_head(other, offset, data) is None


@given(segments, st.binary(max_size=4096))
def test_no_bytes_of_a_client_are_a_head(segment: SegmentHead, data: bytes) -> None:
    assert segment_format.decode_record_head(segment, 4096, data) is None
    assert segment_format.decode_record_head(segment, 4096, b"ZREC" + data) is None


@given(segments, st.integers(0, 2**40))
def test_a_segments_head_and_end_survive_the_round_trip(segment: SegmentHead, end: int) -> None:
    page = segment_format.encode_segment_head(segment)
    assert len(page) == segment_format.PAGE
    assert segment_format.decode_segment_head(page) == segment
    assert segment_format.decode_end(segment, page) is None
    mark = segment_format.encode_end(segment, end)
    sealed = page[: segment_format.END_OFFSET] + mark + page[segment_format.END_OFFSET + len(mark) :]
    assert segment_format.decode_segment_head(sealed) == segment
    assert segment_format.decode_end(segment, sealed) == end


@given(segments, st.integers(0, 2048 * 8 - 1))
def test_a_damaged_segment_head_is_read_from_its_backup(segment: SegmentHead, bit: int) -> None:
    page = bytearray(segment_format.encode_segment_head(segment))
    page[bit // 8] ^= 1 << bit % 8
    assert segment_format.decode_segment_head(bytes(page)) == segment


def test_a_page_of_zeros_is_no_segment_head() -> None:
    assert segment_format.decode_segment_head(bytes(segment_format.PAGE)) is None


@pytest.mark.parametrize("length", [1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES + 5])
def test_a_damaged_block_is_named(length: int) -> None:
    data = bytearray(range(256)) * (length // 256 + 1)
    del data[length:]
    table = block_checksums(bytes(data))
    assert segment_format.damaged_block(table, 0, memoryview(data)) is None
    for at in {0, length // 2, length - 1}:
        data[at] ^= 0x40
        assert segment_format.damaged_block(table, 0, memoryview(data)) == at // BLOCK_BYTES
        first = at // BLOCK_BYTES
        assert segment_format.damaged_block(table, first, memoryview(data)[first * BLOCK_BYTES :]) == first
        data[at] ^= 0x40


@given(st.integers(1, CHUNK_BYTES_MAX))
def test_a_record_takes_whole_pages(length: int) -> None:
    size = segment_format.record_size(length)
    assert size % segment_format.PAGE == 0
    assert segment_format.PAGE + length <= size < 2 * segment_format.PAGE + length


def test_the_largest_table_fits_beside_its_head() -> None:
    assert segment_format.HEAD_BYTES + 8 * segment_format.block_count(CHUNK_BYTES_MAX) <= segment_format.PAGE
