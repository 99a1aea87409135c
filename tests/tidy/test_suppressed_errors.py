"""Code that discards a broad I/O or store error says why the error is harmless."""

import ast
import io
import re
import tokenize
from collections.abc import Iterable, Iterator

import pytest

from tests.tidy.source import files, name_of, nodes

BROAD = {
    *("BaseException", "Exception", "OSError"),
    *("StoreError", "Unavailable", "Corrupt", "Full"),
    *("Error", "DatabaseError", "OperationalError", "MySQLError"),  # of sqlite3, lmdb and pymysql
}
_DIRECTIVE = re.compile(r"#\s*(noqa|type:|pragma)[^#]*?(?= - | -- |#|$)")
_WORDS_MIN = 2


def _is_broad(errors: Iterable[ast.expr | None]) -> bool:
    """A constant or an unpacked tuple may contain any error."""
    for error in errors:
        if error is None or isinstance(error, ast.Starred):
            return True
        name = getattr(error, "id", "") or getattr(error, "attr", "")
        if name in BROAD or name.isupper() or (isinstance(error, ast.Tuple) and _is_broad(error.elts)):
            return True
    return False


def _discarding_lines(found: Iterable[ast.AST]) -> Iterator[range]:
    """The lines of each call of `suppress`, and of each `except` clause that does nothing."""
    for node in found:
        if isinstance(node, ast.Call):
            is_suppress = "suppress" in (getattr(node.func, "id", ""), getattr(node.func, "attr", ""))
            discards = is_suppress and _is_broad(node.args)
        elif isinstance(node, ast.ExceptHandler):
            discards = all(isinstance(line, ast.Pass | ast.Continue) for line in node.body) and _is_broad([node.type])
        else:
            continue
        if discards:
            yield range(node.lineno, node.end_lineno + 1)


def unexplained(source: str, found: Iterable[ast.AST]) -> list[int]:
    """The first lines of the places that have no reason on one of their lines, or on the line above."""
    places = list(_discarding_lines(found))
    explained = set()
    for token in tokenize.generate_tokens(io.StringIO(source).readline) if places else ():
        if token.type == tokenize.COMMENT and len(re.findall(r"\w+", _DIRECTIVE.sub("", token.string))) >= _WORDS_MIN:
            has_own_line = token.line.lstrip().startswith("#")
            explained.add(token.start[0] + 1 if has_own_line else token.start[0])
    return sorted(lines[0] for lines in places if explained.isdisjoint(lines))


def test_every_discarded_error_has_a_reason():
    found = [f"{name_of(path)}:{line}" for path in files() for line in unexplained(path.read_text(), nodes(path))]
    assert found == [], "say why the error is harmless, name a narrower one, or use warn_on_error"


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("with suppress(OSError):\n  run()", [1]),
        ("with contextlib.suppress(KeyError, sqlite3.Error):\n  run()", [1]),
        ("with suppress(*ERRORS):\n  run()", [1]),
        ("with suppress(OSError):  # noqa: S110, BLE001\n  run()", [1]),
        ("run()  # about another line\nwith suppress(OSError):\n  run()", [2]),
        ("try:\n  run()\nexcept (KeyError, StoreError):\n  pass", [3]),
        ("with suppress(FileNotFoundError):\n  run()", []),
        ("with suppress(OSError):  # it has ended\n  run()", []),
        ("# It has ended.\nwith suppress(OSError):\n  run()", []),
        ("try:\n  run()\nexcept Exception:  # noqa: S110 -- it has ended\n  pass", []),
        ("try:\n  run()\nexcept OSError:\n  pass  # it has ended", []),
        ("try:\n  run()\nexcept OSError:\n  report()", []),
    ],
)
def test_rule_finds_exactly_the_places_without_a_reason(source, lines):
    assert unexplained(source, ast.walk(ast.parse(source))) == lines
