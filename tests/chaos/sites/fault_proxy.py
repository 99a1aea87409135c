"""An HTTP proxy in front of a remote, which fails in the way that a test chooses."""

import http.client
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

BUSY, DENIED, RESET, RESPONSE_LOST, READS_DENIED = "503", "403", "reset", "response lost", "reads denied"
FAULTS = (BUSY, DENIED, RESET, RESPONSE_LOST)
_NOT_FORWARDED = ("connection", "transfer-encoding", "expect")


class FaultProxy(ThreadingHTTPServer):
    """Forwards to a loopback port while `fault` is empty. `seen`: the faults that requests have met."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.target_port = target_port
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.fault = ""
        self.seen: set[str] = set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, *_: object) -> None:
        """Clients disconnect when their servers stop."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FaultProxy

    def _handle(self) -> None:
        body, fault = self.rfile.read(int(self.headers.get("content-length", 0))), self.server.fault
        if fault == READS_DENIED:
            fault = DENIED if self.command == "GET" else ""
        if fault:
            self.server.seen.add(fault)
        if fault in (BUSY, DENIED):
            document = f"<Error><Code>{'SlowDown' if fault == BUSY else 'AccessDenied'}</Code></Error>".encode()
            self._respond(int(fault), [("Content-Length", str(len(document)))], document)
            return
        response = None if fault == RESET else self._forward(body)
        if response is None or fault == RESPONSE_LOST:
            self.close_connection = True
        else:
            self._respond(*response)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _handle  # noqa: N815 -- http.server's names

    def _forward(self, body: bytes) -> tuple[int, list[tuple[str, str]], bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", self.server.target_port, timeout=120)
        try:
            sent = {name: value for name, value in self.headers.items() if name.lower() not in _NOT_FORWARDED}
            connection.request(self.command, self.path, body or None, sent)
            response = connection.getresponse()
            data = response.read()
        finally:
            connection.close()
        headers = [(name, value) for name, value in response.getheaders() if name.lower() not in _NOT_FORWARDED]
        if response.getheader("content-length") is None:
            headers.append(("Content-Length", str(len(data))))
        return response.status, headers, data

    def _respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Silent."""
