"""A program that uses each native library of the package, and prints digests of the results.

Most libraries select vector instructions only for long inputs, so each gets several lengths.
"""

import json
import random
import sys
import tempfile
import zlib
from hashlib import md5, sha1, sha256, sha512

DATA = random.Random(1).randbytes(50_001) + b"compressible <text> " * 2_500
PIECES = [DATA[:length] for length in (1, 15, 129, 1_000, 5_000, len(DATA))]
EXERCISES = {}
"""By the normalized name of the distribution."""


def exercises(*names):
    def register(function):
        EXERCISES.update(dict.fromkeys(names, function))
        return function

    return register


@exercises("python")
def _standard_library():
    return [[kind(piece).digest() for kind in (md5, sha1, sha256, sha512)] + [zlib.crc32(piece)] for piece in PIECES]


@exercises("apsw")
def _apsw():
    import apsw
    import apsw.unicode

    with tempfile.TemporaryDirectory() as directory:
        db = apsw.Connection(f"{directory}/db")
        db.execute("PRAGMA journal_mode = WAL").fetchall()
        db.execute("CREATE TABLE t (v BLOB PRIMARY KEY)")
        db.executemany("INSERT INTO t VALUES (?)", [(piece,) for piece in PIECES])
        rows = db.execute("SELECT v, round(length(v) / 7.0) FROM t ORDER BY v").fetchall()
        db.close()
    return rows, apsw.unicode.casefold("Straße")


@exercises("awscrt")
def _awscrt():
    from awscrt import checksums

    kinds = "crc32", "crc32c", "crc64nvme"
    sums = [getattr(checksums, kind)(piece) for kind in kinds for piece in PIECES]
    return sums, [getattr(checksums, f"combine_{kind}")(1, 2, len(DATA)) for kind in kinds]


@exercises("blake3")
def _blake3():
    from blake3 import blake3

    return [(blake3(piece).digest(), blake3(piece, key=bytes(32)).digest()) for piece in PIECES]


@exercises("xxhash")
def _xxhash():
    import xxhash

    return [kind(piece).digest() for kind in (xxhash.xxh64, xxhash.xxh3_64, xxhash.xxh3_128) for piece in PIECES]


@exercises("cryptography")
def _cryptography():
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, x25519
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    for key, options in (
        (rsa.generate_private_key(65537, 1024), (padding.PKCS1v15(), hashes.SHA256())),
        (ec.generate_private_key(ec.SECP256R1()), (ec.ECDSA(hashes.SHA256()),)),
        (ed25519.Ed25519PrivateKey.generate(), ()),
    ):
        key.public_key().verify(key.sign(DATA, *options), DATA, *options)
    own = x25519.X25519PrivateKey.from_private_bytes(DATA[:32])
    secret = HKDF(hashes.SHA256(), 32, None, None).derive(own.exchange(own.public_key()))
    return [kind(secret).encrypt(bytes(12), piece, b"") for kind in (AESGCM, ChaCha20Poly1305) for piece in PIECES]


@exercises("pynacl", "cffi")
def _nacl():
    from nacl.signing import SigningKey

    return [bytes(SigningKey(DATA[:32]).sign(piece)) for piece in PIECES]


@exercises("isal")
def _isal():
    from isal import isal_zlib

    for level in range(4):
        assert isal_zlib.decompress(isal_zlib.compress(DATA, level)) == DATA
    return [(isal_zlib.crc32(piece), isal_zlib.adler32(piece)) for piece in PIECES]


@exercises("zstandard")
def _zstandard():
    import zstandard

    return [zstandard.decompress(zstandard.compress(piece, level)) for level in (1, 3, 9) for piece in PIECES]


@exercises("pyeclib")
def _erasure_coding():
    from app.adapters.storage.codecs import IsaCodec

    codec, found = IsaCodec(4, 2), []
    assert codec._in_place is not None
    for piece in PIECES:
        room = memoryview(bytearray(6 * codec.payload_bytes(len(piece))))
        fragments = codec.encode(piece)
        assert codec.encode_into(memoryview(piece), room) == fragments
        remaining = dict(list(enumerate(fragments))[2:])
        found += [bytes(room), bytes(codec.decode(remaining, len(piece))), bytes(codec.rebuild(remaining, 0))]
    return found


