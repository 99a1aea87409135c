"""nginx, HAProxy, Caddy and Traefik with the settings that docs/reference/tls.md gives, on loopback.

Only addresses and paths are replaced. The page's proxies have two gateways; here both are the same server.
"""

import contextlib
import http.client
import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from deploy.needs import PATH
from tests.support.certificates import Authority
from tests.support.fetched import fetch_from_conda_forge
from tests.support.ports import free_port
from tests.support.server import ROOT, Server, clean_environment
from tests.support.waiting import wait_until

PAGE = ROOT / "docs/reference/tls.md"
START_SECONDS_MAX = 30.0
NGINX = """
daemon off;
worker_processes auto;
pid {root}/pid;
error_log {root}/log warn;
{user}
events {{ worker_connections 1024; }}
http {{
    access_log off; keepalive_requests 1000000;
    client_body_temp_path {root}/b; proxy_temp_path {root}/p; fastcgi_temp_path {root}/f;
    uwsgi_temp_path {root}/u; scgi_temp_path {root}/s;
    include {root}/zapfs.conf;
}}
"""


@dataclass(frozen=True, slots=True)
class Proxy:
    """A running proxy. `authority`: signed its certificate, which is for localhost."""

    port: int
    authority: Authority
    process: "subprocess.Popen[bytes]"

    @property
    def endpoint(self) -> str:
        return f"https://localhost:{self.port}"

    def pids(self) -> list[int]:
        """The proxy's processes."""
        pid = self.process.pid
        return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


def settings_of(language: str, page: Path = PAGE) -> str:
    """The settings that the page gives for a proxy. Traefik's are two YAML documents."""
    if language == "traefik":
        return "---\n".join(re.findall(r"^```yaml\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL))
    (text,) = re.findall(rf"^```{language}\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    return str(text)


@contextlib.contextmanager
def running(name: str, server: Server, root: Path, page: Path = PAGE) -> Iterator[Proxy]:
    """A proxy in front of a server: nginx, haproxy, caddy or traefik, as `page` configures it."""
    port, authority = free_port(), Authority(root)
    certificate, key = authority.write(root, "s3", "localhost")
    text = settings_of(name, page).replace("127.0.0.1:8060", f"127.0.0.1:{server.admin_port}")
    for gateway in ("10.0.0.21", "10.0.0.22"):
        text = text.replace(f"{gateway}:8082", f"127.0.0.1:{server.s3_port}")
    configure = {"nginx": _nginx, "haproxy": _haproxy, "caddy": _caddy, "traefik": _traefik}[name]
    command = configure(text, root, port, server, certificate, key)
    with _started(command, root, port) as process:
        if name == "traefik":  # it listens before it has read its routes and certificates
            wait_until(lambda: _is_routed(port, authority), describe=(root / "output").read_text)
        yield Proxy(port, authority, process)


@contextlib.contextmanager
def plain_nginx(upstream: str, root: Path) -> Iterator[str]:
    """The URL of an nginx in front of another S3 server, with only the settings that S3 needs."""
    port = free_port()
    root.mkdir()
    text = (
        f"server {{ listen 127.0.0.1:{port}; client_max_body_size 0; proxy_buffering off; "
        f"location / {{ proxy_set_header Host $http_host; proxy_pass {upstream}; }} }}"
    )
    with _started(_nginx_command(text, root), root, port):
        yield f"http://127.0.0.1:{port}"


@contextlib.contextmanager
def _started(command: list[str], root: Path, port: int) -> Iterator["subprocess.Popen[bytes]"]:
    command[0] = shutil.which(command[0], path=PATH) or command[0]
    environment = clean_environment(HOME=str(root), XDG_DATA_HOME=str(root), XDG_CONFIG_HOME=str(root))
    with (root / "output").open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=environment)
    try:
        _wait(port, process, root / "output")
        yield process
    finally:
        process.terminate()
        process.wait(20)


def _replace(text: str, *pairs: tuple[str, str]) -> str:
    for old, new in pairs:
        assert old in text, f"{PAGE.name} has no {old!r} any more"
        text = text.replace(old, new)
    return text


def _nginx(text: str, root: Path, port: int, _: Server, certificate: Path, key: Path) -> list[str]:
    text = _replace(
        text,
        ("listen 443 ssl", f"listen 127.0.0.1:{port} ssl"),
        ("/etc/nginx/tls/s3.crt", str(certificate)),
        ("/etc/nginx/tls/s3.key", str(key)),
    )
    return _nginx_command(text, root)


def _nginx_command(text: str, root: Path) -> list[str]:
    (root / "zapfs.conf").write_text(text)
    (root / "nginx.conf").write_text(NGINX.format(root=root, user="user root;" if os.geteuid() == 0 else ""))
    return ["nginx", "-p", str(root), "-e", str(root / "log"), "-c", str(root / "nginx.conf")]


def _haproxy(text: str, root: Path, port: int, server: Server, certificate: Path, key: Path) -> list[str]:
    (root / "s3.pem").write_bytes(certificate.read_bytes() + key.read_bytes())
    text = _replace(
        text,
        ("bind :443", f"bind 127.0.0.1:{port}"),
        ("/etc/haproxy/s3.pem", str(root / "s3.pem")),
        ("check port 8085", f"check port {server.admin_port}"),
    )
    (root / "haproxy.cfg").write_text(text)
    return ["haproxy", "-db", "-f", str(root / "haproxy.cfg")]


def _caddy(text: str, root: Path, port: int, _: Server, certificate: Path, key: Path) -> list[str]:
    text = _replace(text, ("s3.example.com {\n", f"https://localhost:{port} {{\n    tls {certificate} {key}\n"))
    (root / "Caddyfile").write_text("{\n    admin off\n    auto_https disable_redirects\n}\n" + text)
    return ["caddy", "run", "--adapter", "caddyfile", "--config", str(root / "Caddyfile")]


def _traefik(text: str, root: Path, port: int, _: Server, certificate: Path, key: Path) -> list[str]:
    static, dynamic = _replace(
        text,
        ('":443"', f'"127.0.0.1:{port}"'),
        ("s3.example.com", "localhost"),
        ("/etc/traefik/zapfs.yml", str(root / "zapfs.yml")),
        ("/etc/traefik/tls/s3.crt", str(certificate)),
        ("/etc/traefik/tls/s3.key", str(key)),
    ).split("---\n")
    (root / "traefik.yml").write_text(static + "global:\n  checkNewVersion: false\n")
    (root / "zapfs.yml").write_text(dynamic)
    return [str(fetch_from_conda_forge("traefik ==3.7.1") / "bin" / "traefik"), f"--configFile={root / 'traefik.yml'}"]


def _is_routed(port: int, authority: Authority) -> bool:
    connection = http.client.HTTPSConnection("localhost", port, timeout=5, context=authority.context())
    try:
        connection.request("GET", "/")
        return "x-amz-request-id" in connection.getresponse().headers
    except OSError:
        return False
    finally:
        connection.close()


def _wait(port: int, process: "subprocess.Popen[bytes]", output: Path) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < deadline and process.poll() is None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
            return
        time.sleep(0.05)
    raise AssertionError(f"the proxy did not start:\n{output.read_text()}")
