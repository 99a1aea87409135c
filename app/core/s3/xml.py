"""S3's XML documents: a writer, the error documents, bounded parsing, and grammars for configuration documents.

Documents from clients are parsed without DTDs and within bounds of depth and elements. Characters that XML 1.0 cannot
hold are written as character references, as AWS writes them. Clients that list such keys use `encoding-type=url`.

https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectsV2.html (EncodingType)
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Union
from urllib.parse import quote_from_bytes
from xml.etree.ElementTree import Element, ParseError, TreeBuilder

from defusedxml.common import DefusedXmlException
from defusedxml.ElementTree import DefusedXMLParser

from app.core import limits
from app.core.checksums import CLIENT_ALGORITHMS
from app.core.errors import Corrupt, S3Error
from app.core.s3.multipart import RequestedPart

NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
CONTROL_NAMESPACE: Final = "http://awss3control.amazonaws.com/doc/2018-08-20/"
_XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
DECLARATION: Final = '<?xml version="1.0" encoding="UTF-8"?>\n'

_SPECIAL: Final = re.compile('[&<>"\x00-\x08\x0b-\x1f\ufffe\uffff]')
_PLAIN: Final = re.compile(rb"[A-Za-z0-9._~/-]*")  # needs no escaping in any encoding
_PLAIN_LINES: Final = re.compile(rb"[A-Za-z0-9._~/\n-]*")
_INVALID_KEY_BYTES: Final = re.compile(b"[\x00-\x08\x0b-\x1f]|\xef\xbf[\xbe\xbf]")
_INVALID_CHARACTERS: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
_NAMED: Final = {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;"}


def escape(text: str) -> str:
    """Text as element content."""
    return _SPECIAL.sub(_reference, text) if _SPECIAL.search(text) else text


def _reference(match: re.Match[str]) -> str:
    character = match[0]
    return _NAMED.get(character) or f"&#x{ord(character):X};"


def replace_invalid_characters(text: str) -> str:
    """Text with U+FFFD in place of characters that XML 1.0 (2.2) does not allow.

    A reference to such a character makes every parser refuse the document. Not for values that clients must get back
    unchanged.
    """
    return _INVALID_CHARACTERS.sub("\N{REPLACEMENT CHARACTER}", text)


def key_text(key: bytes, url: bool) -> str:
    """A key as element content: escaped, or percent-encoded for `encoding-type=url`."""
    if _PLAIN.fullmatch(key):
        return key.decode("ascii")
    return quote_from_bytes(key, "/") if url else escape(key.decode("utf-8", "replace"))


def key_texts(keys: Sequence[bytes], url: bool) -> list[str]:
    """Return `key_text` of each key, with a fast path for pages that need no escaping."""
    lines = b"\n".join(keys)
    if _PLAIN_LINES.fullmatch(lines) and lines.count(b"\n") == len(keys) - 1:
        return lines.decode("ascii").split("\n")
    return [key_text(key, url) for key in keys]


def is_valid_in_xml(key: bytes) -> bool:
    """Whether XML 1.0 can hold the key."""
    return not _INVALID_KEY_BYTES.search(key)


class Writer:
    """Builds one document. Texts are escaped; tags are not, so they must be constants."""

    __slots__ = ("_parts", "_root")

    def __init__(self, root: str, namespace: str = NAMESPACE) -> None:
        self._root = root
        self._parts = [DECLARATION, f'<{root} xmlns="{namespace}">' if namespace else f"<{root}>"]

    def text(self, tag: str, value: str | int) -> None:
        """Write an element with a text."""
        self._parts.append(f"<{tag}>{escape(str(value))}</{tag}>")

    def flag(self, tag: str, value: bool) -> None:
        """Write an element with true or false."""
        self._parts.append(f"<{tag}>{'true' if value else 'false'}</{tag}>")

    def key(self, tag: str, value: bytes, url: bool) -> None:
        """Write an element with a key, see `key_text`."""
        self._parts.append(f"<{tag}>{key_text(value, url)}</{tag}>")

    def open(self, tag: str) -> None:
        """Start an element."""
        self._parts.append(f"<{tag}>")

    def open_typed(self, tag: str, kind: str) -> None:
        """Start an element with the attribute `xsi:type`."""
        self._parts.append(f'<{tag} xmlns:xsi="{_XSI}" xsi:type="{escape(kind)}">')

    def close(self, tag: str) -> None:
        """End the element that was started last."""
        self._parts.append(f"</{tag}>")

    def raw(self, markup: str) -> None:
        """Write markup made of constant tags and `escape`, for the rows of long pages."""
        self._parts.append(markup)

    def document(self) -> bytes:
        """The whole document in UTF-8. Call it once, at the end."""
        self._parts.append(f"</{self._root}>")
        return "".join(self._parts).encode("utf-8", "replace")


def error_document(error: S3Error, resource: str, request_id: str, host_id: str) -> bytes:
    """S3's `<Error>`: Code, Message, the error's own fields, Resource, RequestId, HostId."""
    writer = Writer("Error", namespace="")
    _write_error(writer, error)
    writer.text("Resource", resource)
    writer.text("RequestId", request_id)
    writer.text("HostId", host_id)
    return writer.document()


def control_error_document(error: S3Error, request_id: str, host_id: str) -> bytes:
    """S3 Control's `<ErrorResponse>`."""
    writer = Writer("ErrorResponse", CONTROL_NAMESPACE)
    writer.open("Error")
    _write_error(writer, error)
    writer.close("Error")
    writer.text("RequestId", request_id)
    writer.text("HostId", host_id)
    return writer.document()


