"""Overload by real programs and by bulk deletions."""

import base64
import hashlib
import json
import os
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.bench.overload.burst import BUCKET
from tests.bench.overload.stores import Store
from tests.bench.sandbox import call
from tests.support.server import clean_environment

DELETIONS = 200
KEYS_PER_DELETION = 1_000


class Copied(NamedTuple):
    """One run of a program."""

    exit_code: int
    sent_ratio: float  # bytes on the client's link, with headers and retransmissions, by those of the files


def copy_with_s5cmd(store: Store, directory: Path, count: int, size: int) -> Copied:
    """Run `s5cmd cp` with new files through the first machine, with its default concurrency and retries."""
    directory.mkdir()
    pattern = os.urandom(size - 16)
    for number in range(count):
        (directory / str(number)).write_bytes(os.urandom(16) + pattern)
    client = store.clients()[0]
    program = Path(sys.executable).with_name("s5cmd")
    endpoint = f"http://{client.host}:{client.port}"
    command = [program, "--endpoint-url", endpoint, "cp", f"{directory}/*", f"s3:/{BUCKET}/copied/"]
    keys = {"AWS_ACCESS_KEY_ID": store.keys.access_key, "AWS_SECRET_ACCESS_KEY": store.keys.secret_key}
    before = _sent_bytes()
    done = subprocess.run(command, env=clean_environment(**keys), stdout=subprocess.DEVNULL, check=False)
    for path in directory.iterdir():
        path.unlink()
    directory.rmdir()
    return Copied(done.returncode, (_sent_bytes() - before) / (count * size))


def _sent_bytes() -> int:
    (link,) = json.loads(call("ip", "-s", "-j", "link", "show", "eth0"))
    return link["stats64"]["tx"]["bytes"]


def delete_in_bulk(store: Store) -> Counter[str]:
    """Concurrent DeleteObjects requests in a versioned bucket, by result: "complete", "partial" or a status."""
    clients = store.clients()

    def send(number: int, method: str, target: str, document: str = "") -> tuple[int, bytes]:
        client, body = clients[number % len(clients)], document.encode()
        digest = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
        with client.connect(1800.0) as connection:
            response = client.on(connection, method, target, body, digest)
        return response.status, response.body

    def delete(number: int) -> str:
        keys = "".join(f"<Object><Key>{number}/{key}</Key></Object>" for key in range(KEYS_PER_DELETION))
        status, body = send(number, "POST", "/deletions?delete", f"<Delete>{keys}</Delete>")
        if status != 200:
            return str(status)
        return "complete" if body.count(b"<Deleted>") == KEYS_PER_DELETION else "partial"

    enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert send(0, "PUT", "/deletions")[0] == send(0, "PUT", "/deletions?versioning", enabled)[0] == 200
    with ThreadPoolExecutor(DELETIONS) as pool:
        return Counter(pool.map(delete, range(DELETIONS)))
