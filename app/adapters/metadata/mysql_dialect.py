"""Translates SQLite's statements for MySQL and MariaDB, with values as literals."""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from pymysql.converters import escape_string

from app.adapters.metadata.database import Values
from app.core.limits import (
    SQL_STATEMENTS_MAX,
)
from app.core.partitions import shard_column

_MARK: Final = "\0"  # encloses the name of a value; no statement contains it
_VALUE: Final = re.compile(f"{_MARK}(\\w+){_MARK}")
_ROWS: Final = re.compile(rf"\(([\w., ]+)\) > \(({_MARK}\w+{_MARK}(?:, {_MARK}\w+{_MARK})*)\)")
_SHARD: Final = "0 /*shard*/"
_INSERT: Final = re.compile(
    r"(?P<head>(?:INSERT|REPLACE) INTO \w+ )\((?P<columns>[\w, ]+)\) (?P<source>VALUES \(|SELECT )(?P<rest>.*)"
)
_NAMED: Final = re.compile(r":([a-z_]+)")
_KEY: Final = re.compile(r"\bkey\b")
_PRIMARY_INDEX: Final = re.compile(r"INDEXED BY (?:sqlite_autoindex_\w+_1|\w+_copy)\b")  # copies exist only in SQLite
_INDEX: Final = re.compile(r"INDEXED BY (\w+)")
_DO_NOTHING: Final = re.compile(r"(INSERT INTO \w+ \((\w+)\b.*) ON CONFLICT DO NOTHING")
_INCREMENT: Final = re.compile(r"ON CONFLICT \([\w, ]+\) DO UPDATE SET ((?:\w+ = \w+ \+ excluded\.\w+(?:, )?)+)$")
_EXCLUDED: Final = re.compile(r"excluded\.(\w+)")
_UPDATE: Final = re.compile(r"ON CONFLICT \(\w+\) DO UPDATE SET (.*) WHERE (.*)")


class StatementTemplate(NamedTuple):
    """A translated statement, split where its values belong: one piece more than values."""

    pieces: tuple[str, ...]
    values: tuple[str, ...]


class Repeated(NamedTuple):
    """A value that stands for the `fragment` of a statement, once for each of `values`."""

    fragment: str
    separator: str
    values: Sequence[Values]


def render_statement(statement: str, values: Values, partition: int = 0) -> str:
    """The statement for MySQL, with its values as literals. The rows that it inserts are in `partition`."""
    pieces, names = _in_partition(statement, partition) if partition else translate_statement(statement)
    text = [pieces[0]]
    if isinstance(values, Mapping):
        for name, piece in zip(names, pieces[1:], strict=True):
            text += (literal(values[name]), piece)
    else:
        for name, piece in zip(names, pieces[1:], strict=True):
            text += (literal(values[int(name)], partition), piece)
    return "".join(text)


@lru_cache(maxsize=32 * SQL_STATEMENTS_MAX)
def _in_partition(statement: str, partition: int) -> StatementTemplate:
    pieces, names = translate_statement(with_shard_column(statement))
    return StatementTemplate(tuple(piece.replace(_SHARD, str(shard_column(partition))) for piece in pieces), names)


def with_shard_column(statement: str) -> str:
    """An insert that also writes the column `shard`, which is 0 in partition 0. Other statements stay as they are.

    It is added here, because no statement can then omit it, and most of SQLite's tables do not have it.
    """
    found = _INSERT.fullmatch(statement)
    if found is None or _SHARD in statement:
        return statement
    columns = found["columns"].split(", ")
    values, end, rest = found["rest"].partition(")" if found["source"] == "VALUES (" else " FROM ")
    listed = values.split(", ")
    if "shard" in columns:
        listed[columns.index("shard")] = _SHARD
    else:
        columns.append("shard")
        listed.append(_SHARD)
    return f"{found['head']}({', '.join(columns)}) {found['source']}{', '.join(listed)}{end}{rest}"


@lru_cache(maxsize=SQL_STATEMENTS_MAX)
def translate_statement(statement: str) -> StatementTemplate:
    """Translate a statement from SQLite's dialect to MySQL's. Cached: the source has a fixed number of statements.

    MySQL assigns the columns of an upsert one after another. So where an upsert has a condition, the column in the
    condition must be assigned last.
    """
    parts = statement.split("?")
    text = parts[0] + "".join(f"{_MARK}{at}{_MARK}{part}" for at, part in enumerate(parts[1:]))
    text = _NAMED.sub(rf"{_MARK}\1{_MARK}", text)
    text = _PRIMARY_INDEX.sub("FORCE INDEX (PRIMARY)", text)
    text = _INDEX.sub(r"FORCE INDEX (\1)", text)
    text = _DO_NOTHING.sub(r"\1 ON DUPLICATE KEY UPDATE \2 = \2", text)
    text = _INCREMENT.sub(lambda match: "ON DUPLICATE KEY UPDATE " + _EXCLUDED.sub(r"VALUES(\1)", match[1]), text)
    text = _UPDATE.sub(_update, text)
    text = _ROWS.sub(_range, text)
    pieces = _VALUE.split(text)
    return StatementTemplate(tuple(_KEY.sub("`key`", piece) for piece in pieces[::2]), tuple(pieces[1::2]))


def literal(value: Any, partition: int = 0) -> str:
    """A value as an SQL literal. Bytes are hexadecimal, so that neither quoting nor a character set matters."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        return f"'{escape_string(value)}'"
    if isinstance(value, int):
        return str(int(value))
    if value is None:
        return "NULL"
    if isinstance(value, Repeated):
        return value.separator.join([render_statement(value.fragment, each, partition) for each in value.values])
    raise TypeError(f"no column has values of type {type(value).__name__}")


def _update(match: re.Match[str]) -> str:
    assignments, condition = match[1].split(", "), match[2]
    columns = [assignment.partition(" = excluded.")[0] for assignment in assignments]
    changed = ", ".join(f"{column} = IF({condition}, VALUES({column}), {column})" for column in columns)
    return f"ON DUPLICATE KEY UPDATE {changed}"


def _range(match: re.Match[str]) -> str:
    """(a, b) > (x, y) as (a > x OR (a = x AND b > y)), for which MySQL uses an index."""
    columns, values = match[1].split(", "), match[2].split(", ")
    text = f"{columns[-1]} > {values[-1]}"
    for column, value in list(zip(columns, values, strict=True))[-2::-1]:
        text = f"({column} > {value} OR ({column} = {value} AND {text}))"
    return text