def _write_error(writer: Writer, error: S3Error) -> None:
    writer.text("Code", error.code)
    writer.text("Message", error.message)
    for tag, value in error.fields.items():
        writer.text(tag, replace_invalid_characters(value))


# Parsing: the bounded parser, and the Delete and CompleteMultipartUpload documents.

_S3_TAG_PREFIX: Final = "{" + NAMESPACE + "}"
_CONTROL_TAG_PREFIX: Final = "{" + CONTROL_NAMESPACE + "}"
_OTHER_ROOTS: Final = {
    "CompleteMultipartUpload": ("CompletedMultipartUpload", "MultipartUpload"),
    "LegalHold": ("ObjectLockLegalHold",),
    "LifecycleConfiguration": ("BucketLifecycleConfiguration",),
    "Retention": ("ObjectLockRetention",),
}
"""Some SDKs name a root element after its type or its parameter in the service model."""
_CHECKSUM_TAGS: Final = {f"Checksum{algorithm}": algorithm for algorithm in CLIENT_ALGORITHMS}


@dataclass(frozen=True, slots=True)
class DeleteEntry:
    """An object in a Delete document; None for absent elements."""

    key: bytes
    version: str | None = None
    etag: str | None = None
    modified: str | None = None
    size: str | None = None


@dataclass(frozen=True, slots=True)
class DeleteDocument:
    """1..1,000 objects. `quiet`: the response contains only errors."""

    entries: list[DeleteEntry]
    quiet: bool


class _BoundedBuilder(TreeBuilder):
    """Refuses a document that is too deep or has too many elements while it is parsed, before it costs memory and
    time."""

    def __init__(self, elements_max: int) -> None:
        super().__init__()
        self._depth = 0
        self._left = elements_max

    def start(self, tag: str, attrs: dict[str, str], /) -> Element:
        self._depth += 1
        self._left -= 1
        if self._depth > limits.XML_DEPTH_MAX or self._left < 0:
            raise S3Error("MalformedXML", reason="nested too deeply, or too many elements")
        return super().start(tag, attrs)

    def end(self, tag: str, /) -> Element:
        self._depth -= 1
        return super().end(tag)


def parse_any_xml(document: bytes, elements_max: int) -> Element:
    """The root element of a client's document, whatever its name. Raises MalformedXML."""
    parser = DefusedXMLParser(target=_BoundedBuilder(elements_max), forbid_dtd=True)
    try:
        parser.feed(document)
        element: Element = parser.close()
    except (ParseError, DefusedXmlException, ValueError, LookupError) as error:
        raise S3Error("MalformedXML", reason=f"{type(error).__name__}: {error}") from error
    return element


def parse_xml(document: bytes, root: str, elements_max: int = limits.XML_ELEMENTS_MAX) -> Element:
    """The root element of a client's document, which must be `root`. Raises MalformedXML."""
    element = parse_any_xml(document, elements_max)
    if local_name(element) != root and local_name(element) not in _OTHER_ROOTS.get(root, ()):
        raise S3Error("MalformedXML", reason=f"the root element is not {root}")
    return element


