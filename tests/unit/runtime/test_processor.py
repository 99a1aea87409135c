"""The HTTP parser in C is used only where the processor can run it. tests/system/server/test_old_processor.py runs a
server on such a processor."""

import ctypes
import platform
import runpy
import sys
from types import SimpleNamespace

import pytest

from app.runtime import processor
from app.runtime.http1 import head_syntax

_OLD = "flags\t: fpu sse sse2 pni cx16"
_NEW = f"{_OLD} ssse3 sse4_1 sse4_2 popcnt"


@pytest.fixture
def x86(tmp_path, monkeypatch):
    """Sets the text of /proc/cpuinfo, and the usable bits of ECX that glibc reports, if it does."""

    def describe(cpuinfo, ecx=None):
        leaf = {} if ecx is None else {"__x86_get_cpuid_feature_leaf": lambda _: [0, 0, ~0, 0, 0, 0, ecx, 0]}
        monkeypatch.setattr(ctypes, "CDLL", lambda _: SimpleNamespace(**leaf))
        if cpuinfo:
            (tmp_path / "cpuinfo").write_text(f"processor\t: 0\n{cpuinfo}\n")

    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(processor, "_CPUINFO", tmp_path / "cpuinfo")
    return describe


@pytest.mark.parametrize(
    ("cpuinfo", "ecx", "expected"),
    [(_NEW, None, True), (_OLD, None, False), ("", None, False), (_NEW, 0x2001, False), (_OLD, 0x982201, True)],
    ids=["new", "old", "unknown", "emulated kvm64", "emulated Nehalem"],
)
def test_glibc_decides_and_otherwise_the_kernel(x86, cpuinfo, ecx, expected):
    x86(cpuinfo, ecx)
    assert processor.can_run_c_parser() is expected


@pytest.mark.parametrize(("cpuinfo", "expected"), [(_OLD, "split_in_python"), (_NEW, "split_in_c")])
def test_installed_parser_is_used_only_with_its_instructions(x86, monkeypatch, cpuinfo, expected):
    for name in ("gunicorn_h1c", "gunicorn_h1c._parser_fast"):
        monkeypatch.setitem(sys.modules, name, SimpleNamespace(IncompleteError=Exception))
    x86(cpuinfo)
    assert runpy.run_path(head_syntax.__file__)["split_head"].__name__ == expected
