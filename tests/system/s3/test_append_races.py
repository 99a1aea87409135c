"""Writers that append to one object while others rename it: every acknowledged byte is somewhere, once."""

import re
import threading
from collections.abc import Callable

from tests.support.server import Server
from tests.support.wire.connection import RawClient

APPENDERS = 4
APPENDS = 60
RENAMES = 12
_OFFSET = "x-amz-write-offset-bytes"


def append(raw: RawClient, who: int, acknowledged: list[bytes]) -> None:
    """Lines that no other appender writes, each at the end as it is known here."""
    with raw.connect(60) as connection:
        size = 0
        for number in range(APPENDS):
            line = b"%d/%d\n" % (who, number)
            response = raw.on(connection, "PUT", "/log/now", line, {_OFFSET: str(size)})
            if response.status == 200:
                acknowledged.append(line)
                size += len(line)
            else:
                assert response.status in (400, 503), response.body
                there = raw.on(connection, "HEAD", "/log/now")
                size = int(there.headers["content-length"]) if there.status == 200 else 0


def rename(raw: RawClient) -> None:
    with raw.connect(60) as connection:
        for number in range(RENAMES):
            where = {"x-amz-rename-source": "/log/now"}
            response = raw.on(connection, "PUT", f"/log/kept-{number}?renameObject", b"", where)
            assert response.status in (200, 404, 503), response.body


def test_append_during_rename_is_never_lost(own_server: Callable[..., Server]) -> None:
    raw = own_server(workers=2).raw()
    assert raw.call("PUT", "/log").status == 200
    acknowledged: list[bytes] = []
    threads = [threading.Thread(target=append, args=(raw, who, acknowledged), daemon=True) for who in range(APPENDERS)]
    threads.append(threading.Thread(target=rename, args=(raw,), daemon=True))
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    keys = re.findall(r"<Key>([^<]+)</Key>", raw.call("GET", "/log?list-type=2").body.decode())
    found = b"".join(raw.call("GET", f"/log/{key}").body for key in keys).splitlines(keepends=True)
    assert sorted(found) == sorted(acknowledged)
    assert len(acknowledged) > APPENDS
