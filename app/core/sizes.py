"""Sizes as people type them, in settings, on the command line and in the console."""

import re
from typing import Final

_PREFIXES: Final = ("", "k", "m", "g", "t", "p")
_SIZE: Final = re.compile(r"(\d{1,19})(?:[.,](\d{1,19}))?\s*(?:([kmgtp])i?)?(?:b|bytes?)?", re.IGNORECASE)
_GROUPED: Final = re.compile(r"(?!0)\d{1,3}([.,]\d{3})+(?!\d)")


def parse_size(text: str) -> int:
    """The bytes of "4096", "64KiB", "10 GB" or "1.5T", rounded down. Every unit is a power of 1,024.

    Raises ValueError with a message that follows the name of the field and does not quote the text. "1,000 MB" and
    "1.000 MB" are rejected: either is one thousand in some countries and one in others.
    """
    text = " ".join(text.split())
    if _GROUPED.match(text):
        raise ValueError(
            "is ambiguous: a comma or point before three digits can separate thousands or decimals; "
            "write it without the separator, as in 1500 MiB, or with other decimals, as in 1.5 GiB"
        )
    found = _SIZE.fullmatch(text)
    if found is None:
        raise ValueError("must be a size, such as 4096, 64KiB, 8MiB or 1.5GiB")
    whole, decimals, prefix = found.groups("")
    if not prefix and int(decimals or 0):
        raise ValueError("must be a whole number of bytes, or have a unit, as in 1.5GiB")
    scaled = int(whole + decimals) << 10 * _PREFIXES.index(prefix.lower())
    count: int = scaled // 10 ** len(decimals)
    if scaled and not count:
        raise ValueError("is less than one byte")  # 0 often means "no limit"
    return count


def exact_size(count: int) -> str:
    """The shortest text that `parse_size` reads as exactly `count` bytes."""
    power = 0
    while count and count % 1024 == 0 and power < len(_PREFIXES) - 1:
        count, power = count // 1024, power + 1
    return f"{count} {_PREFIXES[power].upper()}iB" if power else str(count)


def rounded_size(count: int) -> str:
    """A size for people: 12.5 GiB."""
    value, unit = float(count), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB", "PiB"):
        if value < 1_024:
            break
        value, unit = value / 1_024, larger
    return f"{value:.0f} {unit}" if unit == "B" else f"{value:.1f} {unit}"
