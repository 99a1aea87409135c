"""The arguments of `zapfs backup`, `zapfs checkpoint`, and the verbs of `zapfs database` that concern backups."""

import argparse
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from app.core.backup_destination import FORMS

AddSettings = Callable[[argparse.ArgumentParser, list[str]], None]
ONLINE_VERBS: Final = frozenset({"create", "status", "cancel", "prune", "promote", "drill", "follow"})
"""These send requests to the admin API of a running server. The others read files themselves."""
DATABASE_VERBS: Final = frozenset({"backup", "backups", "verify", "restore"})
OBJECT_OPTIONS: Final = (
    "lists_buckets",
    "bucket",
    "prefix",
    "key",
    "to_bucket",
    "to_directory",
    "to_file",
    "versions",
    "version_id",
    "repair",
    "no_wait",
    "endpoint",
    "profile",
)
"""With one of these, `list` and `restore` concern objects."""
_ACCESS_SETTINGS: Final = ("region", "backup_region", "backup_access_key")
_JSON: Final = "print JSON"


def add_commands(commands: Any, connection: argparse.ArgumentParser, add_settings: AddSettings) -> None:
    """Add the backup and checkpoint commands.

    `commands`: the subparsers of `zapfs`. `connection`: has the flags for reaching the admin API.
    """
    backup = _parser(commands, "backup", "back up or restore a server or cluster, including its objects")
    _add_backup(_verbs(backup), connection, add_settings)
    checkpoint = _parser(commands, "checkpoint", "roll back a server's metadata to one of its automatic local copies")
    checkpoint.epilog = "A checkpoint contains no object data. To back up everything, use `zapfs backup`."
    _add_checkpoint(_verbs(checkpoint), connection, add_settings)


def _verbs(parser: argparse.ArgumentParser) -> Any:
    return parser.add_subparsers(dest="verb", required=True, metavar="VERB")


def _parser(commands: Any, name: str, text: str, *parents: argparse.ArgumentParser) -> argparse.ArgumentParser:
    description = f"{text[0].upper()}{text[1:]}."
    parser: argparse.ArgumentParser = commands.add_parser(name, help=text, description=description, parents=parents)
    return parser


def _add_backup(verbs: Any, connection: argparse.ArgumentParser, add_settings: AddSettings) -> None:
    create = _parser(verbs, "create", "back up the running server or cluster; only new data is copied", connection)
    create.add_argument("--initialize", action="store_true", help="use a destination that was emptied or taken over")
    _parser(verbs, "status", "show all kinds of backup, the running backup and the latest results", connection)
    _parser(verbs, "cancel", "stop the running backup or prune; the next backup reuses what was copied", connection)
    listing = _parser(verbs, "list", "list the backups at a destination")
    listing.add_argument("--json", action="store_true", help=_JSON)
    verify = _parser(verbs, "verify", "read backups and verify every checksum")
    verify.add_argument("--name", help="verify this backup only")
    drill = _parser(verbs, "drill", "test a restore of the newest backup without changing any data", connection)
    prune = _parser(
        verbs, "prune", "delete backups that are outside the retention settings, even recent ones", connection
    )
    restore = _parser(verbs, "restore", "restore objects (--bucket), or everything into a new server or cluster")
    restore.add_argument("--name", help="the backup to restore (default: the newest complete one)")
    # These two also apply without --bucket, to the rollback of a server by a metadata-only backup.
    restore.add_argument("--dry-run", action="store_true", help="only show what would be replaced or lost")
    restore.add_argument(
        "--allow", action="append", metavar="KIND[,KIND]", help="accept these kinds of harm, which --dry-run shows"
    )
    restore.add_argument(
        "--disable-keys", action="store_true", help="disable all access keys of the backup, including those of root"
    )
    _add_remote_prune(prune)
    _add_follow(verbs, connection)
    _add_promote(verbs, connection)
    recovery = _parser(verbs, "recovery-file", "write the file with the keys and credentials that a restore needs")
    recovery.add_argument("file", type=Path, metavar="FILE", help="the file to write; an existing one keeps its keys")
    add_settings(recovery, ["data_dir", "iam_master_key_file", *_ACCESS_SETTINGS])
    for parser in (create, listing, verify, drill, prune, restore, recovery):
        parser.add_argument(
            "destination", nargs="?", metavar="DESTINATION", help=f"{FORMS} (default: server_backup_to)"
        )
    _add_object_options(listing, restore)
    for parser in (create, drill, prune, restore):
        parser.add_argument("--no-wait", action="store_true", help="start the job and do not wait for its result")
    for parser in (listing, verify, restore):
        parser.add_argument(
            "--recovery-file",
            type=Path,
            metavar="FILE",
            help="supplies the destination, its credentials and the keys; - reads standard input",
        )
        parser.add_argument(
            "--as-of", metavar="TIME", help="read a versioned bucket as it was then, such as 2026-01-31T08:00:00Z"
        )
        _add_key_file(parser, "the master key file of the server that was backed up")
        parser.add_argument("--ca-file", metavar="FILE", help="additional certificates (PEM) to trust for a URL")
        add_settings(parser, ["data_dir", *(["devices"] if parser is restore else []), *_ACCESS_SETTINGS])


