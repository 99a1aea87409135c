"""Creates empty SQLite databases by copying one, which is much faster than running the schema migrations."""

import tempfile
from functools import cache
from pathlib import Path

from migrations.run import migrate_sqlite


@cache
def _template() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        migrate_sqlite(path := Path(directory, "zapfs.db"))
        return path.read_bytes()


def ensure_database(path: Path) -> None:
    """Create a database with the current schema, unless the file exists."""
    if not path.exists():
        path.write_bytes(_template())
