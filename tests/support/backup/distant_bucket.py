"""A stand-in for a bucket at a distant provider, which supports the requests of backups."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

from app.core.callbacks import do_nothing

ACCESS_KEY = "AKIADISTANT"
LOGIN = {"ZAPFS_BACKUP_ACCESS_KEY": ACCESS_KEY, "ZAPFS_BACKUP_SECRET_KEY": "distant-secret"}
_PIECE_BYTES = 64 * 1024


class DistantBucket(ThreadingHTTPServer):
    """Keeps the files in `root`. It checks the access key and the region of a request, but not its signature."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, root: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.root = root
        self.url = f"http://127.0.0.1:{self.server_port}/bucket"
        self.access_key = ACCESS_KEY
        self.region = "us-east-1"
        self.before_request: Callable[[], object] = do_nothing
        self.pace: Callable[[int], object] = do_nothing  # gets the length of each piece that is transferred
        self.rate_limited_writes = 0  # this many writes of packs are refused
        self.meeting: threading.Barrier | None = None  # large transfers wait here until two have met

    def meet(self, length: int) -> None:
        if (meeting := self.meeting) and length > 1 << 20:
            with suppress(threading.BrokenBarrierError):  # the test finds `meeting` still set
                meeting.wait()
                self.meeting = None

    def handle_error(self, *_: object) -> None:
        """Clients disconnect when their servers stop."""


@contextmanager
def distant_bucket(root: Path) -> Iterator[DistantBucket]:
    with DistantBucket(root) as bucket:
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        try:
            yield bucket
        finally:
            bucket.shutdown()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: DistantBucket

    def _handle(self) -> None:
        bucket = self.server
        bucket.before_request()
        body = self._receive()
        target = urlsplit(self.path)
        key = unquote(target.path).removeprefix("/bucket").lstrip("/")
        signature = self.headers.get("authorization", "")
        if f"Credential={bucket.access_key}/" not in signature:
            self._refuse(403, "InvalidAccessKeyId")
        elif f"/{bucket.region}/s3/" not in signature:
            self._refuse(400, "InvalidRegionName")
        elif not key:
            self._query(parse_qs(target.query, keep_blank_values=True))
        elif self.command == "GET":
            self._get(bucket.root / key)
        elif self.command == "DELETE":
            (bucket.root / key).unlink(missing_ok=True)
            self._respond(204)
        elif key.endswith(".pack") and bucket.rate_limited_writes:
            bucket.rate_limited_writes -= 1
            self._refuse(403, "RequestRateLimitExceeded")
        else:
            self._put(bucket.root / key, body)

    do_GET = do_PUT = do_DELETE = _handle  # noqa: N815 -- http.server's names

    def _receive(self) -> bytearray:
        length = int(self.headers.get("content-length", 0))
        self.server.meet(length)
        body = bytearray()
        while piece := self.rfile.read(min(_PIECE_BYTES, length - len(body))):
            self.server.pace(len(piece))
            body += piece
        if len(body) < length:
            raise ConnectionError("the client has given up")
        return body

    def _put(self, path: Path, body: bytearray) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = self.server.root.with_name(f"upload-{threading.get_ident()}")
        partial.write_bytes(body)
        partial.replace(path)
        self._respond(200)

    def _get(self, path: Path) -> None:
        first, _, last = self.headers.get("range", "bytes=0-").removeprefix("bytes=").partition("-")
        try:
            with path.open("rb") as file:
                file.seek(int(first))
                data = file.read(int(last) + 1 - int(first) if last else -1)
        except FileNotFoundError:
            self._refuse(404, "NoSuchKey")
            return
        self.server.meet(len(data))
        self._respond(206 if last else 200, data)

    def _query(self, query: dict[str, list[str]]) -> None:
        if "list-type" not in query:
            self._refuse(
                *((404, "ObjectLockConfigurationNotFoundError") if "object-lock" in query else (501, "NotImplemented"))
            )
            return
        root = self.server.root
        rows = []
        for path in sorted(root.rglob("*")):
            key = str(path.relative_to(root))
            with suppress(FileNotFoundError):
                if key.startswith(query.get("prefix", [""])[0]) and path.is_file():
                    rows.append(f"<Contents><Key>{key}</Key><Size>{path.stat().st_size}</Size></Contents>")
        self._respond(200, f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode())

    def _refuse(self, status: int, code: str) -> None:
        self._respond(status, f"<Error><Code>{code}</Code></Error>".encode())

    def _respond(self, status: int, body: bytes = b"") -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        for start in range(0, len(body), _PIECE_BYTES):
            piece = body[start : start + _PIECE_BYTES]
            self.server.pace(len(piece))
            self.wfile.write(piece)

    def log_message(self, *_: object) -> None:
        """Silent."""
