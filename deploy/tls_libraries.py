"""Finds the TLS libraries that wheels have linked into their files, for the bills of materials.

It imports nothing of ZapFS, because it also runs inside an image. There it prints those of its own environment.
"""

import re
import sys
import sysconfig
from pathlib import Path
from typing import Final

_SIGNATURES: Final = {
    "aws-lc": re.compile(rb"AWS-LC (\d+\.\d+\.\d+)"),
    "openssl": re.compile(rb"OpenSSL (\d+\.\d+\.\d+[a-z]*) +\d+ [A-Z][a-z]{2} \d{4}"),
    "boringssl": re.compile(rb"BoringSSL()"),  # it has no version number
}
"""The first match counts, because a fork also names its origin."""


def find(site: Path) -> set[str]:
    """NAME==VERSION of each library in the shared objects below `site`."""
    found = set()
    for path in filter(Path.is_file, site.rglob("*.so*")):
        content = path.read_bytes()
        for name, signature in _SIGNATURES.items():
            if match := signature.search(content):
                found.add(f"{name}=={match[1].decode()}")
                break
    return found


if __name__ == "__main__":
    sys.stdout.write(" ".join(find(Path(sysconfig.get_path("platlib")))))
