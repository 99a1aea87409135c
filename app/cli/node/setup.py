"""`zapfs node init`, `join` and `token`."""

import argparse
import getpass
import math
import re
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from app.adapters.cluster.joining import TokenText
from app.cli.admin.client import RequestRefused, ServerUnavailable
from app.cli.admin.node_commands import MACHINES_PATH, Listing, format_machines
from app.cli.admin.profile_suggestions import mention_lines
from app.cli.node import checks, database_trial, enrolment, port_check, running_node, service
from app.cli.node.own_address import only_address, resolve_address
from app.cli.node.plan import MachinePlan, read_plan
from app.cli.node.publication import require_full_machine
from app.cli.node.shared import SettingsSource
from app.cli.output import print_error, print_line, print_lines
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from app.config.settings import Settings, resolve_settings
from app.core.cluster.joins import JoinSecrets
from app.core.cluster.machines import NAME_PATTERN, TOKEN_SECONDS, TOKEN_SECONDS_MAX, VOTING_NODES
from app.core.model import iso_time
from app.core.typed_text import decode_text
from app.operations.clock import now_ms
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir, InvalidSetting
from app.operations.node.node_directory import NodeDirectory
from app.operations.storage.known_devices import ADDED, KnownDevices
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.new_directories import is_litter
from app.runtime.presence import exists, is_dir
from roles.node import tls
from roles.node.gateway_urls import outward_address

_POLL_SECONDS: Final = 1.0
_MANAGER_SECONDS_MAX: Final = 60.0
_READY_SECONDS_MAX: Final = 900.0  # a replacement or the third machine copies the database
_DATA_SECONDS_MAX: Final = 90.0  # enough for a cluster that is still empty
_OWN_FILES: Final = re.compile(r"(join\.key|join-tokens|master\.key|roster\.json|node\.json)(\.tmp)?|lock")


class _DataMoving(str):
    """A reason to wait that can last for hours, and that the list of machines shows."""

    __slots__ = ()


def enrol(given: argparse.Namespace, settings: Settings) -> None:
    """Make this machine part of a cluster, unless it is already. Raises CannotStart, OSError, StoreError."""
    directory = NodeDirectory(settings.data_dir)
    if exists(directory.record_file):
        plan = read_plan(settings)
        if given.address and resolve_address(given.address) != plan.machine.address:
            raise InvalidSetting(
                f"this machine is already {plan.machine.name} at {plan.machine.address}. To change its address, run "
                f"`zapfs node move {given.address}`"
            )
        if given.verb == "join" and given.dry_run:
            raise InvalidSetting(
                f"this machine has already joined, as {plan.machine.name}; see `zapfs admin node list`"
            )
        print_error(f"this machine is already {plan.machine.name} at {plan.machine.address}; continuing with its start")
        _require(given, settings, [])
    elif given.verb == "init":
        _init(given, settings)
    else:
        _join(given, settings)
    if given.verb == "init" and given.tokens_to and exists(directory.tokens_file):
        make_directory(given.tokens_to, parents=True)
        for number, token in enumerate(directory.tokens_file.read_text().split(), 1):
            write_durably(given.tokens_to / f"token-{number}", f"{token}\n".encode())


def _init(given: argparse.Namespace, settings: Settings) -> None:
    name = _name(given)
    address = resolve_address(given.address) if given.address else only_address()
    server = given.from_server.absolute() if given.from_server else None
    problems = checks.machine_problems(settings, address, is_full=True, may_have_data=server is not None)
    problems += checks.server_problems(server, settings.devices) if server else ()
    if not settings.devices:
        problems.append("the first machine needs --devices: a directory on each of its disks, such as /disks/a/zapfs")
    if exists(NodeDirectory(settings.data_dir).key_file):
        problems.append(f"a join was interrupted. Repeat it, or delete {settings.data_dir} to create a new cluster")
    if given.tokens_to and exists(given.tokens_to / "token-1"):
        problems.append(
            f"{given.tokens_to} has the tokens of an existing cluster. Replace this machine with `zapfs node join` and "
            "a token from `zapfs node token --replace MACHINE`, or delete those tokens to create a new cluster"
        )
    _require(given, settings, [*problems, *_foreign_files(settings.data_dir)])
    checks.refuse(database_trial.trial_problems(settings, address))
    enrolment.found_cluster(settings, name, address, server)


