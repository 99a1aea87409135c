"""Makes text from users and remotes safe to show to an operator.

Operators run the commands that ZapFS recommends, often as root. A key, a name or a remote's error must therefore never
begin a line, control a terminal, or look like such a command, which messages enclose in backticks. Use `quoted`,
`inert` or `shell_word` where the text enters a message. The command line and the console apply `printable` to whatever
they show, since a message can also come from an earlier release.
"""

import shlex
from collections.abc import Iterable
from typing import Final, Self

_JOINERS: Final = "\u200c\u200d"


class Verbatim(str):
    """Text that is safe to print as it is, including its line breaks. Any text that is derived from it is not."""

    __slots__ = ()

    @classmethod
    def of_lines(cls, lines: Iterable[str]) -> Self:
        """These lines, each of which remains one line."""
        return cls("\n".join(map(printable, lines)))

    def __str__(self) -> Self:
        """Keeps the type in `str(error)`."""
        return self


def printable(text: str) -> str:
    """With backslash escapes for line breaks, control characters, bidirectional overrides and invisible characters."""
    if isinstance(text, Verbatim) or text.isprintable():
        return text
    return "".join(one if _is_shown(text, at) else one.encode("unicode_escape").decode() for at, one in enumerate(text))


def _is_shown(text: str, at: int) -> bool:
    """Persian words and emoji contain joiners. Beside an ASCII character, one only hides a difference."""
    if text[at] in _JOINERS:
        return 0 < at < len(text) - 1 and not (text[at - 1].isascii() or text[at + 1].isascii())
    return text[at].isprintable()


def quoted(text: str) -> str:
    """A key, a name or a note in double quotes, with escapes from which it can be read exactly."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("`", "\\x60")
    return f'"{printable(escaped)}"'


def inert(text: str) -> str:
    """Prose that may contain foreign text, such as an error, as one line without commands."""
    return printable(text.replace("`", "'"))


def shell_word(text: str) -> str:
    """One argument of a recommended command. It has no backtick, which would end that command in a message."""
    if text.isprintable() and "`" not in text:
        return shlex.quote(text)
    return "$'" + "".join(map(_in_dollar_quotes, text)) + "'"


def _in_dollar_quotes(character: str) -> str:
    if character.isprintable() and character not in "`'\\":
        return character
    errors = "surrogateescape" if "\udc80" <= character <= "\udcff" else "surrogatepass"  # a byte of a file name
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", errors))
