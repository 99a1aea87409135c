"""Reports where the database of a running `zapfs server` and its standbys are."""

from contextlib import closing

from app.adapters.server_copy.link import COMPLETE, NONE, CopyLink
from app.config.settings import Settings
from app.core.metadata_copies import COPYING, CURRENT, MetadataCopies, Standby
from roles.data_dir import DataDir


def metadata_copies(settings: Settings) -> MetadataCopies:
    """The present state. Reads a few small files of the data directory, and no other disk."""
    path = str(settings.data_dir.absolute())
    try:
        with closing(CopyLink(DataDir(settings.data_dir).database)) as link:
            position = link.read()
    except FileNotFoundError:
        return MetadataCopies(path)
    if position.phase == NONE:
        return MetadataCopies(path)
    return MetadataCopies(path, (Standby(position.target, CURRENT if position.phase == COMPLETE else COPYING),))