def _join(given: argparse.Namespace, settings: Settings) -> None:
    token = _read_token(given)
    name = token.replaces or _name(given)
    hosts = [urlsplit(url).netloc for url in token.urls]
    address = resolve_address(given.address or outward_address(hosts) or only_address())
    problems = checks.machine_problems(settings, address, is_full=token.is_full, may_have_data=bool(token.replaces))
    if given.name not in (None, name):
        problems.append(f"the token replaces {name}, whose name the new machine keeps. Omit --name")
    _require(given, settings, [*problems, *_foreign_files(settings.data_dir)])
    if token.is_full:
        checks.refuse(database_trial.trial_problems(settings, address))
    patience_s = _READY_SECONDS_MAX if given.foreground else _MANAGER_SECONDS_MAX
    try:
        enrolment.join_cluster(settings, token, name, address, patience_s, is_dry_run=given.dry_run)
    except CannotStart as error:
        if token.expires_ms < now_ms() and "does not know the token" in str(error):
            raise CannotStart(f"{error}. It expired at {iso_time(token.expires_ms)}") from error
        raise


def _require(given: argparse.Namespace, settings: Settings, problems: Sequence[str]) -> None:
    paths = [settings.data_dir, *map(Path, settings.devices), *filter(None, [given.config])]
    checks.refuse([*problems, *(() if given.foreground else service.service_problems(paths))])
    if warning := checks.clock_warning():
        print_error(f"warning: {warning}")


def _foreign_files(root: Path) -> list[str]:
    """Files of roles without the node's record may be all that is left of a cluster."""
    names = sorted(path.name for path in root.iterdir()) if is_dir(root) else []
    others = (name for name in names if name != database_trial.DIRECTORY and not _OWN_FILES.fullmatch(name))
    if found := [name for name in others if not is_litter(name)]:
        return [f"{root} is not empty: it contains {found[0]}. Move its contents away, or choose another --data-dir"]
    return []


def _name(given: argparse.Namespace) -> str:
    name: str = given.name or socket.gethostname().partition(".")[0].lower()
    if not NAME_PATTERN.fullmatch(name):
        raise InvalidSetting(
            f"{name!r} cannot name a machine. Specify 1 to 40 lower-case letters, digits or inner hyphens with --name"
        )
    return name


def _read_token(given: argparse.Namespace) -> TokenText:
    if given.token and given.token_file:
        raise InvalidSetting("specify either TOKEN or --token-file")
    if given.token_file:
        deadline = time.monotonic() + (_MANAGER_SECONDS_MAX if given.foreground else 0)
        while not exists(given.token_file) and time.monotonic() < deadline:  # containers start at the same time
            time.sleep(_POLL_SECONDS)
        content = given.token_file.read_bytes()
    else:
        content = given.token or (getpass.getpass("Join token: ") if sys.stdin.isatty() else sys.stdin.buffer.read())
    try:
        text = decode_text(content)
    except ValueError as error:
        raise InvalidSetting(f"the token {error}") from None
    try:
        return TokenText.decode(text)
    except ValueError as error:
        raise InvalidSetting(str(error)) from None


def start_service(given: argparse.Namespace, source: SettingsSource) -> int:
    """Start the service, wait for it, and print the next steps. Raises CannotStart, OSError, StoreError."""
    settings = source.read()
    plan = read_plan(settings)
    added = KnownDevices(plan.data_dir(FILE_HOST), ADDED).read()
    devices = [Path(device) for device in settings.devices or plan.record.devices]
    writable = [Path(plan.record.server)] if plan.record.server else []
    service.start_service(settings.data_dir, given.config, devices, [*writable, *map(Path, added)])
    data_deadline = math.inf

    def why_waiting() -> str:
        nonlocal data_deadline
        reason = _why_unfinished(settings)
        if isinstance(reason, _DataMoving):
            data_deadline = min(data_deadline, time.monotonic() + _DATA_SECONDS_MAX)
            return reason if time.monotonic() < data_deadline else ""
        return reason

    running_node.wait(why_waiting)
    if plan.machine.is_full:
        client = running_node.admin_client(settings.data_dir)
        print_lines([*format_machines(client.request("GET", MACHINES_PATH)), "", *mention_lines(client.request)])
    announce(given, source)
    return 0


