"""Reads the faults of the TOML files in this folder. Each file is one subject."""

import tomllib
from pathlib import Path
from typing import NamedTuple


class Fault(NamedTuple):
    """A change of the source: `old` occurs once in `file`, and with `new` in its place, `test` must fail."""

    subject: str
    name: str
    file: str
    old: str
    new: str
    test: str

    @property
    def title(self) -> str:
        return f"{self.subject}/{self.name}"

    def faulty(self, source: str) -> str:
        """The file's text with this fault. Raises ValueError if the table no longer matches the source."""
        if (count := source.count(self.old)) != 1:
            raise ValueError(f"{self.title}: {self.file} contains {self.old!r} {count} times; update tests/faults")
        return source.replace(self.old, self.new)


def all_faults() -> list[Fault]:
    return [
        Fault(path.stem, name, **fields)
        for path in sorted(Path(__file__).parent.glob("*.toml"))
        for name, fields in tomllib.loads(path.read_text()).items()
    ]
