"""The generic part of applying and exporting. A kind of entry is a Section, and each of its keys belongs to a Setting;
a new key or kind needs only such a value."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import gevent

from app.api.admin.declared.session import ApplySession, Change
from app.api.admin.declared.values import InvalidDeclaration, Table, typed, unknown_key

_FILE: Final = "the file"
_UNSET: Final[tuple[Any, ...]] = (False, "", [], {})


class Setting(NamedTuple):
    """Keys of an entry that are read and written together.

    `read(session, name)`: the present value of each key, as an export shows it. `write(session, name, present,
    declared)`: makes the declared keys match, and raises for a value that is invalid. `late`: it can refer to other
    entries, so it is applied after all of them. `explicit`: it is exported even if it is off, because the default for
    new entries may be on.
    """

    keys: tuple[str, ...]
    read: Callable[[ApplySession, str], Table]
    write: Callable[[ApplySession, str, Table, Table], object]
    late: bool = False
    explicit: bool = False


def single(
    key: str,
    read: Callable[[ApplySession, str], Any],
    write: Callable[[ApplySession, str, Any, Any], object],
    **traits: bool,
) -> Setting:
    """A setting with one key. Its functions get and return the value instead of a table."""
    return Setting(
        (key,),
        lambda session, name: {key: read(session, name)},
        lambda session, name, present, declared: write(session, name, present[key], declared[key]),
        **traits,
    )


class Section(NamedTuple):
    """A kind of entry, such as [[bucket]]. `names`: of all that exist. `ensure(session, name, entry)`: creates one
    unless it exists, and returns whether it did. `complete`: adds the keys that others imply."""

    kind: str
    names: Callable[[ApplySession], Iterable[str]]
    ensure: Callable[[ApplySession, str, Table], bool]
    settings: Sequence[Setting]
    complete: Callable[[Table], Table] = dict


def plan(session: ApplySession, sections: Sequence[Section], declaration: Table) -> None:
    """Apply a declaration to the session's target, which is a rehearsal. The session collects changes and problems."""
    kinds = [section.kind for section in sections]
    for key in declaration:
        if key not in kinds:
            with session.checking(_FILE):
                raise unknown_key(key, kinds)
    ready: list[tuple[Section, str, Table]] = []
    for section in sections:
        for name, entry in _entries(session, section, declaration.get(section.kind, [])).items():
            with session.checking(f"{section.kind} {name}"):
                if section.ensure(session, name, entry):
                    session.commit(Change(f"{section.kind} {name}"))
                ready.append((section, name, entry))
                _match(session, *ready[-1], late=False)
    for each in ready:
        _match(session, *each, late=True)


def _entries(session: ApplySession, section: Section, given: Any) -> Mapping[str, Table]:
    kind, entries = section.kind, dict[str, Table]()
    known = dict.fromkeys(["name", *(key for setting in section.settings for key in setting.keys)])
    if not isinstance(given, list):
        with session.checking(_FILE):
            raise InvalidDeclaration(f'begin each {kind} with [[{kind}]], followed by name = "..."')
        return entries
    for number, entry in enumerate(given, 1):
        with session.checking(f"{kind} number {number}"):
            name = typed(entry, dict).get("name")
            if not isinstance(name, str) or not name:
                raise InvalidDeclaration('needs name = "..."')
            if name in entries:
                raise InvalidDeclaration(f"{name[:128]} is declared twice; merge the two entries")
            entries[name] = section.complete(entry)
            for key in entry:
                if key not in known:
                    with session.checking(f"{kind} {name}"):
                        raise unknown_key(key, known)
    return entries


def _match(session: ApplySession, section: Section, name: str, entry: Table, *, late: bool) -> None:
    """Whether a value differs is decided by reading it back, so equivalent spellings are no change."""
    gevent.sleep(0)  # a rehearsal never waits, and this process has other work
    subject = f"{section.kind} {name}"
    for setting in section.settings:
        declared = {key: entry[key] for key in setting.keys if key in entry}
        if not declared or setting.late != late:
            continue
        with session.checking(subject, ", ".join(declared)):
            before = setting.read(session, name)
            if all(type(value) is type(before[key]) and value == before[key] for key, value in declared.items()):
                continue
            remark = setting.write(session, name, before, declared)
            after = setting.read(session, name)
            for key in setting.keys:
                if before[key] != after[key]:
                    session.commit(Change(subject, key, before[key], after[key]))
            if isinstance(remark, Change):  # a difference that reading does not show
                session.commit(remark)


def export(session: ApplySession, sections: Sequence[Section]) -> dict[str, list[Table]]:
    """The declaration of everything in the caller's account. Raises for anything that the caller may not read."""
    found = {section.kind: [_entry(session, section, name) for name in section.names(session)] for section in sections}
    return {kind: entries for kind, entries in found.items() if entries}


def _entry(session: ApplySession, section: Section, name: str) -> Table:
    gevent.sleep(0)
    entry: dict[str, Any] = {"name": name}
    for setting in section.settings:
        values = setting.read(session, name)
        entry |= {key: value for key, value in values.items() if setting.explicit or value not in _UNSET}
    return entry
