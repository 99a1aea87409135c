"""Sends statements to MySQL and MariaDB, and parses the results from the response bytes.

The driver opens connections and authenticates. Its own reader takes more CPU than all else that a small request does:
it describes each column of each result again. Here a result whose columns are described by the same bytes as the last
time is read the same way.
"""

import struct
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn

import pymysql
from pymysql.connections import TEXT_TYPES
from pymysql.constants import COMMAND, CR, FIELD_TYPE, SERVER_STATUS
from pymysql.converters import decoders
from pymysql.err import raise_mysql_exception
from pymysql.protocol import FieldDescriptorPacket

from app.core.limits import KIB, SQL_STATEMENTS_MAX

Convert = Callable[[bytes], Any]
Reading = tuple[Convert | None, ...]
"""How the values of a row are read, by column; None leaves the bytes as they are."""
Outcome = tuple[Sequence[tuple[Any, ...]], int]
"""The rows of a statement, and how many it found or changed."""

_RECEIVE_BYTES: Final = 32 * KIB
_SENT_AT_ONCE_BYTES_MAX: Final = 64 * KIB
_PACKET_BYTES_MAX: Final = 2**24 - 1  # a packet of this size is continued in the next one
_BINARY: Final = 63  # the character set of bytes
_OK, _NULL, _END, _ERROR = 0x00, 0xFB, 0xFE, 0xFF
_SKIPPED: Final = "later statements were not executed"
_END_BYTES_MAX: Final = 8
_WIDTHS: Final = {0xFC: 2, 0xFD: 3, 0xFE: 8}  # bytes of a length, by the byte before it

_described: dict[tuple[str, int], tuple[bytes, Reading]] = {}  # by statement and place in the response


def run_statements(connection: Any, text: str, statements: Sequence[str]) -> list[Outcome]:
    """Send `text`, which has the `statements` with their values, and return their outcomes.

    Raises pymysql.MySQLError: the first statement's that failed; later ones were not executed. See `skipped_last`.
    """
    _send(connection, text.encode())
    response = Answer(connection)
    outcomes: list[Outcome] = []
    try:
        for statement in statements:
            outcomes.append(response.outcome(statement))
    except pymysql.MySQLError as error:
        if len(outcomes) < len(statements) - 1:
            error.add_note(_SKIPPED)
        raise
    except (ValueError, LookupError) as error:
        raise pymysql.OperationalError(CR.CR_MALFORMED_PACKET, f"the response cannot be parsed: {error!r}") from error
    response.end()
    return outcomes


def skipped_last(error: Exception) -> bool:
    """Whether an error of `run_statements` was the response to an earlier statement than the last."""
    return _SKIPPED in getattr(error, "__notes__", ())


def _send(connection: Any, text: bytes) -> None:
    """Send a query. The driver cuts a long one into packets."""
    if len(text) > _SENT_AT_ONCE_BYTES_MAX:
        connection._execute_command(COMMAND.COM_QUERY, text)
        return
    packet = struct.pack("<iB", len(text) + 1, COMMAND.COM_QUERY) + text
    try:
        sent = connection._sock.send(packet)
        if sent < len(packet):
            connection._sock.sendall(packet[sent:])
    except OSError as error:
        _raise_lost(error)


