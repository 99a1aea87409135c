"""Runs a command as on Linux 4.4, where newer system calls fail with ENOSYS: `python old_kernel.py COMMAND...`."""

import ctypes
import errno
import os
import platform
import struct
import sys

_FIRST_NEWER_CALL = {"x86_64": 326, "aarch64": 285}  # copy_file_range, of Linux 4.5; later calls have higher numbers
_LOAD, _JUMP_IF_AT_LEAST, _RETURN = 0x20, 0x35, 0x06
_FAIL, _ALLOW = 0x0005_0000, 0x7FFF_0000
_SET_NO_NEW_PRIVILEGES, _SET_SECCOMP, _FILTER = 38, 22, 2


def hide_newer_calls() -> None:
    """Install a seccomp filter, which child processes inherit."""
    first = _FIRST_NEWER_CALL[platform.machine()]
    steps = [
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_AT_LEAST, 0, 1, first),
        (_RETURN, 0, 0, _FAIL | errno.ENOSYS),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = ctypes.create_string_buffer(struct.pack("HP", len(steps), ctypes.addressof(code)))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl.argtypes = [ctypes.c_int, *4 * [ctypes.c_ulong]]
    assert libc.prctl(_SET_NO_NEW_PRIVILEGES, 1, 0, 0, 0) == 0
    assert libc.prctl(_SET_SECCOMP, _FILTER, ctypes.addressof(program), 0, 0) == 0
    assert (libc.syscall(first, -1, 0, -1, 0, 0, 0), ctypes.get_errno()) == (-1, errno.ENOSYS)


if __name__ == "__main__":
    hide_newer_calls()
    os.execv(sys.argv[1], sys.argv[1:])
