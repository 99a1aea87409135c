"""What is posted to other people's servers: one TLS context, kept connections, and an end to all waiting."""

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from app.adapters.events.webhook import WebhookClient
from app.adapters.identity_providers import IssuerHttpClient
from app.core import limits
from app.core.errors import Unavailable
from app.services.events import EventTarget
from tests.support.certificates import certificate, contexts, pem

__all__ = ["contexts", "pem"]


class Hook:
    """A context: a target on loopback. `connections`: how many there were; `answer`: what is done with a request."""

    def __init__(self, pem=None):
        self.taken, self.connections = [], 0
        self.answer = lambda handler: self.say(handler, 200, b"thanks")
        hook = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(self):
                hook.connections += 1
                super().setup()

            def do_POST(self):
                hook.taken.append((self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"]))))
                hook.answer(self)

            def do_GET(self):
                hook.answer(self)

            def log_message(self, *_): ...

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        scheme = "http"
        if pem is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pem)
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
            scheme = "https"
        self.target = EventTarget(f"{scheme}://127.0.0.1:{self.server.server_port}/events?a=b", "secret")

    @staticmethod
    def say(handler, status, body, **headers):
        handler.send_response(status)
        for name, value in headers.items():
            handler.send_header(name, value)
        handler.send_header("Content-Length", str(len(body)))
        handler.end_headers()
        handler.wfile.write(body)

    def __enter__(self):
        threading.Thread(target=self.server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.server.shutdown()
        self.server.server_close()


@pytest.mark.parametrize("secure", [False, True])
def test_messages_go_over_one_connection_and_one_context(pem, contexts, secure):
    with Hook(pem if secure else None) as hook:
        webhooks = WebhookClient()
        for number in range(5):
            webhooks.post(hook.target, b"%d" % number)
        assert hook.taken == [("Bearer secret", b"%d" % number) for number in range(5)]
        assert hook.connections == 1
        if secure:
            WebhookClient().post(hook.target, b"more")
            IssuerHttpClient(own_machine=True).get(hook.target.url)
        assert len(contexts) == int(secure)


def test_new_certificates_of_the_system_are_believed_at_once(pem, tmp_path, contexts):
    webhooks = WebhookClient()
    other = tmp_path / "other.pem"
    certificate(other)
    with Hook(other) as hook:
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            webhooks.post(hook.target, b"x")
        pem.write_bytes(pem.read_bytes() + other.read_bytes())
        webhooks.post(hook.target, b"x")
        assert len(contexts) == 2


@pytest.mark.parametrize("status", [301, 307, 404, 500])
def test_only_2xx_counts_as_delivery(status):
    with Hook() as hook:
        hook.answer = lambda handler: hook.say(handler, status, b"", Location="/elsewhere")
        with pytest.raises(Unavailable, match=str(status)):
            WebhookClient().post(hook.target, b"x")
        assert len(hook.taken) == 1


def test_target_that_closes_connections_or_sends_long_responses_gets_events():
    with Hook() as hook:
        webhooks = WebhookClient()
        for response in (
            lambda handler: hook.say(handler, 200, b"", Connection="close"),
            lambda handler: hook.say(handler, 200, b"x" * 1_000_000),
            lambda handler: hook.say(handler, 204, b""),
        ):
            hook.answer = response
            for _ in range(2):
                webhooks.post(hook.target, b"x")
        assert len(hook.taken) == 6


def test_delivery_never_exceeds_timeout(monkeypatch):
    monkeypatch.setattr(limits, "DELIVERY_SECONDS_MAX", 0.3)
    with Hook() as hook:
        released, answered = threading.Event(), []
        hook.answer = lambda handler: answered.append(released.wait(60))
        with pytest.raises(Unavailable):
            WebhookClient().post(hook.target, b"x")
        assert answered == []
        released.set()
    with pytest.raises(Unavailable):
        WebhookClient().post(hook.target, b"x")


def test_a_token_of_several_lines_is_not_quoted_in_the_error():
    with Hook() as hook, pytest.raises(Unavailable, match="more than one line") as raised:
        WebhookClient().post(hook.target._replace(token="hidden\n# rotated in May"), b"{}")
    assert "hidden" not in str(raised.value)