class Answer:
    """The response to one query: packets, each numbered."""

    __slots__ = ("_at", "_data", "_last", "_number", "_sock")

    def __init__(self, connection: Any) -> None:
        self._sock = connection._sock
        self._data = b""
        self._at = 0  # what is before it was read
        self._number = 1
        self._last = b""  # the packet that ended the last outcome

    def outcome(self, statement: str) -> Outcome:
        """The outcome of the next statement."""
        packet = self._last = self._packet()
        if packet[0] == _OK:
            return (), _number_at(packet, 1)[0]
        reading = self._reading(statement, _number_at(packet, 0)[0])
        rows: list[tuple[Any, ...]] = []
        while True:
            packet = self._packet()
            if packet[0] == _END and len(packet) <= _END_BYTES_MAX:
                self._last = packet
                return rows, len(rows)
            rows.append(_row(packet, reading))

    def end(self) -> None:
        """Raise if there is more than was read: the next response would be taken for another's."""
        packet, status_at = self._last, 3
        if packet[0] == _OK:
            status_at = _number_at(packet, _number_at(packet, 1)[1])[1]
        if packet[status_at] & SERVER_STATUS.SERVER_MORE_RESULTS_EXISTS or self._at != len(self._data):
            raise pymysql.OperationalError(CR.CR_MALFORMED_PACKET, "the server sent more results than statements")

    def _reading(self, statement: str, columns: int) -> Reading:
        """Skip the descriptions of the columns; how to read them."""
        place = statement, self._number
        described, reading = _described.get(place, (b"", ()))
        if described and self._data.startswith(described, self._at):
            self._at += len(described)
            self._number += columns
        else:
            packets = [(self._number, self._packet()) for _ in range(columns)]
            reading = tuple(_convert(packet) for _, packet in packets)
            if len(_described) >= SQL_STATEMENTS_MAX:
                _described.clear()
            _described[place] = b"".join(_framed(*numbered) for numbered in packets), reading
        self._packet()  # marks their end
        return reading

    def _packet(self) -> bytes:
        """The next packet."""
        at = self._at + 4
        if len(self._data) < at:
            self._receive(4)
            at = self._at + 4
        data = self._data
        length, number = data[at - 4] | data[at - 3] << 8 | data[at - 2] << 16, data[at - 1]
        if number != self._number & 0xFF:  # 0: the server ends the connection, and this says why
            _raise_lost(f"packet {number} instead of {self._number & 0xFF}")
        self._number += 1
        if len(data) < at + length:
            self._receive(4 + length)
            at, data = self._at + 4, self._data
        self._at = end = at + length
        packet = data[at:end]
        if length == _PACKET_BYTES_MAX:
            return packet + self._packet()
        if packet[0] == _ERROR:
            raise_mysql_exception(packet)
        return packet

    def _receive(self, count: int) -> None:
        """Receive until `count` bytes are there that were not read."""
        pieces = [self._data[self._at :]]
        missing = count - len(pieces[0])
        while missing > 0:
            try:
                piece = self._sock.recv(_RECEIVE_BYTES)
            except OSError as error:
                _raise_lost(error)
            if not piece:
                _raise_lost("closed by the server")
            pieces.append(piece)
            missing -= len(piece)
        self._data, self._at = b"".join(pieces), 0


def _raise_lost(cause: object) -> NoReturn:
    raise pymysql.OperationalError(CR.CR_SERVER_LOST, f"Lost connection to MySQL server during query ({cause})")


def _framed(number: int, packet: bytes) -> bytes:
    """The packet as it was sent."""
    return len(packet).to_bytes(3, "little") + bytes([number & 0xFF]) + packet


def _convert(packet: bytes) -> Convert | None:
    """How to read a column, from its description."""
    column: Any = FieldDescriptorPacket(packet, "utf-8")
    if column.type_code in TEXT_TYPES or column.type_code == FIELD_TYPE.JSON:
        return None if column.charsetnr == _BINARY else bytes.decode
    decode = decoders.get(column.type_code, str)
    return int if decode is int else lambda value: decode(value.decode())


def _number_at(data: bytes, at: int) -> tuple[int, int]:
    """A number of variable width, and where it ends."""
    first = data[at]
    if first < _NULL:
        return first, at + 1
    end = at + 1 + _WIDTHS[first]
    return int.from_bytes(data[at + 1 : end], "little"), end


def _row(packet: bytes, reading: Reading) -> tuple[Any, ...]:
    """The values of a row, each with its length before it."""
    row: list[Any] = []
    at = 0
    for convert in reading:
        length = packet[at]
        at += 1
        if length == _NULL:
            row.append(None)
            continue
        if length > _NULL:
            length, at = _number_at(packet, at - 1)
        end = at + length
        value = packet[at:end]
        row.append(value if convert is None else convert(value))
        at = end
    return tuple(row)
