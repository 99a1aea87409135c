"""The one reader of certificates and private keys that an operator provides, as PEM (RFC 7468) or DER.

Libraries accept different forms, and OpenSSL skips a block that it does not recognize, such as an indented one. So the
blocks are extracted here, and libraries receive only their rewritten text. Text between the blocks is a comment, as is
a line that begins with `#`, a block that begins with `;` or `//`, and one without certificates or a private key.

Every function raises ValueError with a message that follows the name of the input, and never quotes the input.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

CERTIFICATE: Final = "CERTIFICATE"
TRUSTED_CERTIFICATE: Final = "TRUSTED CERTIFICATE"  # OpenSSL's: a certificate, followed by its permitted uses
ENCRYPTED_KEY: Final = "ENCRYPTED PRIVATE KEY"
_KEY: Final = "PRIVATE KEY"  # the end of the label of every key
_BUNDLE: Final = "PKCS7"
_CERTIFICATE_LABELS: Final = (CERTIFICATE, TRUSTED_CERTIFICATE, "X509 CERTIFICATE", _BUNDLE)
_DISABLED: Final = "#"  # the label of a block that is commented out

_MARKER: Final = re.compile(r"[-\u2010-\u2015]{2,5} ?(BEGIN|END) ([A-Z0-9][A-Z0-9. ]{0,40}?) ?[-\u2010-\u2015]{2,5}")
_CUT_MARKER: Final = re.compile(r"-----B(E(G(I(N[A-Z0-9]{0,40}-?)?)?)?)?")  # without spaces
_LINE_END: Final = re.compile(r"(?<!\r)\r*\n|\r")  # a run of CR is searched for its LF only once
_SPACE: Final = re.compile(r"[\s\ufeff\ufffd\u200b\x1a]+|\\[nr]")  # also the line ends of a JSON string
_BODY: Final = re.compile(r"MI[G-I][A-Za-z0-9+/]{57}")  # the beginning of a certificate or key in Base64
_OTHER_COMMENT: Final = re.compile(r";+|//+")  # only before BEGIN, because a line of Base64 may begin with slashes
_LINE_CHARS: Final = 64

_INTEGER, _BITS, _OCTETS, _IDENTIFIER, _SEQUENCE, _FIRST_OPTION = 0x02, 0x03, 0x04, 0x06, 0x30, 0xA0
_DER_LABELS: Final = {
    bytes([_SEQUENCE, _SEQUENCE, _BITS]): CERTIFICATE,
    bytes([_IDENTIFIER, _FIRST_OPTION]): _BUNDLE,
    bytes([_INTEGER, _SEQUENCE, _OCTETS]): _KEY,
    bytes([_INTEGER, _INTEGER]): f"RSA {_KEY}",
    bytes([_INTEGER, _OCTETS]): f"EC {_KEY}",
    bytes([_SEQUENCE, _OCTETS]): ENCRYPTED_KEY,
}
"""By the tags with which the outer sequence begins."""
_PKCS12: Final = re.compile(rb"\x30(\x80|\x82..)\x02\x01\x03\x30", re.DOTALL)
_DER_CERTIFICATE: Final = re.compile(rb"\x30\x82..\x30(\x81.|\x82..)\xa0\x03\x02\x01", re.DOTALL)  # its beginning
_SERVER_USES: Final = frozenset(map(bytes.fromhex, ("06082b06010505070301", "0604551d2500")))  # serverAuth, any use


@dataclass(frozen=True, slots=True)
class PemBlock:
    """A certificate or a private key. `line`: where it begins in the input."""

    label: str
    der: bytes = field(repr=False)
    line: int

    @property
    def is_key(self) -> bool:
        return self.label.endswith(_KEY)

    def without_uses(self) -> "PemBlock":
        """A TRUSTED CERTIFICATE as an ordinary one."""
        if self.label != TRUSTED_CERTIFICATE:
            return self
        return replace(self, label=CERTIFICATE, der=_elements(self.der)[0].whole)

    def is_distrusted(self) -> bool:
        """Whether it is a TRUSTED CERTIFICATE whose uses exclude the verification of servers."""
        if self.label != TRUSTED_CERTIFICATE:
            return False
        lists = [one for uses in _elements(self.der)[1:2] for one in _elements(uses.content)]
        named = {one.tag: any(use in one.content for use in _SERVER_USES) for one in lists}
        return named.get(_FIRST_OPTION, False) or not named.get(_SEQUENCE, True)  # the rejected and the trusted uses


def read_blocks(content: bytes | str) -> list[PemBlock]:
    """The certificates and private keys, in their order; empty if there are none."""
    if isinstance(content, str):
        return list(_pem_blocks(content))
    if _PKCS12.match(content):
        raise ValueError("is a PKCS #12 file; to convert it, run: openssl pkcs12 -nodes -in FILE -out NEW")
    if blocks := _der_blocks(content):
        return blocks
    if _DER_CERTIFICATE.search(content):
        raise ValueError("mixes DER with other data; to convert a certificate, run: openssl x509 -inform der -in FILE")
    # Only ASCII matters. Without zero bytes, it is the same in UTF-16 and any code page, also in a mixture of them.
    return list(_pem_blocks(content.replace(b"\0", b"").decode(errors="replace")))


def write_blocks(blocks: Iterable[PemBlock]) -> str:
    """PEM in the strict form, which every library accepts."""
    lines = []
    for block in blocks:
        body = b64encode(block.der).decode()
        wrapped = (body[at : at + _LINE_CHARS] for at in range(0, len(body), _LINE_CHARS))
        lines += [f"-----BEGIN {block.label}-----", *wrapped, f"-----END {block.label}-----"]
    return "".join(f"{line}\n" for line in lines)


class _Piece(NamedTuple):
    """A marker and its label, or the text between markers, for which `marker` is empty."""

    line: int
    marker: str
    text: str


def _pieces(text: str) -> Iterator[_Piece]:
    for number, line in enumerate(_LINE_END.split(text), 1):
        before, *rest = _MARKER.split(line)
        start = _SPACE.sub("", before)
        if start.startswith("#"):
            if rest and not start.strip("#-"):
                yield _Piece(number, rest[0], _DISABLED)
            continue
        if rest[:1] == ["BEGIN"] and _OTHER_COMMENT.fullmatch(start):
            yield _Piece(number, "BEGIN", _DISABLED)
            continue
        if rest[:1] == ["BEGIN"] and _is_wanted(rest[1]) and start.strip("\"'"):  # it may be meant to disable the block
            raise ValueError(f"has text before BEGIN in line {number}; delete it, or put # there to disable the block")
        if not rest and _CUT_MARKER.fullmatch(start):
            raise ValueError(f"has an incomplete BEGIN line in line {number}; copy the whole block again")
        yield _Piece(number, "", start)
        for marker, label, after in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
            yield _Piece(number, marker, label)
            yield _Piece(number, "", _SPACE.sub("", after))


def _is_wanted(label: str) -> bool:
    return label in _CERTIFICATE_LABELS or label.endswith(_KEY)


def _pem_blocks(text: str) -> Iterator[PemBlock]:
    begin: _Piece | None = None
    body: list[_Piece] = []
    for piece in _pieces(text):
        if not piece.marker:
            if begin is None and _BODY.match(piece.text):
                raise ValueError(f"lacks a valid BEGIN line before line {piece.line}; copy the whole block again")
            body.append(piece)
        elif begin is not None and _is_wanted(begin.text):
            if (piece.marker, piece.text) != ("END", begin.text):
                break
            yield from _decode(begin, body)
            begin = None
        elif piece.marker == "BEGIN":
            begin, body = piece, []
        elif _is_wanted(piece.text) and (begin is None or begin.text != _DISABLED):
            raise ValueError(f"lacks a valid BEGIN line before line {piece.line}; copy the whole block again")
        else:
            begin = None
    if begin is not None and _is_wanted(begin.text):
        raise ValueError(f"lacks the END line of the block at line {begin.line}; copy the whole block again")


def _decode(begin: _Piece, body: list[_Piece]) -> list[PemBlock]:
    if any(piece.text.startswith("Proc-Type:4,ENCRYPTED") for piece in body):
        return [PemBlock(ENCRYPTED_KEY, b"", begin.line)]
    for piece in body:
        if re.search(r"[^A-Za-z0-9+/=]", piece.text):
            raise ValueError(f"has a character that is not Base64 in line {piece.line}; copy the whole block again")
    try:
        return _unpack(
            PemBlock(begin.text, b64decode("".join(piece.text for piece in body), validate=True), begin.line)
        )
    except (ValueError, IndexError):
        raise ValueError(f"has a damaged or truncated block at line {begin.line}; copy it again") from None


def _unpack(block: PemBlock) -> list[PemBlock]:
    """Only the structure that this module relies on is checked here. Raises ValueError, IndexError."""
    if block.label == _BUNDLE:  # RFC 2315 section 9.1
        (signed,) = _elements(_elements(_elements(block.der)[0].content)[1].content)
        lists = (one.content for one in _elements(signed.content) if one.tag == _FIRST_OPTION)
        return [PemBlock(CERTIFICATE, one.whole, block.line) for content in lists for one in _elements(content)]
    if block.label == TRUSTED_CERTIFICATE:
        block.without_uses()
        block.is_distrusted()
        return [block]
    return [block if block.is_key else replace(block, label=CERTIFICATE)]


def _der_blocks(content: bytes) -> list[PemBlock]:
    """Empty unless all of it consists of certificates and keys in DER."""
    blocks = []
    with suppress(ValueError, IndexError, StopIteration):  # it is text
        for element in _elements(content):
            tags = bytes(one.tag for one in _elements(element.content)) if element.tag == _SEQUENCE else b""
            label = next(label for start, label in _DER_LABELS.items() if tags.startswith(start))
            blocks += _unpack(PemBlock(label, element.whole, 1))
        return blocks
    return []


class _Element(NamedTuple):
    tag: int
    content: bytes
    whole: bytes


def _elements(der: bytes) -> list[_Element]:
    """The consecutive elements of DER (X.690 section 8.1). Raises ValueError, IndexError."""
    found, start = [], 0
    while start < len(der):
        length, begin = der[start + 1], start + 2
        if length & 0x80:
            begin += length & 0x7F
            length = int.from_bytes(der[start + 2 : begin])
        if begin + length > len(der):
            raise ValueError("is truncated")
        found.append(_Element(der[start], der[begin : begin + length], der[start : begin + length]))
        start = begin + length
    return found
