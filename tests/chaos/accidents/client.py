"""A client that records what was acknowledged, and judges every response by that."""

import base64
import random
import re
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import md5
from typing import NamedTuple, Protocol

from app.cli.admin.client import AdminClient, RequestRefused
from app.core.limits import WAL_CHECKPOINT_COMMITS
from tests.chaos.ledger import ABSENT, Allowed, Model
from tests.support.waiting import wait_until
from tests.support.wire.connection import Answer, Closed, RawClient
from tests.support.wire.signer import Credentials

WRONG_BYTES = "wrong bytes"
SILENT_LOSS = "silent loss"
RESURRECTED = "deleted data back"

BUCKET = "ledger"
SNAPSHOT = "before"
REVOKED, ACCOUNT = "revoked", "team"
INLINE, CHUNKED, PART = 900, 70_000, 5 << 20  # bytes
_ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}
_NO_RESPONSE = Answer(0, {}, b"")
_RESPONSE_SECONDS = 40.0
_LOAD_PAUSE_SECONDS = 0.03


class Endpoints(Protocol):
    """Where the store is at the moment."""

    def s3(self) -> RawClient: ...

    def control(self) -> AdminClient: ...

    def collector(self) -> AdminClient: ...


class Finding(NamedTuple):
    """A response that the ledger does not allow. `at`: when its request began, by time.monotonic."""

    invariant: str
    name: str
    text: str
    at: float


