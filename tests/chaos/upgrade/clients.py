"""Applications that use boto3 as it comes, and know what must be there: each has keys of its own.

A request that failed in the end may have taken effect; both outcomes count as right then.
"""

import hashlib
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from io import BytesIO
from typing import Any

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.wire.signer import Credentials

KEYS = 12
PAUSE_SECONDS = 0.05
SIZES = (0, 200, 9_000, 40_000, 700_000)
PART_BYTES = 5 * 1024 * 1024
PARTS = TransferConfig(multipart_threshold=PART_BYTES, multipart_chunksize=PART_BYTES, max_concurrency=2)
ABSENT = ""
_SESSION = boto3.session.Session()  # clients are made in one thread; a session reads its models once


def client_of(endpoint: str, credentials: Credentials, service: str = "s3", attempts: int = 0, token: str = "") -> Any:
    """A boto3 client with its default settings; `attempts`: 1 for none but the first."""
    retries = Config(retries={"total_max_attempts": attempts}) if attempts else None
    return _SESSION.client(
        service,
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=credentials.access_key,
        aws_secret_access_key=credentials.secret_key,
        aws_session_token=token or None,
        config=retries,
    )


@dataclass(slots=True)
class Figures:
    """Of all clients. `retried`: attempts after the first. `failed`: a line each. `longest_s`: of one call, its retries
    included. `pause_s`: the longest time without a success."""

    calls: int = 0
    retried: int = 0
    failed: list[str] = field(default_factory=list)
    longest_s: float = 0.0
    pause_s: float = 0.0
    wrong: list[str] = field(default_factory=list)

    def plus(self, other: "Figures") -> "Figures":
        """Both together."""
        return Figures(
            self.calls + other.calls,
            self.retried + other.retried,
            self.failed + other.failed,
            max(self.longest_s, other.longest_s),
            max(self.pause_s, other.pause_s),
            self.wrong + other.wrong,
        )

    def describe(self) -> str:
        """A line for display, and one for each kind of failure."""
        kinds = Counter(line.partition(": ")[2].partition(" URL")[0] for line in self.failed)
        lines = [f"{count} x {kind}" for kind, count in kinds.most_common(12)]
        counts = f"{self.calls} calls, {self.retried} retries, {len(self.failed)} failed"
        times = f"longest call {self.longest_s:.1f} s, longest time without success {self.pause_s:.1f} s"
        return "\n    ".join([f"{counts}; {times}", *lines])


