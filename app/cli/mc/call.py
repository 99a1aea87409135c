"""One invocation of `mc`: its arguments and output, and the servers that its aliases name."""

import json
import os
import re
import socket
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from app.adapters.node_http import KeptConnections
from app.adapters.s3_client import S3Clients
from app.cli.output import print_lines
from app.config.minio_credentials import minio_root_keys
from app.core.auth import sigv4
from app.ports.nodes import NodeAddress
from app.runtime.pem_files import PemError, read_authority_folder
from app.runtime.presence import exists

POLL_SECONDS: Final = 0.2
ANY: Final = 1_000_000
"""As a number of arguments."""
START_SECONDS_MAX: Final = 15  # many scripts only sleep for as long as MinIO needs to start
LEGACY_ALIAS: Final = "zapfsLegacyForm"
"""The field of an alias that MinIO's current client would not have defined."""
_REGION: Final = "us-east-1"


class Failed(Exception):
    """The command cannot continue. `code`: the server's."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class Server:
    """The server of an alias. `entry`: as in config.json."""

    def __init__(self, entry: dict[str, str], call: "Call") -> None:
        self.url = entry["url"].rstrip("/")
        self.keys = sigv4.Credentials(entry.get("accessKey", ""), entry.get("secretKey", ""), _REGION, "s3")
        self._call = call
        self._http = KeptConnections()

    @cached_property
    def _address(self) -> NodeAddress:
        parts = urlsplit(self.url)
        peer = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
        deadline = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                socket.create_connection(peer, START_SECONDS_MAX).close()
                break
            except OSError as error:
                if time.monotonic() > deadline:
                    raise Failed(f"{self.url} is unreachable: {error}") from None
                time.sleep(POLL_SECONDS)
        if parts.scheme == "http":
            return NodeAddress(self.url)
        if self._call.has("insecure") or os.environ.get("MC_INSECURE", "").lower() in ("1", "true"):
            return NodeAddress(self.url, ssl.get_server_certificate(peer, timeout=START_SECONDS_MAX))
        try:
            return NodeAddress(self.url, authorities=read_authority_folder(self._call.config.parent / "certs/CAs"))
        except PemError as error:
            raise Failed(str(error)) from None

    @cached_property
    def s3(self) -> Any:
        """A boto3 client."""
        from botocore import UNSIGNED

        client = S3Clients(self._http, _REGION).client(self._address, self.keys.access_key, self.keys.secret)
        if not self.keys.access_key:
            client.meta.events.register_first("choose-signer.s3", lambda **_: UNSIGNED)
        return client

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """The status and body of the response. It does without boto3, which takes half a second to load."""
        with closing(self._send(method, target, {}, body)) as response:
            return response.status, response.read()

    def report(self, method: str, target: str, header: str) -> tuple[int, str | None]:
        """The status, and the value of a header that the server returns only if the request has it."""
        with closing(self._send(method, target, {header: "report"}, b"")) as response:
            response.read()
            return response.status, response.headers.get(header)

    def _send(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Any:
        address = self._address
        headers = {"host": urlsplit(self.url).netloc, **headers}
        if self.keys.access_key:
            headers = sigv4.sign(self.keys, method, target, headers, time.time(), sigv4.body_sha256(body))
        return self._http.send(address, method, target, headers, body)


class AliasPath(NamedTuple):
    """ALIAS/BUCKET/KEY. The bucket and the key may be empty."""

    server: Server
    alias: str
    bucket: str
    key: str

    def __str__(self) -> str:
        return "/".join(filter(None, self[1:]))

    def call(self, operation: str, **parameters: Any) -> Any:
        """Call a boto3 method on the bucket."""
        if not self.bucket:
            raise Failed(f"`{self}` names no bucket; write {self.alias}/BUCKET")
        return getattr(self.server.s3, operation)(Bucket=self.bucket, **parameters)

    def unless(self, code: str, operation: str, **parameters: Any) -> Any:
        """As `call`, but returns {} for the error `code`."""
        try:
            return self.call(operation, **parameters)
        except self.server.s3.exceptions.ClientError as error:
            if error.response["Error"].get("Code") != code:
                raise
            return {}

    def entries(self, operation: str = "list_objects_v2", **parameters: Any) -> Iterator[dict[str, Any]]:
        """Everything that begins with the key. A folder has only `Key`."""
        pages = self.server.s3.get_paginator(operation).paginate(Bucket=self.bucket, Prefix=self.key, **parameters)
        for page in pages:
            for kind in ("Contents", "Versions", "DeleteMarkers"):
                yield from page.get(kind, ())
            yield from ({"Key": folder["Prefix"]} for folder in page.get("CommonPrefixes", ()))

    def folder(self) -> "AliasPath":
        """With a slash after the key."""
        return self._replace(key=self.key.removesuffix("/") + "/") if self.key else self

    def head(self) -> Any:
        """The object's properties; empty if the key names none."""
        return self.unless("404", "head_object", Key=self.key) if self.key and self.key[-1] != "/" else {}