@exercises("lmdb")
def _lmdb():
    import lmdb

    with tempfile.TemporaryDirectory() as directory, lmdb.open(directory, sync=False) as environment:
        with environment.begin(write=True) as transaction:
            for piece in PIECES:
                transaction.put(md5(piece).digest(), piece)
        with environment.begin() as transaction:
            return list(transaction.cursor())


@exercises("msgpack")
def _msgpack():
    import msgpack

    return msgpack.unpackb(msgpack.packb({"é" * 99: [*PIECES, 1.5, 1 << 40]}))


@exercises("protobuf")
def _protobuf():
    from google.protobuf.wrappers_pb2 import StringValue

    return StringValue.FromString(StringValue(value="aé€" * 999).SerializeToString()).value  # validates UTF-8


@exercises("pydantic-core")
def _pydantic():
    from pydantic import TypeAdapter, constr

    adapter = TypeAdapter(dict[str, constr(pattern="é.*z") | float])
    return adapter.dump_json(adapter.validate_json(json.dumps({"a": "é" * 999 + "z", "b": 1.5e-7})))


@exercises("markupsafe")
def _markupsafe():
    from markupsafe import escape

    return escape(DATA.decode("latin-1"))


@exercises("setproctitle")
def _setproctitle():
    from setproctitle import getproctitle, setproctitle

    setproctitle("zapfs-test")
    return getproctitle()


@exercises("gevent", "greenlet", "zope-interface")
def _gevent():
    import gevent
    from gevent import events, socket
    from gevent.pool import Pool

    first, second = socket.socketpair()
    with first, second, second.makefile("rb") as stream:
        gevent.spawn(first.sendall, DATA)
        received = stream.read(len(DATA))
    is_event = events.IEventLoopBlocked.providedBy(events.EventLoopBlocked(None, 1, []))
    return received, is_event, list(Pool(2).imap(lambda piece: gevent.get_hub().threadpool.apply(len, [piece]), PIECES))


@exercises("grpcio")
def _grpc():
    from concurrent.futures import ThreadPoolExecutor

    import grpc

    from app.adapters import node_tls

    identity = node_tls.create_identity(DATA[:32], "manager")
    echo = grpc.method_handlers_generic_handler("test", {"echo": grpc.unary_unary_rpc_method_handler(lambda x, _: x)})
    server = grpc.server(ThreadPoolExecutor(1), [echo])
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(identity.key, identity.certificate)]))
    server.start()
    options = [*node_tls.CHANNEL_OPTIONS, ("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(identity.authority), options) as channel:
        found = [channel.unary_unary("/test/echo")(piece) for piece in PIECES]
    server.stop(None).wait()
    return found


@exercises("confluent-kafka")
def _kafka():
    from confluent_kafka import Producer

    from app.adapters import node_tls

    identity, found = node_tls.create_identity(DATA[:32], "manager"), []
    keys = {"ssl.key.pem": identity.key.decode(), "ssl.certificate.pem": identity.certificate.decode()}
    Producer({"security.protocol": "SSL", "ssl.ca.pem": identity.authority.decode(), "log_level": 0, **keys})
    producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})  # a broker within the library
    for piece in PIECES:
        producer.produce("t", piece, b"key", on_delivery=lambda error, message: found.append((error, message.value())))
    producer.flush()
    assert found == [(None, piece) for piece in PIECES]
    return found


@exercises("gunicorn-h1c")
def _http_parser():
    from app.runtime.http1.connection import WireLimits
    from app.runtime.http1.head_syntax import split_head

    *line, fields = split_head(b"GET /%s HTTP/1.1\r\nHost: %s\r\n\r\n" % (b"a" * 99, b"b" * 99), WireLimits())
    return line, list(fields)


if __name__ == "__main__":
    for exercise in dict.fromkeys(EXERCISES.values()):
        sys.stdout.write(f"{exercise.__name__} ")  # the last name shows which one has crashed
        sys.stdout.flush()
        print(sha256(ascii(exercise()).encode()).hexdigest(), flush=True)
