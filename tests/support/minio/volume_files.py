"""Writes small MinIO volumes without MinIO."""

import json
import operator
from contextlib import closing
from hashlib import md5
from random import Random

import msgpack
from xxhash import xxh64_intdigest

from app.adapters.minio_volume.drive import _BLOCK_KEY, MinioDrive
from app.adapters.minio_volume.highway_hash import highway_hash
from app.adapters.minio_volume.index import IndexWriter
from app.adapters.minio_volume.source import VolumeSource
from app.adapters.minio_volume.survey import VolumeSurvey
from app.core.s3.migration import VOLUME_REMOTE
from tests.support.remotes.migrated_bucket import NAME, Move

DATA = Random(0).randbytes(2500)
BLOCKS = b"".join(highway_hash(_BLOCK_KEY, DATA[at : at + 1024]) + DATA[at : at + 1024] for at in (0, 1024, 2048))


def record(etag=None, **changes):
    fields = {"ID": bytes(16), "DDir": bytes(16), "EcM": 1, "EcN": 0, "EcBSize": 1024, "CSumAlgo": 1, "MTime": 10**18}
    fields |= {"PartNums": [1], "PartSizes": [len(DATA)], "Size": len(DATA)}
    fields["MetaSys"] = {"x-minio-internal-inline-data": b"true", "x-minio-internal-crc": b""}
    return {"Type": 1, "V2Obj": fields | {"MetaUsr": {"etag": etag or md5(DATA).hexdigest()}} | changes}


def sealed(*records, blocks=BLOCKS, inline=None):
    """An xl.meta with a valid checksum."""
    packed = (each if isinstance(each, bytes) else msgpack.packb(each) for each in records)
    body = b"".join(map(msgpack.packb, (3, 3, len(records), *(part for each in packed for part in (b"", each)))))
    inline = inline or {"null": blocks}
    return b"XL2 \1\0\3\0" + b"".join(map(msgpack.packb, (body, xxh64_intdigest(body) % 2**32, 1, inline)))


def write_volume(root, objects, layout="xl-single"):
    for name in ("config", "buckets"):
        (root / ".minio.sys" / name).mkdir(parents=True)
    (root / ".minio.sys/format.json").write_text(json.dumps({"format": layout}))
    for key, content in objects.items():
        (root / NAME / key).mkdir(parents=True, exist_ok=True)
        (root / NAME / key / "xl.meta").write_bytes(content)
    return MinioDrive(root)


def indexed(root, objects):
    drive = write_volume(root, objects)
    with closing(IndexWriter(root / "index")) as index:
        survey = VolumeSurvey(drive).run(index.add)
        index.complete("", survey.buckets)
    assert survey.problems.lines() == []
    return drive


def take_over(zapfs, root, objects):
    source = VolumeSource(indexed(root, objects), root / "index", operator.call)
    return Move(zapfs, {VOLUME_REMOTE: source}, started=True, remote=VOLUME_REMOTE)