@dataclass(slots=True)
class Client:
    """Used by one thread at a time. A write without a successful response may or may not have happened."""

    store: Endpoints
    dice: random.Random
    model: Model = field(default_factory=Model)
    findings: list[Finding] = field(default_factory=list)
    acknowledged_at: dict[str, float] = field(default_factory=dict)
    _bodies: dict[str, dict[str, bytes]] = field(default_factory=dict)
    _in_snapshot: dict[str, bytes] = field(default_factory=dict)
    _accounts: dict[str, bool] = field(default_factory=dict)
    _turn: threading.Lock = field(default_factory=threading.Lock)

    # --- writing

    def write_first_half(self, *, with_snapshot: bool = False) -> None:
        """The history up to the state to which files are rolled back."""
        response = self._send("PUT", "")
        assert response.status == 200, response
        if with_snapshot:
            self._write_snapshot()
        self._create_account(REVOKED)
        for key in ("kept", "overwritten", "deleted"):
            self._write_each_form(key)

    def write_second_half(self, *, until_checkpoint: bool = False) -> None:
        """What a rollback would undo. `until_checkpoint`: so much that SQLite copies its log into the database file."""
        self._create_account(ACCOUNT)
        self.store.control().request("DELETE", f"/v1/accounts/{REVOKED}")
        self._accounts[REVOKED] = False
        for key in ("new", "overwritten"):
            self._write_each_form(key)
        assert self._put_in_parts("new-multipart")
        if until_checkpoint:
            assert all(self.put("counter", 8) for _ in range(WAL_CHECKPOINT_COMMITS))
        assert all(self.delete(key) for key in list(self.model.keys) if key.startswith("deleted"))

    def put(self, key: str, size: int, headers: Mapping[str, str] | None = None) -> bool:
        """Whether it was acknowledged."""
        body = self.dice.randbytes(size)
        state = self._intend(key, body)
        return self._settle(key, state, self._send("PUT", f"/{key}", body, headers).status == 200)

    def delete(self, key: str) -> bool:
        """Whether it was acknowledged."""
        return self._settle(key, self._intend(key, None), self._send("DELETE", f"/{key}").status == 204)

    @contextmanager
    def load(self, keys: int = 12) -> Iterator[None]:
        """Write, overwrite, delete and read in another thread."""
        ending = threading.Event()

        def work() -> None:
            while not ending.wait(_LOAD_PAUSE_SECONDS):
                with self._turn:
                    self._load_step(f"load-{self.dice.randrange(keys)}")

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ending.set()
            thread.join()

    @contextmanager
    def between_requests(self) -> Iterator[None]:
        """Hold the load."""
        with self._turn:
            yield

    def _load_step(self, key: str) -> None:
        choice = self.dice.random()
        if choice < 0.15:
            self.delete(key)
        else:
            self.put(key, INLINE if choice < 0.6 else CHUNKED, _ENCRYPTED if self.dice.random() < 0.2 else None)
        self._get(self.dice.choice(list(self.model.keys)))

    def _write_each_form(self, key: str) -> None:
        for form, size in (("inline", INLINE), ("chunked", CHUNKED)):
            assert self.put(f"{key}-{form}", size)
            assert self.put(f"{key}-{form}-encrypted", size, _ENCRYPTED)

    def _write_snapshot(self) -> None:
        """Its objects are overwritten at once or deleted in the second half, so that only the snapshot has them."""
        self._write_each_form("snapshot")
        assert self.put("deleted-after-snapshot", CHUNKED)
        wait_until(self._take_snapshot, _RESPONSE_SECONDS)
        self._in_snapshot = {key: self._bodies[key][allowed.settled] for key, allowed in self.model.keys.items()}
        assert all(self.put(key, INLINE) for key in self._in_snapshot if key.startswith("snapshot"))

    def _take_snapshot(self) -> bool:
        try:
            self.store.collector().request("POST", f"/v1/buckets/{BUCKET}/snapshots", {"name": SNAPSHOT})
        except RequestRefused as refusal:
            if "UpgradeInProgress" not in str(refusal):  # until a new cluster has heard from all its nodes
                raise
            return False
        return True

    def _put_in_parts(self, key: str) -> bool:
        parts = [self.dice.randbytes(PART), self.dice.randbytes(INLINE)]
        state = self._intend(key, b"".join(parts))
        upload = re.findall("<UploadId>(.*?)<", self._send("POST", f"/{key}?uploads").body.decode())[0]
        listed = ""
        for number, part in enumerate(parts, 1):
            etag = self._send("PUT", f"/{key}?partNumber={number}&uploadId={upload}", part).headers["etag"]
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        return self._settle(key, state, b"<ETag>" in self._send("POST", f"/{key}?uploadId={upload}", document).body)

    def _create_account(self, name: str) -> None:
        keys = _keys_of(name)
        content = {"name": name, "access_key": keys.access_key, "secret_key": keys.secret_key}
        self.store.control().request("POST", "/v1/accounts", content)
        self._accounts[name] = True

    def _intend(self, key: str, body: bytes | None) -> str:
        state = ABSENT if body is None else md5(body).hexdigest()
        self._bodies.setdefault(key, {})[state] = body or b""
        self.model.keys.setdefault(key, Allowed()).open.append(state)
        return state

    def _settle(self, key: str, state: str, is_acknowledged: bool) -> bool:
        if is_acknowledged:
            self.model.keys[key] = Allowed(state)
            self.model.acknowledged += 1
            self.acknowledged_at[key] = time.monotonic()
        return is_acknowledged

    # --- reading

    def read_everything(self) -> dict[str, str]:
        """Check the listing, the accounts and every key. Returns the errors by name; wrong responses are findings."""
        errors = {"the listing": self._list()}
        errors |= {f"account {name}": self._sign_in(name) for name in self._accounts}
        reads = {key: partial(self._get, key) for key in self.model.keys}
        reads |= {_in_snapshot(key): partial(self._get_from_snapshot, key) for key in self._in_snapshot}
        for name, read in reads.items():
            is_hung = list(errors.values()).count(_error(_NO_RESPONSE)) > 3
            errors[name] = "not tried" if is_hung else read()
        return {name: error for name, error in errors.items() if error}

    def _get(self, key: str) -> str:
        began = time.monotonic()
        response, allowed = self._send("GET", f"/{key}"), self.model.keys[key]
        if response.status == 0 and not any(body.startswith(response.body) for body in self._bodies[key].values()):
            self.findings.append(Finding(WRONG_BYTES, key, "in a response that was cut off", began))
        if response.status not in (200, 404):
            return _error(response)
        state = md5(response.body).hexdigest() if response.status == 200 else ABSENT
        if state in allowed.states():
            return ""
        if state == ABSENT:
            self.findings.append(Finding(SILENT_LOSS, key, f"404 {response.code}", began))
        elif state not in self._bodies[key]:
            self.findings.append(Finding(WRONG_BYTES, key, "200 with bytes that were never written", began))
        else:
            invariant = RESURRECTED if allowed.settled == ABSENT else SILENT_LOSS
            self.findings.append(Finding(invariant, key, "200 with an older version", began))
        return ""

    def _get_from_snapshot(self, key: str) -> str:
        began, body = time.monotonic(), self._in_snapshot[key]
        response = self._send("GET", f"--{SNAPSHOT}-s3alias/{key}")
        if response.status == 404:
            self.findings.append(Finding(SILENT_LOSS, _in_snapshot(key), f"404 {response.code}", began))
        elif (
            response.body != body if response.status == 200 else not (response.status or body.startswith(response.body))
        ):
            self.findings.append(Finding(WRONG_BYTES, _in_snapshot(key), "other bytes than it had", began))
        return "" if response.status in (200, 404) else _error(response)

    def _list(self) -> str:
        began = time.monotonic()
        response = self._send("GET", "?list-type=2")
        if response.status not in (200, 404):
            return _error(response)
        text = response.body.decode(errors="replace")
        assert "<IsTruncated>true" not in text
        listed = {key: int(size) for key, size in re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", text)}
        for key in listed.keys() - self.model.keys.keys():
            self.findings.append(Finding(WRONG_BYTES, key, "listed, but never written", began))
        for key, allowed in self.model.keys.items():
            sizes = {len(self._bodies[key][state]) if state else None for state in allowed.states()}
            if listed.get(key) not in sizes:
                invariant = RESURRECTED if allowed.settled == ABSENT else SILENT_LOSS
                problem = f"listed with {listed[key]} bytes" if key in listed else "not listed"
                self.findings.append(Finding(invariant, key, problem, began))
        return ""

    def _sign_in(self, name: str) -> str:
        began = time.monotonic()
        response = _NO_RESPONSE
        with suppress(OSError, Closed):
            response = replace(self.store.s3(), credentials=_keys_of(name)).call("GET", "/")
        if response.status != 200 and response.code != "InvalidAccessKeyId":
            return _error(response)
        if (response.status == 200) != self._accounts[name]:
            invariant = SILENT_LOSS if self._accounts[name] else RESURRECTED
            self.findings.append(Finding(invariant, f"account {name}", _error(response), began))
        return ""

    def _send(self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None) -> Answer:
        """Status 0 without a complete response, with the part of the body that arrived."""
        client = self.store.s3()
        digest = {"content-md5": base64.b64encode(md5(body).digest()).decode()} if body else {}
        with suppress(OSError), client.connect(_RESPONSE_SECONDS) as connection:
            try:
                return client.on(connection, method, f"/{BUCKET}{target}", body, {**digest, **(headers or {})})
            except Closed:
                return Answer(0, {}, bytes(connection.buffer))
        return _NO_RESPONSE


def _in_snapshot(key: str) -> str:
    return f"{key} in the snapshot"


def _keys_of(account: str) -> Credentials:
    return Credentials(f"AK{account.upper()}".ljust(16, "0"), f"secret-of-{account}".ljust(40, "0"))


def _error(response: Answer) -> str:
    return f"{response.status} {response.code}".strip() if response.status else "no response"
