"""Refuses any pysyncobj but the tested release, by version and by hashes of its source.

raft.py replaces private methods of the library. With any other source, even a patched build of the same version, it
could lose data without an error. This module must be imported before anything that imports the library.
"""

from hashlib import sha256
from importlib import metadata, util
from pathlib import Path
from typing import Any, Final

from app.adapters.raft.types import WrongLibrary

VERSION: Final = "0.3.17"
SOURCE_HASHES: Final = {
    "config.py": "fbbc7ff9f18e4d15a7fd563376e42f5bd192956879d4b810b056d5248b955698",
    "fast_queue.py": "8477fe5fdf36d9766df933310d3d66ee953d1afc195b1e6482b3a1498fc517bd",
    "journal.py": "9cf1eaf6acc704581a4cf7d3de330a404403913107adc91c929778b7e3f35edf",
    "monotonic.py": "d116df70e1f81bcab1fb89191fe2fe18486bc25187401d73fd6101cfe686e0a3",
    "node.py": "e4a3f027cd8291f558334bb9c977e952f6b6989e7e1fa1588d3005ef0b990e2c",
    "pickle.py": "e9327780738065cec5d600484b936c91e7c13875206cb584d5ff7f5d0dc9c474",
    "pipe_notifier.py": "587d964bfa5d62320f3541cbb283ff3e282cb2db95e1b8cfd888dc3d53af82aa",
    "poller.py": "f69ac749fb410670282fd9520c5805ffc684c8a5f762a927127753d9be8551e6",
    "serializer.py": "4d39fde2f15000ad8f507ec229ebd4f6a86371b6f84d4dc1439a9cccd52857ee",
    "syncobj.py": "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4",
    "transport.py": "0c9d89f9c4781ec9772df8011d7975a1a4a1a5f541357e12eae85a813e92b50b",
}
"""SHA-256 of every file of the library that is used."""
_REMEDY: Final = f"install the tested release: pip install --force-reinstall pysyncobj=={VERSION}"


def verify(directory: Path, version: str) -> None:
    """Raise WrongLibrary unless `directory` has exactly the tested source."""
    if version != VERSION:
        raise WrongLibrary(f"pysyncobj {version} is installed, but {VERSION} is required; {_REMEDY}")
    for name, expected in SOURCE_HASHES.items():
        try:
            digest = sha256((directory / name).read_bytes()).hexdigest()
        except OSError as error:
            raise WrongLibrary(f"pysyncobj's {name} cannot be read ({error}); {_REMEDY}") from error
        if digest != expected:
            raise WrongLibrary(f"pysyncobj's {name} is not the source of release {VERSION}; {_REMEDY}")


def _verify_installed() -> None:
    spec = util.find_spec("pysyncobj")
    if spec is None or spec.origin is None:
        raise WrongLibrary(f"pysyncobj is not installed; {_REMEDY}")
    verify(Path(spec.origin).parent, metadata.version("pysyncobj"))


def disable_pickle() -> None:
    """Make the library's pickle functions raise an error.

    Messages, entries and snapshots have formats of their own. If the library reaches pickle anyway, this ends in
    an error instead of executing code from a peer.
    """
    import pysyncobj.journal  # only after the library was verified
    import pysyncobj.pickle

    for name in ("load", "loads", "dump", "dumps"):
        setattr(pysyncobj.pickle, name, _refuse)
    pysyncobj.journal.loads = pysyncobj.journal.dumps = _refuse


def _refuse(*_: Any, **__: Any) -> Any:
    raise WrongLibrary("pysyncobj called pickle, which ZapFS has disabled: this is a bug, please report it")


_verify_installed()
