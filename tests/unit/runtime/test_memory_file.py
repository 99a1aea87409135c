"""Files in memory: no path, no heir, and errors as of any file."""

import errno
import os

import pytest

from app.runtime.memory_file import create_memory_file


def test_memory_file_keeps_data_and_is_not_inherited():
    fd = create_memory_file("kept")
    try:
        os.write(fd, b"words")
        assert os.pread(fd, 9, 0) == b"words"
        assert os.readlink(f"/proc/self/fd/{fd}") == "/memfd:kept (deleted)"
        assert not os.get_inheritable(fd)
    finally:
        os.close(fd)


def test_a_refusal_has_its_cause():
    with pytest.raises(OSError, match="Invalid argument") as refused:
        create_memory_file("x" * 999)
    assert refused.value.errno == errno.EINVAL