def local_name(element: Element) -> str:
    """The tag without the namespace of S3 or S3 Control. Tags of other namespaces keep theirs and match nothing."""
    tag = element.tag.removeprefix(_S3_TAG_PREFIX)
    return tag.removeprefix(_CONTROL_TAG_PREFIX) if tag.startswith("{") else tag


def child_texts(element: Element, allowed: frozenset[str]) -> dict[str, str]:
    """The texts of an element's children by tag. Raises MalformedXML for unknown, repeated and nested ones."""
    texts: dict[str, str] = {}
    for child in element:
        tag = local_name(child)
        if tag not in allowed or tag in texts or len(child):
            raise S3Error("MalformedXML", reason=f"unexpected element {tag[:64]}")
        texts[tag] = child.text or ""
    return texts


_DELETE_TAGS: Final = frozenset({"Key", "VersionId", "ETag", "LastModifiedTime", "Size"})


def parse_delete_document(document: bytes) -> DeleteDocument:
    """A `<Delete>` document of at most XML_DELETE_BYTES_MAX bytes. Raises MalformedXML."""
    entries: list[DeleteEntry] = []
    quiet = False
    for child in parse_xml(document, "Delete", limits.XML_DELETE_ELEMENTS_MAX):
        match local_name(child):
            case "Object":
                entries.append(_delete_entry(child))
            case "Quiet":
                quiet = parse_flag(child.text)
            case other:
                raise S3Error("MalformedXML", reason=f"unexpected element {other[:64]}")
    if not 1 <= len(entries) <= limits.DELETE_KEYS_MAX:
        raise S3Error("MalformedXML", reason=f"{len(entries)} objects")
    return DeleteDocument(entries, quiet)


def _delete_entry(element: Element) -> DeleteEntry:
    texts = child_texts(element, _DELETE_TAGS)
    key = texts.get("Key", "").encode()
    if not key:
        raise S3Error("MalformedXML", reason="an object without a key")
    return DeleteEntry(key, texts.get("VersionId"), texts.get("ETag"), texts.get("LastModifiedTime"), texts.get("Size"))


def parse_flag(text: str | None) -> bool:
    """A boolean; an empty text is false. Raises MalformedXML."""
    value = (text or "").strip().lower()
    if value not in ("true", "false", "1", "0", ""):
        raise S3Error("MalformedXML", reason="not a boolean")
    return value in ("true", "1")


_PART_TAGS: Final = frozenset({"PartNumber", "ETag", *_CHECKSUM_TAGS})


def parse_complete_document(document: bytes) -> list[RequestedPart]:
    """A `<CompleteMultipartUpload>` document of at most XML_COMPLETE_BYTES_MAX bytes. Raises MalformedXML.

    Of a part that is repeated directly after itself the last entry counts: clients that sent a part twice list both.
    """
    parts: list[RequestedPart] = []
    root = parse_xml(document, "CompleteMultipartUpload", limits.XML_COMPLETE_ELEMENTS_MAX)
    for part in _requested_parts(root):
        if parts and parts[-1].number == part.number:
            parts.pop()
        parts.append(part)
    return parts


def _requested_parts(root: Element) -> Iterator[RequestedPart]:
    for child in root:
        if local_name(child) != "Part":
            raise S3Error("MalformedXML", reason="unexpected element")
        texts = child_texts(child, _PART_TAGS)
        number, etag = texts.get("PartNumber", "").strip(), texts.get("ETag", "").strip()
        if not (number.isascii() and number.isdigit() and len(number) <= 9) or not etag:
            raise S3Error("MalformedXML", reason="a part without number or ETag")
        given = {tag: text.strip() for tag, text in texts.items() if tag in _CHECKSUM_TAGS}
        checksums = {_CHECKSUM_TAGS[tag]: text for tag, text in given.items() if text}
        yield RequestedPart(int(number), etag.removeprefix('"').removesuffix('"'), checksums)


# Grammars of configuration documents. One declaration per kind parses, checks and writes them.

Leaf = Callable[[str], str]
"""Returns the canonical form of an element's text. Raises ValueError (reported as MalformedXML) or an S3Error."""
ElementShape = Union["Record", Leaf]
NodeValue = Union[str, "XmlNode"]

XSI_TYPE: Final = "xsi:type"

