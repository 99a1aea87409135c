"""`zapfs node configure` shows and changes the shared settings. Manual: docs/reference/nodes.md."""

import argparse
import json
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from app.adapters.kms.local import key_id_of, sealing_key_id
from app.cli.node import checks, publication, running_node, start_check
from app.cli.node.plan import MachinePlan, why_not_shared
from app.cli.output import print_error, print_line, print_lines
from app.config.settings import OLD_NAMES, SETTINGS, SettingsError, parse_given, plain_value, resolve_settings
from app.core import pem
from app.core.cluster.shared_settings import SettingValues, SharedSettings
from app.core.limits import KIB
from app.operations.node import shared_files
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import pem_files

_FILES: Final = ("tls_certificates", "tls_keys", "identity_ca_file")
_WITH_TOKEN_FILES: Final = ("audit_webhook", "kms_services", "notification_targets")
"""An entry may end with the path of a file. Its URL may contain a password."""
_FILE_BYTES_MAX: Final = 64 * KIB  # more than can be published
_UNDO: Final = "Correct the setting or that machine, or run `zapfs node configure --undo`"


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Returns the exit code. Raises CannotStart, SettingsError, OSError, StoreError, RequestRefused."""
    publication.require_full_machine(plan)
    is_change = bool(given.file or given.set or given.unset)
    if given.undo and is_change:
        raise InvalidSetting("--undo cannot be combined with other changes")
    newest = plan.open_settings(plan.roster.newest_settings)
    if given.undo and not newest.version:
        raise InvalidSetting("no settings have been shared, so there is nothing to undo")
    originals: dict[str, str] = {}
    wanted = _next_version(given, plan, newest, originals) if is_change or given.undo else newest
    version = newest.version
    if wanted.current != newest.current or _has_old_key(plan):
        if newest.secrets.rotating:
            raise CannotStart("a rotation has not ended. Finish it with `zapfs node rotate`, then repeat this command")
        _check(plan, wanted.current, originals)
        version = publication.publish(plan, _with_present_keys(plan, wanted), allow_downtime=given.allow_downtime)
    if is_change or given.undo or version != newest.version:
        _wait(plan, version)
    print_lines(_describe(wanted.current) if wanted.current.values else ["No settings are shared."])
    has_tls = "tls_certificates" in wanted.current.values
    if (is_change or given.undo) and has_tls != ("tls_certificates" in plan.record.shared.current.values):
        print_line(f"Clients and load balancers must now use {'https' if has_tls else 'http'}://.")
    return 0


def _next_version(
    given: argparse.Namespace, plan: MachinePlan, newest: SharedSettings, originals: dict[str, str]
) -> SharedSettings:
    """A repeated undo changes nothing more. Adds the path of each copied file to `originals`."""
    in_force = plan.open_settings(plan.roster.settings)
    if given.undo:
        restored = in_force.current if plan.roster.proposed.version else in_force.earlier
        return replace(newest, current=restored, earlier=restored)
    values = parse_given(given.file, _assignments(given.set))
    removed = [OLD_NAMES.get(name, name) for name in map(_setting_name, given.unset)]
    mistakes = [f"{name}: no such setting" for name in removed if name not in SETTINGS]
    mistakes += [f"{name}: {reason}" for name, value in values.items() if (reason := why_not_shared(name, value))]
    if mistakes:
        raise SettingsError(mistakes)
    for name, value in values.items():
        originals |= {f"{name}-{number}": path for number, path in enumerate(_named_files(name, value), 1)}
    return replace(newest, current=changed_values(newest.current, values, removed), earlier=in_force.current)


def _assignments(words: Sequence[str]) -> dict[str, str]:
    if any("=" not in word for word in words):
        raise InvalidSetting("--set needs NAME=VALUE")
    return {_setting_name(name): value.strip() for name, _, value in (word.partition("=") for word in words)}


def _setting_name(text: str) -> str:
    return text.strip().lower().replace("-", "_")


def changed_values(before: SettingValues, values: Mapping[str, Any], removed: Sequence[str]) -> SettingValues:
    """With parsed values, and copies of the files that they name. Raises InvalidSetting."""
    dropped = {*values, *removed, *(["tls_keys"] if "tls_certificates" in (*values, *removed) else [])}
    texts = {name: text for name, text in before.values.items() if name not in dropped}
    files = {name: content for name, content in before.files.items() if name.rpartition("-")[0] not in dropped}
    for name, value in values.items():
        text = json.dumps(plain_value(value))
        for number, path in enumerate(_named_files(name, value), 1):  # so that a renewal changes no value
            copy = f"{name}-{number}"
            content = _read_file(name, path)
            # An unchanged file that an earlier release has copied must not cause a restart.
            files[copy] = content if content == before.files.get(copy) else _rewritten(name, path, content)
            text = re.sub(
                rf'(?<=[" ]){re.escape(json.dumps(path)[1:])}', f'{shared_files.FILE_MARK}{copy}"', text, count=1
            )
        texts[name] = text
    return SettingValues(dict(sorted(texts.items())), files)


def _named_files(name: str, value: Any) -> list[str]:
    plain = plain_value(value)
    entries = [str(entry) for entry in (plain if isinstance(plain, list) else [plain])]
    if name in _WITH_TOKEN_FILES:
        return [word for word in (entry.rpartition(" ")[2] for entry in entries) if word.startswith("/")]
    return entries if name in _FILES else []


def _read_file(name: str, path: str) -> bytes:
    try:
        return pem_files.read_bounded(path, _FILE_BYTES_MAX)[0]
    except pem_files.FileTooLarge as error:
        raise InvalidSetting(f"{name}: {error}; set it in each node.toml instead") from error
    except pem_files.PemError as error:
        raise InvalidSetting(f"{name}: {error}") from error


def _rewritten(name: str, path: str, content: bytes) -> bytes:
    """Certificates and keys in the form that machines of every release can read."""
    if name not in _FILES:
        return content
    try:
        if name == "identity_ca_file":
            return pem_files.parse_further_authorities(content).encode()
        return pem.write_blocks(block.without_uses() for block in pem.read_blocks(content)).encode()
    except ValueError as error:
        raise InvalidSetting(f"{name}: {path} {error}. Nothing was changed") from error


def _has_old_key(plan: MachinePlan) -> bool:
    """After a master key was changed by hand, machines that join could not open the settings."""
    sealed = plan.roster.newest_settings
    is_rotating = bool(plan.open_settings(sealed).secrets.rotating)
    return bool(sealed.version) and not is_rotating and sealing_key_id(sealed.full) != key_id_of(plan.master_keys()[0])


def _with_present_keys(plan: MachinePlan, wanted: SharedSettings) -> SharedSettings:
    """The keys of the last rotation must not replace those that were set by hand since."""
    if not wanted.secrets.master_key or wanted.secrets != plan.record.shared.secrets:
        return wanted
    return replace(wanted, secrets=replace(wanted.secrets, master_key=publication.secrets_in_use(plan).master_key))


def _check(plan: MachinePlan, values: SettingValues, originals: Mapping[str, str]) -> None:
    """Without this machine's own settings, which a machine that joins would lack."""
    with tempfile.TemporaryDirectory() as directory:
        scratch = Path(directory)
        shared_files.write_files(values, scratch)
        settings = resolve_settings(
            {"data_dir": str(plan.directory.root)}, {}, shared=shared_files.expanded(values, scratch)
        )
        try:
            start_check.load_files(replace(plan, settings=settings), scratch)
        except InvalidSetting as error:
            copies = rf"{re.escape(directory)}/(\w+-\d+)"
            text = re.sub(copies, lambda found: originals.get(found[1], f"the shared file {found[1]}"), str(error))
            raise InvalidSetting(f"{text}. Nothing was changed") from error
    if settings.database_options:
        checks.refuse(checks.mariadb_problems(settings))


def _wait(plan: MachinePlan, version: int) -> None:
    progress = publication.SettingsProgress(plan, version, _UNDO, needs_all=False)
    running_node.wait(progress.why_unfinished)
    for row in progress.listing["machines"]:
        if row["settings_version"] < version:
            print_error(f"warning: {row['name']} is down, and receives the settings at its start")
        elif row["overrides"]:
            print_error(f"warning: the node.toml of {row['name']} overrides {', '.join(row['overrides'])}")
    print_line(f"Version {version} of the shared settings is in force:")


def _describe(values: SettingValues) -> Iterator[str]:
    for name, text in values.values.items():
        is_secret = SETTINGS[name].metadata["secret"] or name in _WITH_TOKEN_FILES
        yield f"{name} = {'(not shown)' if is_secret else text}"
