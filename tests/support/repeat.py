"""Repeats tests while every core is busy: `python -m tests.support.repeat TIMES PYTEST_ARGUMENTS...`."""

import os
import subprocess
import sys

_SPIN = "import os, sys\nwhile os.getppid() == int(sys.argv[1]): pass"  # ends with this process, even after SIGKILL


def main(times: int, arguments: list[str]) -> int:
    """Returns 1 if any run failed."""
    for _ in os.sched_getaffinity(0):
        # Linux may share the processor between sessions first, and each node of a cluster has its own session.
        subprocess.Popen([sys.executable, "-c", _SPIN, str(os.getpid())], start_new_session=True)
    failed = sum(subprocess.call([sys.executable, "-m", "pytest", *arguments]) != 0 for _ in range(times))
    print(f"{failed} of {times} runs failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), sys.argv[2:]))