_XSI_ATTRIBUTE: Final = "{" + _XSI + "}type"


class XmlNode:
    """A parsed record: names and values in the grammar's order. Immutable and comparable."""

    __slots__ = ("_items",)

    def __init__(self, items: Iterable[tuple[str, NodeValue]]) -> None:
        self._items = tuple(items)

    def __contains__(self, name: str) -> bool:
        return any(name == own for own, _ in self._items)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, XmlNode) and self._items == other._items

    def __hash__(self) -> int:
        return hash(self._items)

    def __repr__(self) -> str:
        return f"Node({self._items!r})"

    @property
    def items(self) -> tuple[tuple[str, NodeValue], ...]:
        """Every (name, value). A value is a text or an XmlNode."""
        return self._items

    def texts(self, name: str) -> list[str]:
        """The texts of all leaves `name`."""
        return [value for own, value in self._items if own == name and isinstance(value, str)]

    def nodes(self, name: str) -> list["XmlNode"]:
        """All records `name`."""
        return [value for own, value in self._items if own == name and isinstance(value, XmlNode)]

    def get(self, name: str) -> str | None:
        """The text of the leaf `name`, None when absent."""
        return next(iter(self.texts(name)), None)

    def text(self, name: str, default: str = "") -> str:
        """The text of the leaf `name`, `default` when absent."""
        return next(iter(self.texts(name)), default)

    def number(self, name: str) -> int | None:
        """The number in the leaf `name`, None when absent."""
        found = self.get(name)
        return None if found is None else int(found)

    def flag(self, name: str) -> bool:
        """The boolean in the leaf `name`, False when absent."""
        return self.get(name) == "true"

    def node(self, name: str) -> "XmlNode | None":
        """The record `name`, None when absent."""
        return next(iter(self.nodes(name)), None)


class Field:
    """An element of a record. `shape`: a Record or a leaf. It occurs `least`..`most` times. `default`: the text of
    a leaf that is absent."""

    __slots__ = ("default", "least", "most", "name", "shape")

    def __init__(
        self, name: str, shape: ElementShape, least: int = 0, most: int = 1, default: str | None = None
    ) -> None:
        self.default = default
        self.name = name
        self.shape = shape
        self.least = least
        self.most = most


class Choice:
    """At most one of these elements is present, and at least `least` (0 or 1)."""

    __slots__ = ("least", "names")

    def __init__(self, names: Iterable[str], least: int = 1) -> None:
        self.names = frozenset(names)
        self.least = least


class Record:
    """An element with elements. `rule`: checks the parsed node. `typed`: the attribute xsi:type is read as a leaf
    XSI_TYPE. `unimplemented`: elements that S3 has and this server rejects with NotImplemented."""

    __slots__ = ("choices", "fields", "rule", "typed", "unimplemented")

    def __init__(
        self,
        *fields: Field,
        choices: Iterable[Choice] = (),
        rule: Callable[[XmlNode], None] | None = None,
        typed: bool = False,
        unimplemented: Iterable[str] = (),
    ) -> None:
        self.unimplemented = frozenset(unimplemented)
        self.fields = {field.name: field for field in fields}
        self.choices = tuple(choices)
        self.rule = rule
        self.typed = typed


class Grammar:
    """The grammar of one kind of document. Callers bound the size in bytes."""

    def __init__(self, root: str, record: Record, elements_max: int = limits.XML_ELEMENTS_MAX) -> None:
        self.root = root
        self.record = record
        self.elements_max = elements_max
        self.parse_stored: Callable[[bytes], XmlNode] = lru_cache(limits.CONFIGS_PARSED_MAX)(self._stored)
        """Parses a document that this grammar wrote; cached. Raises Corrupt."""

    def parse(self, document: bytes) -> XmlNode:
        """The parsed document. Raises MalformedXML, and what leaves and rules raise."""
        return _read(self.record, parse_xml(document, self.root, self.elements_max))

    def write(self, node: XmlNode) -> bytes:
        """The canonical document of a node from this grammar."""
        writer = Writer(self.root)
        _write(writer, node)
        return writer.document()

    def canonical(self, document: bytes) -> bytes:
        """Normalize a document: `write(parse(document))`."""
        return self.write(self.parse(document))

    def _stored(self, document: bytes) -> XmlNode:
        try:
            return self.parse(document)
        except S3Error as error:
            raise Corrupt(f"a stored {self.root} cannot be parsed: {error.reason or error.message}") from error