def _add_remote_prune(prune: argparse.ArgumentParser) -> None:
    prune.add_argument(
        "--recovery-file", type=Path, metavar="FILE", help="prune without the server, by this file's retention settings"
    )
    prune.add_argument("--dry-run", action="store_true", help="with --recovery-file: only show what would be deleted")
    prune.add_argument(
        "--allow", action="append", metavar="KIND[,KIND]", help="with --recovery-file: `deleted` ends the protection"
    )
    prune.set_defaults(master_key_file=None)


def _add_follow(verbs: Any, connection: argparse.ArgumentParser) -> None:
    text = "make this installation a read-only copy of another site, or show the status of the two"
    follow = _parser(verbs, "follow", text, connection)
    follow.add_argument(
        "primary", nargs="?", metavar="URL", help="the S3 endpoint of the site to follow, or its new address"
    )
    follow.add_argument(
        "--recovery-file", type=Path, metavar="FILE", help="the primary's recovery file; - reads standard input"
    )
    _add_key_file(follow, "the primary's master key file, instead of its recovery file")
    follow.add_argument("--site-ca-file", metavar="FILE", help="additional certificates (PEM) for the other site")
    follow.add_argument("--rate", metavar="SIZE", help="the most bytes per second to read from the primary; 0 for all")
    follow.add_argument("--dry-run", action="store_true", help="only show what this site would lose")
    follow.add_argument(
        "--allow", action="append", metavar="KIND[,KIND]", help="accept these kinds of harm, which --dry-run shows"
    )
    follow.add_argument("--no-wait", action="store_true", help="do not wait for the first copy")
    follow.add_argument("--compare", action="store_true", help="at the follower: compare all buckets now")
    follow.add_argument("--stop", action="store_true", help="at the primary: forget the other site")


def _add_promote(verbs: Any, connection: argparse.ArgumentParser) -> None:
    text = "make a follower the primary, or let a restored server write to the original's tiers, targets and backups"
    promote = _parser(verbs, "promote", text, connection)
    promote.add_argument("--dry-run", action="store_true", help="only show the original's state and the harm")
    promote.add_argument(
        "--allow", action="append", metavar="KIND[,KIND]", help="accept these kinds of harm, which --dry-run shows"
    )
    promote.add_argument("--force", action="store_true", help="promote although the original may still be running")
    promote.add_argument("--address", metavar="URL", help="at a follower: its S3 endpoint, for the primary to follow")
    promote.add_argument("--site-ca-file", metavar="FILE", help="additional certificates (PEM) to trust for --address")


