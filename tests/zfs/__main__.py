"""Runs in the guest: `python -m tests.zfs MODULE:FUNCTION '[ARGUMENT, ...]'` prints the result as JSON."""

import json
import os
import pkgutil
import sys

if __name__ == "__main__":
    result = pkgutil.resolve_name(sys.argv[1])(*json.loads(sys.argv[2]))
    os.write(1, f"\n{json.dumps(result)}\n".encode())
    os._exit(0)  # a scenario may leave a store open, as a crash does