def malformed_xml(reason: str) -> S3Error:
    """MalformedXML for rules. `reason` goes to the log and, in MinIO's dialect, to the client."""
    return S3Error("MalformedXML", reason=reason)


def unimplemented_element(name: str) -> S3Error:
    """NotImplemented for an element of S3's documents."""
    return S3Error("NotImplemented", f"The element {name} is not implemented by this server.")


def _read(record: Record, element: Element) -> XmlNode:
    if (element.text or "").strip() or any((child.tail or "").strip() for child in element):
        raise malformed_xml(f"text between the elements of {local_name(element)[:64]}")
    found: dict[str, list[NodeValue]] = {}
    for child in element:
        name = local_name(child)
        field = record.fields.get(name)
        if name in record.unimplemented:
            raise unimplemented_element(name)
        if field is None:
            raise malformed_xml(f"unexpected element {name[:64]}")
        values = found.setdefault(name, [])
        if len(values) == field.most:
            raise malformed_xml(f"more than {field.most} {name} elements")
        values.append(_value(field, child))
    found |= {
        name: [each.default] for name, each in record.fields.items() if each.default is not None and name not in found
    }
    _check_counts(record, found)
    items = [(name, value) for name in record.fields for value in found.get(name, ())]
    if record.typed:
        items.insert(0, (XSI_TYPE, _type_of(element)))
    node = XmlNode(items)
    if record.rule is not None:
        record.rule(node)
    return node


def _value(field: Field, element: Element) -> NodeValue:
    if isinstance(field.shape, Record):
        return _read(field.shape, element)
    if len(element):
        raise malformed_xml(f"elements inside {field.name}")
    try:
        return field.shape(element.text or "")
    except ValueError as error:
        raise malformed_xml(f"{field.name}: {error}") from None


def _check_counts(record: Record, found: dict[str, list[NodeValue]]) -> None:
    for field in record.fields.values():
        if field.least and len(found.get(field.name, ())) < field.least:
            raise malformed_xml(f"fewer than {field.least} {field.name} elements")
    for choice in record.choices:
        if not choice.least <= len(choice.names & found.keys()) <= 1:
            raise malformed_xml(f"{'exactly' if choice.least else 'at most'} one of {', '.join(sorted(choice.names))}")


def _type_of(element: Element) -> str:
    kind = element.get(_XSI_ATTRIBUTE, "")
    if not kind:
        raise malformed_xml("an element without xsi:type")
    return kind


def _write(writer: Writer, node: XmlNode) -> None:
    for name, value in node.items:
        if name == XSI_TYPE:
            continue
        if isinstance(value, str):
            writer.text(name, value)
            continue
        kind = value.get(XSI_TYPE)
        if kind is None:
            writer.open(name)
        else:
            writer.open_typed(name, kind)
        _write(writer, value)
        writer.close(name)


# Leaves: the allowed texts of elements.


def text_leaf(least: int = 0, most: int = limits.XML_BYTES_MAX) -> Leaf:
    """A text of `least`..`most` characters, spaces included."""

    def leaf(found: str) -> str:
        if not least <= len(found) <= most:
            raise ValueError(f"not {least}..{most} characters")
        return found

    return leaf


def word_leaf(*words: str) -> Leaf:
    """One of `words`, surrounding spaces removed."""
    known = frozenset(words)

    def leaf(found: str) -> str:
        found = found.strip()
        if found not in known:
            raise ValueError(f"not one of {', '.join(words)}")
        return found

    return leaf


def number_leaf(least: int, most: int) -> Leaf:
    """An integer in `least`..`most`."""

    def leaf(found: str) -> str:
        found = found.strip()
        digits = found.removeprefix("-")
        if not (digits.isascii() and digits.isdigit() and len(digits) <= 19):
            raise ValueError("not a number")
        if not least <= int(found) <= most:
            raise ValueError(f"not within {least}..{most}")
        return str(int(found))

    return leaf


def flag_leaf() -> Leaf:
    """A boolean: true or false in any case, or 1 or 0 as in XML Schema."""

    def leaf(found: str) -> str:
        value = {"true": "true", "1": "true", "false": "false", "0": "false"}.get(found.strip().lower())
        if value is None:
            raise ValueError("not a boolean")
        return value

    return leaf
