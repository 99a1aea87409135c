"""The consequences of damage at a destination of server backups, whichever command or job finds it.

The records of the damaged blocks make the next backup store them again. The report makes that backup due, and until
then the destination does not count as protection.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from app.backup.stores.blocks import BlockStore
from app.backup.stores.repository import Repository
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, StoreError


class DamageFound(Corrupt):
    """Damage that must be reported. `names`: of the backups that are known to be affected."""

    def __init__(self, text: str, names: Sequence[str]) -> None:
        super().__init__(text)
        self.names = names


def report_damage(repository: Repository, blocks: BlockStore, names: Iterable[str], now_ms: int) -> None:
    """The records come first, because a backup that finds the report deletes it. Raises StoreError."""
    blocks.record_damage()
    repository.report_damage(names, now_ms, blocks.damaged)


@contextmanager
def reporting_damage(
    repository: Repository, blocks: BlockStore, now_ms: Callable[[], int], on_damage: Callable[[], object] = do_nothing
) -> Iterator[None]:
    """Encloses a backup or a prune. If that fails, for any reason, report the damage that it has found."""
    try:
        yield
    except StoreError as error:
        if isinstance(error, DamageFound) or blocks.has_new_damage:
            on_damage()
            try:
                report_damage(repository, blocks, error.names if isinstance(error, DamageFound) else (), now_ms())
            except StoreError as failure:
                raise Corrupt(f"{error}. The damage could not be recorded for the next backup: {failure}") from error
        raise
