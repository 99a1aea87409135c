"""The TLS context that connections share, asked for by several greenlets and threads at once."""

import subprocess
import sys

from tests.support.waiting import SECONDS_MAX

TOGETHER = """
from app.adapters import client_tls  # before gevent's patch, as in some processes
from gevent import monkey
monkey.patch_all()
import gevent
asked = [gevent.spawn(client_tls.client_context) for _ in range(3)]
asked.append(gevent.get_hub().threadpool.spawn(client_tls.client_context))
gevent.joinall(asked[:3])
assert len({id(each.get()) for each in asked[:3]}) == 1
assert asked[3].get()
"""


def test_greenlets_that_ask_at_once_share_a_context() -> None:
    subprocess.run([sys.executable, "-c", TOGETHER], check=True, timeout=SECONDS_MAX)