def _why_unfinished(settings: Settings) -> str:
    """The machine that completes three, or replaces one, also waits until the cluster has taken it in."""
    plan = read_plan(settings)
    if status := running_node.why_unready(plan.directory):
        return status
    if not plan.machine.is_full:
        return ""
    try:
        listing = running_node.admin_client(settings.data_dir).request("GET", MACHINES_PATH)
    except (ServerUnavailable, CannotStart) as error:
        return str(error)
    _require_open_ports(listing, plan.machine.name)
    machines = listing["machines"]
    others = (machine for machine in machines if machine["name"] != plan.machine.name)
    is_disturbed = any(machine["state"] in ("down", "joining", "leaving") for machine in others)
    is_enough = all(
        sum(map(is_counted, machines)) >= VOTING_NODES
        for is_counted in (lambda machine: not machine["storage_only"], lambda machine: bool(machine["devices"]))
    )
    if is_enough and not is_disturbed and not listing["highly_available"]:
        return (_DataMoving if listing["services_redundant"] else str)(listing["summary"])
    is_up = any(machine["name"] == plan.machine.name and machine["state"] == "up" for machine in machines)
    return "" if is_up else "the managers have not heard from all roles yet"


def _require_open_ports(listing: Listing, name: str) -> None:
    """Two machines that join at the same time cannot check each other before."""
    for blockage in listing.get("blocked_ports", ()):
        if name == blockage["machine"] or name in blockage["sources"]:
            raise CannotStart(f"{blockage['message']}: {blockage['remedy']}. The join then finishes by itself")


def announce(given: argparse.Namespace, source: SettingsSource) -> None:
    """Print the addresses of a ready machine, and on the first one its secrets' files and the tokens."""
    settings = source.read()
    plan = read_plan(settings)
    lines = [f"{plan.machine.name} is ready."]
    if gateway := plan.roles().get(GATEWAY):
        port = port_check.s3_port(settings, plan.machine.address)
        address = plan.machine.at(port) if port else gateway.settings["s3_bind"]
        lines.append(f"  S3       {tls.scheme(settings, tls.S3)}://{address}")
        lines.append(f"  console  {tls.scheme(settings, tls.OPERATIONS)}://{gateway.settings['ops_bind']}")
    if given.verb == "init":
        lines += _first_machine_lines(given, plan)
    print_lines(lines)


def _first_machine_lines(given: argparse.Namespace, plan: MachinePlan) -> list[str]:
    directory = plan.directory
    lines = [f"Keep a copy of {directory.master_key_file} elsewhere. Backups cannot be restored without it."]
    root_file = DataDir(plan.data_dir(MANAGER)).secrets / credentials.SHOWN_FILE
    if exists(root_file):
        lines.append(f"The root credentials are in {root_file}. Keep a copy, then delete that file.")
    words = directory.tokens_file.read_text().split() if exists(directory.tokens_file) else []
    if words and not given.tokens_to and (expires_ms := TokenText.decode(words[0]).expires_ms) > now_ms():
        lines.append(f"Run one of these on each of two more machines, before {iso_time(expires_ms)}:")
        lines += [f"  zapfs node join --devices {','.join(plan.record.devices)} {word}" for word in words]
    return lines


def print_token(given: argparse.Namespace, settings: Settings) -> int:
    """Create a token, record it with the managers, and print it. Raises CannotStart, OSError, StoreError."""
    seconds = TOKEN_SECONDS if given.seconds is None else given.seconds
    if not 0 < seconds <= TOKEN_SECONDS_MAX:
        raise InvalidSetting(f"--seconds must be from 1 to {TOKEN_SECONDS_MAX}")
    plan = read_plan(settings)
    require_full_machine(plan)
    if plan.record.shared.version > plan.roster.settings.version:  # its keys may not open the version in force
        raise CannotStart("this machine is trying new shared settings; run the command on another, or repeat it later")
    gateway = resolve_settings({}, {}, plan.config(GATEWAY))
    keys = credentials.node_master_keys(gateway)
    replaced = plan.roster.named(given.replace)
    secrets = JoinSecrets(enrolment.encode_key(gateway.cluster_secret))
    if not given.storage_only and (replaced is None or replaced.is_full):
        database = plan.record.database_password, plan.record.database_secret
        secrets = JoinSecrets(secrets.cluster_secret, tuple(map(enrolment.encode_key, keys)), *database)
    urls = enrolment.manager_urls(gateway, plan.roster.without(replaced) if replaced else plan.roster)
    if not urls:
        raise CannotStart(f"{given.replace} is the only voting node, so no cluster would remain for its replacement")
    token = enrolment.create_token(secrets, keys, urls, seconds, given.replace)
    content = {"token_id": token.stored.token_id, "sealed": token.stored.sealed.hex()}
    try:
        running_node.change_roster(settings.data_dir, "add-token", content)
    except RequestRefused as error:
        raise CannotStart(f"no token was created: {error}") from error
    print_line(token.text.encode())
    print_error(f"token {token.text.token_id} works once, until {iso_time(token.text.expires_ms)}. Keep it secret")
    return 0
