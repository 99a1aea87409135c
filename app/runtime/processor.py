"""Whether this processor can run the HTTP parser in C, which is always built for SSE4.2 on x86.

The default processors of QEMU and libvirt hide SSE4.2 even on a new host. All other native libraries select their
instructions at run time; tests/system/server/test_old_processor.py checks that.
"""

import ctypes
import platform
from pathlib import Path
from typing import Final

_X86: Final = ("x86_64", "i386", "i586", "i686")
_FEATURES: Final = {"pni": 0, "ssse3": 9, "sse4_1": 19, "sse4_2": 20, "popcnt": 23}
"""What -msse4.2 permits: the names in /proc/cpuinfo, and the bits of ECX in leaf 1 of CPUID."""
_CPUID_INDEX_1: Final = 0  # <sys/platform/x86.h>
_ACTIVE_ECX: Final = 6  # in struct cpuid_feature: four registers as reported, then the same four as usable
_CPUINFO: Final = Path("/proc/cpuinfo")


def can_run_c_parser() -> bool:
    """False also if that cannot be determined."""
    return platform.machine() not in _X86 or _FEATURES.keys() <= _x86_features()


def _x86_features() -> set[str]:
    """Glibc 2.33 and later is asked first, because under an emulator /proc/cpuinfo may describe the host."""
    if read_leaf := getattr(ctypes.CDLL(None), "__x86_get_cpuid_feature_leaf", None):
        read_leaf.restype = ctypes.POINTER(ctypes.c_uint)
        ecx = read_leaf(_CPUID_INDEX_1)[_ACTIVE_ECX]
        return {name for name, bit in _FEATURES.items() if ecx >> bit & 1}
    try:
        with _CPUINFO.open() as lines:
            return set(next((line for line in lines if line.startswith("flags")), "").split())
    except OSError:  # the parser in Python works everywhere
        return set()