@dataclass
class Call:
    """The parsed command line. `flags`: by long name; a switch has the value "true". `legacy_forms`: for each part
    that MinIO's current client ignores or rejects, what to write instead (migrated_data.py)."""

    name: str = ""
    arguments: list[str] = field(default_factory=list)
    flags: dict[str, str] = field(default_factory=dict)
    legacy_forms: list[str] = field(default_factory=list)
    _servers: dict[str, Server] = field(default_factory=dict)

    def servers(self) -> list[Server]:
        """Those that the command has used."""
        return list(self._servers.values())

    def has(self, switch: str) -> bool:
        """Whether a switch is on."""
        return self.flags.get(switch) == "true"

    def say(self, text: str, **fields: object) -> None:
        """Print the text or, with --json, the fields."""
        document = {"status": "success", **fields}
        print_lines([json.dumps(document, separators=(",", ":"), default=str) if self.has("json") else text])

    @property
    def legacy_mark(self) -> Path:
        """Exists after a command that would have ended a script with MinIO's client; see migrated_data.py."""
        return self.config.with_name("zapfs-older-command")

    @cached_property
    def config(self) -> Path:
        """The file with the aliases. A container's user may have no home directory."""
        if named := self.flags.get("config-dir") or os.environ.get("MC_CONFIG_DIR"):
            return Path(named, "config.json")
        home = Path(os.path.expanduser("~"))
        is_usable = os.access(home, os.W_OK) or os.path.exists(home / ".mc")
        return Path(home if is_usable else tempfile.gettempdir(), ".mc", "config.json")

    def saved_aliases(self) -> dict[str, dict[str, str]]:
        """Those of the file."""
        document = json.loads(self.config.read_bytes()) if exists(self.config) else {}
        return dict(document.get("aliases") or document.get("hosts") or {})

    def _entry(self, alias: str) -> dict[str, str] | None:
        if value := os.environ.get(f"MC_HOST_{alias}"):
            if not (parts := re.fullmatch(r"(https?://)(?:([^:]*):(.*)@)?([^@]+)", value)):
                raise Failed(f"MC_HOST_{alias} must have the form http(s)://ACCESS_KEY:SECRET_KEY@HOST:PORT")
            return {"url": parts[1] + parts[4], "accessKey": parts[2] or "", "secretKey": parts[3] or ""}
        if (saved := self.saved_aliases().get(alias)) or alias != "local":
            return saved
        user, password = minio_root_keys(os.environ) or ("", "")  # as in Bitnami's image
        port = os.environ.get("MINIO_API_PORT_NUMBER") or 9000
        return {"url": f"http://localhost:{port}", "accessKey": user, "secretKey": password, LEGACY_ALIAS: "true"}

    def locate(self, word: str) -> AliasPath | Path:
        """A path is local unless it begins with an alias."""
        alias, _, rest = word.partition("/")
        if alias not in self._servers:
            if (entry := self._entry(alias)) is None:
                return Path(word)
            self._servers[alias] = Server(entry, self)
            if LEGACY_ALIAS in entry:
                self.legacy_forms.append(f"define the alias with `mc alias set {alias} URL ACCESS_KEY SECRET_KEY`")
        if "//" in rest.lstrip("/"):  # MinIO's client keeps them in a prefix
            self.legacy_forms.append(f"remove the repeated slashes from `{word}`")
        bucket, _, key = re.sub("/+", "/", rest).lstrip("/").partition("/")
        return AliasPath(self._servers[alias], alias, bucket, key)

    def destination(self, word: str) -> AliasPath | Path:
        """As `locate`, but a mistyped alias does not become a local directory."""
        first, slash, _ = word.partition("/")
        return self.remote(word) if first and slash and not os.path.isdir(first) else self.locate(word)

    def remote(self, word: str | None = None) -> AliasPath:
        """The location of a word, by default the first argument, which must be on a server."""
        found = self.locate(self.arguments[0] if word is None else word)
        if isinstance(found, Path):
            raise Failed(f"`{found}` does not begin with an alias; define one with `mc alias set`")
        return found


class McCommand(NamedTuple):
    """A row of the command table.

    `names`: alternatives, separated by "|". `flags`: "long,other,..." each, with "=" appended if it takes a value.
    `for_each`: it runs once per argument, and continues after a failure. `legacy`: the alternatives and flags that
    MinIO's current client lacks, separated by "|"."""

    names: str
    run: Callable[[Call], None]
    least: int = 1
    most: int = 1
    flags: str = ""
    for_each: bool = False
    legacy: str = ""
