"""A webhook on loopback that collects event records."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Hook:
    """A webhook: keeps what it takes; while `refusing` it takes nothing."""

    def __init__(self) -> None:
        self.refusing = False
        self.refused = 0
        self.records: list[dict[str, Any]] = []
        self.messages: list[dict[str, Any]] = []
        self.tokens: set[str | None] = set()
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                hook.tokens.add(self.headers["Authorization"])
                if hook.refusing:
                    hook.refused += 1
                else:
                    hook.messages.append(json.loads(body))
                    hook.records += json.loads(body)["Records"]
                self.send_response(503 if hook.refusing else 200)
                self.end_headers()

            def log_message(self, *_: object) -> None: ...

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/events"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()

    def names(self) -> set[tuple[str, str]]:
        return {(record["eventName"], record["s3"]["object"]["key"]) for record in self.records}
