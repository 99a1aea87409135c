"""The threads of a process with background jobs share one heap."""

import subprocess
import sys

from tests.support.server import ROOT

PROGRAM = """
import ctypes, sys, threading
from app.runtime.process import limit_malloc_arenas
if sys.argv[1:]:
    limit_malloc_arenas()
thread = threading.Thread(target=bytearray, args=(100_000,))
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


def arenas(*arguments):
    done = subprocess.run([sys.executable, "-c", PROGRAM, *arguments], cwd=ROOT, capture_output=True, check=True)
    return done.stderr.count(b"Arena ")


def test_a_new_thread_creates_no_heap_of_its_own():
    assert (arenas(), arenas("limited")) == (2, 1)