def _add_object_options(listing: argparse.ArgumentParser, restore: argparse.ArgumentParser) -> None:
    listing.add_argument("--buckets", dest="lists_buckets", action="store_true", help="list the buckets in a backup")
    listing.add_argument("--bucket", help="list the objects of this bucket in a backup")
    listing.add_argument("--prefix", help="only keys that begin with this")
    listing.add_argument("--versions", action="store_true", help="also list old versions and delete markers")
    listing.add_argument("--name", help="the backup whose contents to list (default: the newest)")
    restore.add_argument(
        "--bucket", help="restore only objects of this bucket, into the running installation or to files"
    )
    restore.add_argument("--prefix", action="append", help="only keys that begin with this; can be repeated")
    restore.add_argument("--key", action="append", help="only this key; can be repeated")
    restore.add_argument("--to-bucket", metavar="BUCKET", help="restore into this bucket, and create it if necessary")
    restore.add_argument("--to-directory", metavar="DIRECTORY", help="write the objects as files; needs no server")
    restore.add_argument("--to-file", metavar="FILE", help="write the one --key to this new file; needs no server")
    restore.add_argument("--versions", action="store_true", help="add all missing versions, with their IDs and dates")
    restore.add_argument("--version-id", metavar="ID", help="make this version of the key the current object")
    restore.add_argument(
        "--repair", action="store_true", help="repair the known losses, or those of --bucket, in place"
    )
    restore.add_argument("--json", action="store_true", help="with --bucket or --repair: print JSON")
    for parser in (listing, restore):
        parser.add_argument("--endpoint", metavar="URL", help="address of the admin API, as for `zapfs admin`")
        parser.add_argument("--profile", metavar="NAME", help="endpoint and credentials, as for `zapfs admin`")


def _add_checkpoint(verbs: Any, connection: argparse.ArgumentParser, add_settings: AddSettings) -> None:
    create = _parser(verbs, "create", "create a checkpoint of the running server now", connection)
    create.set_defaults(no_wait=False)
    _parser(verbs, "status", "show the schedule and the latest results", connection)
    listing = _parser(verbs, "list", "list the checkpoints on the server's disks")
    listing.add_argument("--json", action="store_true", help=_JSON)
    verify = _parser(verbs, "verify", "read checkpoints and verify every checksum")
    verify.add_argument("name", nargs="?", metavar="NAME", help="a checkpoint (default: all)")
    restore = _parser(
        verbs, "restore", "replace the database of a stopped server with a checkpoint, and list the lost objects"
    )
    restore.add_argument("name", nargs="?", metavar="NAME", help="a checkpoint (default: the newest intact one)")
    restore.add_argument("--dry-run", action="store_true", help="only list the objects that would be lost")
    restore.add_argument(
        "--with-control-state",
        action="store_true",
        help=("also restore accounts, keys and policies from the checkpoint"),
    )
    restore.add_argument(
        "--allow", action="append", metavar="KIND[,KIND]", help="accept these kinds of harm, which --dry-run shows"
    )
    restore.add_argument("--keep-database", action="store_true", help="restore only a lost master key or control state")
    _add_key_file(restore, "the master key file, if neither the settings nor the disks have the key")
    for parser in (listing, verify, restore):
        add_settings(parser, ["data_dir", "devices"])


def add_database_verbs(verbs: Any, add_settings: AddSettings) -> None:
    """Add DATABASE_VERBS to the subparsers of `zapfs database`."""
    backup = _parser(verbs, "backup", "back up the MySQL or MariaDB database of a cluster now, and verify the backup")
    listing = _parser(verbs, "backups", "list the database backups at a destination")
    verify = _parser(verbs, "verify", "read database backups and verify every checksum")
    verify.add_argument("name", nargs="?", metavar="NAME", help="a backup (default: all)")
    restore = _parser(verbs, "restore", "restore a database backup into a database that has no buckets")
    restore.add_argument("name", nargs="?", metavar="NAME", help="a backup (default: the newest)")
    restore.add_argument("--if-empty", action="store_true", help="exit with 0 if the database has buckets")
    for parser in (backup, listing, verify, restore):
        flag, text = "--to" if parser is backup else "--from", f"{FORMS} (default: database_backup_to)"
        parser.add_argument(flag, dest="destination", metavar="DESTINATION", help=text)
        if parser is not backup:
            parser.add_argument("--ca-file", metavar="FILE", help="additional certificates (PEM) to trust for a URL")
        if parser is not verify:
            parser.add_argument("--json", action="store_true", help=_JSON)
        add_settings(parser, ["data_dir", "iam_master_key_file", *_ACCESS_SETTINGS])


def _add_key_file(parser: argparse.ArgumentParser, text: str) -> None:
    parser.add_argument("--master-key-file", type=Path, metavar="FILE", help=text)
