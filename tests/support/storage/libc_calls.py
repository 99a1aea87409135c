"""Intercepts calls to the C library, including those of SQLite and LMDB, without a compiler or privileges.

A program or library calls a function of another one through an address that the dynamic linker stores for it. The ELF
relocations say where. These addresses are replaced by that of a ctypes callback. For 64-bit Linux with glibc.
"""

import ctypes
import itertools
import mmap
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import Any, Final

libc: Final = ctypes.CDLL("libc.so.6", use_errno=True)

_PLT_BYTES, _STRINGS, _SYMBOLS, _RELA, _RELA_BYTES, _PLT, _RELATIVE_COUNT = 2, 5, 6, 7, 8, 23, 0x6FFFFFF9  # <elf.h>
_TAG: Final = struct.Struct("qQ")
_RELOCATION: Final = struct.Struct("QQq")
_SYMBOL_BYTES: Final = 24


class _LoadedObject(ctypes.Structure):
    """The program or a library, as in `struct link_map` of <link.h>."""

    _fields_ = (
        ("base", ctypes.c_size_t),
        ("name", ctypes.c_char_p),
        ("dynamic", ctypes.c_size_t),
        ("next", ctypes.c_size_t),
    )


@contextmanager
def intercepted(callbacks: Mapping[str, Any]) -> Iterator[None]:
    """Let everything that is loaded call these ctypes callbacks in place of the functions that they are named for.
    Another thread may still be in one after the block, so they must never be freed."""
    with ExitStack() as replaced:
        for name, address in _imports(frozenset(callbacks)):
            page = ctypes.c_void_p(address - address % mmap.PAGESIZE)
            if libc.mprotect(page, ctypes.c_size_t(mmap.PAGESIZE), mmap.PROT_READ | mmap.PROT_WRITE):
                raise OSError(ctypes.get_errno(), f"the address of {name} cannot be replaced")
            slot = ctypes.c_void_p.from_address(address)
            replaced.callback(setattr, slot, "value", slot.value)
            slot.value = ctypes.cast(callbacks[name], ctypes.c_void_p).value
        yield


def callback(name: str, result: Any, arguments: tuple[Any, ...], handler: Callable[..., int]) -> Any:
    """A callback for `intercepted`. `handler` gets the real function, and then the arguments of the call."""
    signature = ctypes.CFUNCTYPE(result, *arguments, use_errno=True)
    real = signature((name, libc))
    return signature(lambda *values: handler(real, *values))


def _imports(names: frozenset[str]) -> Iterator[tuple[str, int]]:
    address = ctypes.CDLL(None)._handle  # the program, which is the first of the list
    while address:
        loaded = _LoadedObject.from_address(address)
        yield from _imports_of(loaded.base, loaded.dynamic, names)
        address = loaded.next


@cache
def _imports_of(base: int, dynamic: int, names: frozenset[str]) -> list[tuple[str, int]]:
    entries = (_TAG.unpack(ctypes.string_at(at, _TAG.size)) for at in itertools.count(dynamic, _TAG.size))
    tags = dict(itertools.takewhile(lambda entry: entry[0], entries))
    unnamed = tags.get(_RELATIVE_COUNT, 0) * _RELOCATION.size
    found = []
    for table, size, skipped in ((_PLT, _PLT_BYTES, 0), (_RELA, _RELA_BYTES, unnamed)):
        if not tags.get(size):
            continue
        for offset, info, _ in _RELOCATION.iter_unpack(ctypes.string_at(tags[table] + skipped, tags[size] - skipped)):
            name_at = ctypes.c_uint32.from_address(tags[_SYMBOLS] + (info >> 32) * _SYMBOL_BYTES).value
            if (name := ctypes.string_at(tags[_STRINGS] + name_at).decode()) in names:
                found.append((name, base + offset))
    return found