class Application:
    """One thread of requests; `run` until stopped."""

    def __init__(self, client: Any, bucket: str, name: str, seed: int) -> None:
        self.figures = Figures()
        self._client = client
        self._bucket = bucket
        self._name = name
        self._dice = random.Random(f"{seed}/{name}")
        self._there: dict[str, set[str]] = {}  # key -> digests it may have, ABSENT among them
        self._count = 0
        self._tolerates_cut = True
        self._succeeded = time.monotonic()
        client.meta.events.register("needs-retry.s3", self._attempted)

    def run(self, stop: threading.Event) -> None:
        """What breaks here is a fault of the suite, and said."""
        moves = [
            (self.put, 8),
            (self.get, 10),
            (self.delete, 2),
            (self.copy, 3),
            (self.listing, 2),
            (self.multipart, 1),
        ]
        try:
            while not stop.is_set():
                (move,) = self._dice.choices([one for one, _ in moves], [weight for _, weight in moves])
                move(self._key())
                time.sleep(PAUSE_SECONDS)
        except Exception as error:  # noqa: BLE001 -- a thread's end must not go unseen
            self.figures.wrong.append(f"{self._name}: {error!r}")

    def check(self) -> None:
        """Read everything once more, when all is quiet."""
        for key in sorted(self._there):
            self.get(key)
        self.listing("")

    # --- moves

    def put(self, key: str) -> None:
        """Plain PutObject."""
        body = self._body(self._dice.choice(SIZES))
        self._change(key, body, lambda: self._client.put_object(Bucket=self._bucket, Key=key, Body=body))

    def multipart(self, key: str) -> None:
        """As `aws s3 cp` does it, or part by part with all that their responses say."""
        body = self._body(PART_BYTES + self._dice.choice((1, 300_000)))
        if self._dice.random() < 0.5:
            self._change(key, body, lambda: self._client.upload_fileobj(BytesIO(body), self._bucket, key, Config=PARTS))
        else:
            self._change(key, body, lambda: self._upload(key, body))

    def _upload(self, key: str, body: bytes) -> None:
        where = {"Bucket": self._bucket, "Key": key}
        upload = self._client.create_multipart_upload(**where)["UploadId"]
        parts = []
        for number, start in enumerate(range(0, len(body), PART_BYTES), 1):
            piece = body[start : start + PART_BYTES]
            response = self._client.upload_part(**where, UploadId=upload, PartNumber=number, Body=piece)
            known = {name: value for name, value in response.items() if name == "ETag" or name.startswith("Checksum")}
            parts.append({"PartNumber": number, **{name: known[name] for name in known if name != "ChecksumType"}})
        self._client.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": parts})

    def get(self, key: str) -> None:
        """GetObject, every byte compared."""

        def read() -> str:
            try:
                return _digest(self._client.get_object(Bucket=self._bucket, Key=key)["Body"].read())
            except ClientError as error:
                if error.response["Error"]["Code"] == "NoSuchKey":
                    return ABSENT
                raise

        found = self._call("get", read)
        if found is not None:
            self._compare(key, found, "read")

    def delete(self, key: str) -> None:
        """DeleteObject."""
        self._change(key, None, lambda: self._client.delete_object(Bucket=self._bucket, Key=key))

    def copy(self, key: str) -> None:
        """CopyObject of another key of this client."""
        source = self._key()
        known = self._there.get(source, {ABSENT})
        if source == key or len(known) > 1 or ABSENT in known:
            return
        asked = {"Bucket": self._bucket, "Key": key, "CopySource": {"Bucket": self._bucket, "Key": source}}
        self._settle(key, known, self._call("copy", lambda: self._client.copy_object(**asked)) is not None)

    def listing(self, _: str) -> None:
        """ListObjectsV2 of this client's keys."""
        asked = {"Bucket": self._bucket, "Prefix": f"{self._name}/"}
        response = self._call("list", lambda: self._client.list_objects_v2(**asked))
        if response is not None:
            found = {one["Key"] for one in response.get("Contents", ())}
            for key, known in self._there.items():
                if (ABSENT not in known and key not in found) or (known == {ABSENT} and key in found):
                    self.figures.wrong.append(f"{key}: {'' if key in found else 'not '}listed, and was {known}")

    # --- within

    def _change(self, key: str, body: bytes | None, call: Callable[[], object]) -> None:
        kind = "delete" if body is None else "put" if len(body) < PART_BYTES else "multipart"
        done = self._call(kind, lambda: call() or True) is not None
        self._settle(key, {ABSENT if body is None else _digest(body)}, done)

    def _settle(self, key: str, after: set[str], done: bool) -> None:
        self._there[key] = after if done else self._there.get(key, {ABSENT}) | after

    def _compare(self, key: str, found: str, how: str) -> None:
        known = self._there.get(key, {ABSENT})
        if found not in known:
            self.figures.wrong.append(f"{key}: {how} {found[:12] or 'absent'}, and was {known}")
        self._there[key] = {found}

    def _call(self, kind: str, call: Callable[[], Any]) -> Any:
        """The response, None when the request failed in the end."""
        begun = time.monotonic()
        self.figures.calls += 1
        try:
            response = call()
            self.figures.pause_s = max(self.figures.pause_s, time.monotonic() - self._succeeded)
            self._succeeded = time.monotonic()
            return response
        except (BotoCoreError, ClientError) as error:
            text = " ".join(str(error).split())
            self.figures.failed.append(f"{time.strftime('%H:%M:%S')} {self._name}: {kind} {text[:160]}")
            return None
        finally:
            self.figures.longest_s = max(self.figures.longest_s, time.monotonic() - begun)

    def _attempted(self, attempts: int, response: Any, **_: object) -> int | None:
        """Count retries. Returns the delay of a retry that boto3 would not make itself.

        A stopping 0.1.0 server can reject a request on an idle connection with IncompleteBody
        (docs/reference/upgrading.md). One such response is retried for each client; a second one is a failure.
        """
        self.figures.retried += attempts > 1
        if self._tolerates_cut and response and response[1].get("Error", {}).get("Code") == "IncompleteBody":
            self._tolerates_cut = False
            return 0
        return None

    def _key(self) -> str:
        return f"{self._name}/{self._dice.randrange(KEYS):02}"

    def _body(self, size: int) -> bytes:
        self._count += 1
        return hashlib.shake_128(f"{self._name}/{self._count}".encode()).digest(size)


def _digest(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()


class Load:
    """Applications in threads of their own, between `start` and `stop`."""

    def __init__(self, applications: list[Application]) -> None:
        self.applications = applications
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=one.run, args=(self._stop,), daemon=True) for one in self.applications]

    def start(self) -> "Load":
        """Begin."""
        for thread in self._threads:
            thread.start()
        return self

    def halt(self) -> None:
        """End after the requests in flight."""
        self._stop.set()
        for thread in self._threads:
            thread.join(90)
            assert not thread.is_alive(), "a client does not end"

    def stop(self) -> Figures:
        """Halt, read everything back, and give the figures of all."""
        self.halt()
        total = Figures()
        for one in self.applications:
            one.check()
            total = total.plus(one.figures)
        return total
