"""A client without retries that records its acknowledged writes in a file, and verifies them later.

python -m tests.kubernetes.ledger write|verify ENDPOINT FILE

`write` continues until its standard input ends. Both print their counts as JSON.
"""

import hashlib
import json
import os
import random
import select
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

BUCKET: Final = "ledger"
_SIZES: Final = (2_000, 40_000, 40_000, 300_000)
"""The first is stored in the database, and the others on the file hosts."""
_PAUSE_SECONDS: Final = 0.5


def write(s3: Any, ledger: Path) -> Counter[str]:
    """Write new objects, and read one of them after each."""
    counts = Counter[str]()
    lines: list[str] = []
    if not ledger.exists():
        s3.create_bucket(Bucket=BUCKET)
    with ledger.open("a", buffering=1) as file:
        while not select.select([sys.stdin], [], [], _PAUSE_SECONDS)[0]:  # noqa: TID251 -- descriptor 0
            key = os.urandom(8).hex()
            content = os.urandom(random.choice(_SIZES))
            try:
                s3.put_object(Bucket=BUCKET, Key=key, Body=content)
            except (BotoCoreError, ClientError) as error:
                counts[_failure(error)] += 1
                continue
            lines.append(f"{key} {hashlib.sha256(content).hexdigest()}")
            file.write(f"{lines[-1]}\n")
            counts.update(("written", _read(s3, random.choice(lines))))
    return counts


def verify(s3: Any, ledger: Path) -> Counter[str]:
    with ThreadPoolExecutor(4) as pool:
        return Counter(pool.map(lambda line: _read(s3, line), ledger.read_text().splitlines()))


def _read(s3: Any, line: str) -> str:
    key, digest = line.split()
    try:
        content = s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
    except s3.exceptions.NoSuchKey:
        return "missing"
    except (BotoCoreError, ClientError) as error:
        return _failure(error)
    return "intact" if hashlib.sha256(content).hexdigest() == digest else "wrong"


def _failure(error: Exception) -> str:
    sys.stderr.write(f"{time.strftime('%T')} {error}\n")
    return "failed"


def main(action: str, endpoint: str, ledger: str) -> None:
    settings = Config(retries={"total_max_attempts": 1}, connect_timeout=3, read_timeout=60)
    s3 = boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1", config=settings)
    sys.stdout.write(json.dumps({"write": write, "verify": verify}[action](s3, Path(ledger))))


if __name__ == "__main__":
    main(*sys.argv[1:])
