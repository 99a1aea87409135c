"""Encodes object keys for display, for forms and as file names.

A key can contain any character, including line breaks, control characters and bidirectional text controls.
"""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote, unquote

_DELETE: Final = 0x7F
_UNSEEN: Final = "\N{SYMBOL FOR SUBSTITUTE FORM TWO}"
_DIRECTIONS: Final = "\u200e\u200f\u061c\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
_SHOWN: Final = (
    {code: chr(0x2400 + code) for code in range(32)}
    | {_DELETE: "\N{SYMBOL FOR DELETE}"}
    | dict.fromkeys([*range(0x80, 0xA0), 0xAD, 0x200B, 0x2060, 0xFEFF, *map(ord, _DIRECTIONS), 0x2028, 0x2029], _UNSEEN)
)
_FILE_CHARACTERS: Final = re.compile(f"[\x00-\x1f\x7f-\x9f\\\\{_DIRECTIONS}]")
_EDGE_SPACES: Final = re.compile(r"(?<![^/])\s+|\s+(?![^/])|\s{2,}")  # a page shows none of these, or one
_DRIVE: Final = re.compile(r"^([A-Za-z]):")
_ENDINGS: Final = {
    "image": "avif bmp cr2 dng gif heic ico jpeg jpg nef png psd svg tif tiff webp",
    "video": "avi m4v mkv mov mp4 mpeg mpg webm wmv",
    "audio": "aac flac m4a mp3 ogg opus wav",
    "archive": "7z br bz2 deb dmg gz img iso jar lz4 rar rpm tar tgz whl xz zip zst",
    "text": "css csv doc docx htm html ini js json log md odt pdf py rtf sh sql toml tsv txt xls xlsx xml yaml yml",
}
_ICONS: Final = {ending: icon for icon, endings in _ENDINGS.items() for ending in endings.split()}


def icon_of(key: str) -> str:
    """The icon for an object. Listings have no content type, so the end of the name decides."""
    _, dot, ending = key.rpartition(".")
    return "folder" if key.endswith("/") else _ICONS.get(ending.lower() if dot else "", "file")


def shown(name: str) -> str:
    """A name with symbols in place of invisible characters."""
    return _EDGE_SPACES.sub(lambda found: "\N{OPEN BOX}" * len(found[0]), name.translate(_SHOWN))


def has_dot_segment(key: str) -> bool:
    """Whether browsers would shorten an address with this key (RFC 3986, 5.2.4)."""
    return not {".", ".."}.isdisjoint(key.split("/"))


def sent(name: str) -> str:
    """A name for a field of a form. Browsers change line breaks in fields, so they are percent-encoded."""
    return quote(name, safe="/ ~!$&'()*,;=:@")


def received(field: str) -> str:
    """The name in a field that `sent` wrote."""
    return unquote(field)


def last_part(key: str) -> str:
    """The name of an object without its folders."""
    return key.rstrip("/").rpartition("/")[2] or key


def folders_of(prefix: str) -> Iterator[tuple[str, str]]:
    """(name, prefix) of each folder on the way to `prefix`, and at the end the begin of a name, if it has one."""
    begin = 0
    while begin < len(prefix):
        end = prefix.find("/", begin) + 1 or len(prefix)
        yield prefix[begin:end], prefix[:end]
        begin = end


def file_header(name: str) -> str:
    """Content-Disposition that saves a response as a file of this name (RFC 6266)."""
    name = _FILE_CHARACTERS.sub("_", name.replace("/", "_"))
    plain = re.sub(r'[^ !#-~]|[%"]', "_", name)
    return f"attachment; filename=\"{plain}\"; filename*=UTF-8''{quote(name, safe='')}"


class SafePaths:
    """Names for the files of an archive: each once, and none that leaves the folder where the archive is unpacked."""

    def __init__(self) -> None:
        self._files: set[str] = set()
        self._folders: set[str] = set()

    def path(self, name: str) -> str:
        """The path of an object called `name`; ends with "/" for a folder, which may come again."""
        *folders, last = (self._part(part) for part in name.split("/"))
        where = ""
        for folder in folders:
            where += folder or "_"
            while where in self._files:  # S3 may have both `a` and `a/b`
                where += "_"
            self._folders.add(where)
            where += "/"
        if not last:
            return where
        path, number = where + last, 1
        while path in self._files or path in self._folders:
            number += 1
            stem, dot, ending = last.rpartition(".")
            path = f"{where}{stem or last} ({number}){dot + ending if stem else ''}"
        self._files.add(path)
        return path

    @staticmethod
    def _part(part: str) -> str:
        part = _DRIVE.sub(r"\1_", _FILE_CHARACTERS.sub("_", part))
        return part if part.strip(". ") or not part else part.replace(".", "_")
