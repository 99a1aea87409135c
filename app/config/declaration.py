"""How a setting is declared: the roles that read it, its subject, and its traits."""

from collections.abc import Callable
from dataclasses import field
from typing import Any, Final, TypedDict, Unpack

SERVER: Final = "server"
MANAGER: Final = "manager"
GATEWAY: Final = "metadata"
FILE_HOST: Final = "file"
ROLES: Final = (SERVER, MANAGER, GATEWAY, FILE_HOST)
"""The commands that read settings. Below, each setting names those that do."""
DATABASE_MEMBER: Final = "database serve"
"""Reads the settings that name it, and data_dir and log_level."""

S3_ROLES: Final = (SERVER, GATEWAY)
ADMIN_ROLES: Final = (SERVER, MANAGER)
KEY_ROLES: Final = (SERVER, MANAGER, GATEWAY)
CLUSTER_ROLES: Final = (MANAGER, GATEWAY, FILE_HOST)
WORKER_ROLES: Final = (SERVER, GATEWAY, FILE_HOST)

BOOLEAN: Final = "true|false"

ADDRESSES: Final = "Data and addresses"
TLS: Final = "Encrypted connections (TLS)"
CLUSTER: Final = "Cluster"
MEMBERS: Final = "Members of the replicated database"
KEYS: Final = "Root account and master keys"
BUCKETS: Final = "Buckets and objects"
LOGS: Final = "Logs, metrics and notifications"
BACKUPS: Final = "Backups and checkpoints"
RESOURCES: Final = "Resources and shutdown"
TASKS: Final = "Background tasks"
LDAP: Final = "Login with an LDAP directory"
OIDC: Final = "Sign-in to the web console with an OIDC provider"
SUBJECTS: Final = (ADDRESSES, TLS, CLUSTER, MEMBERS, KEYS, BUCKETS, LOGS, BACKUPS, RESOURCES, TASKS, LDAP, OIDC)
"""In the order of the help. Within a subject, settings stand in the order of their fields: the most used first."""


class _Traits(TypedDict, total=False):
    """The optional properties of a setting.

    `rare`: shown by --help-all only. `secret`: never taken from the command line, which every process of the machine
    can read, and left out of reprs. `old`: the name it had before, still accepted. `shown_default`: where the default
    depends on the machine.
    """

    rare: bool
    secret: bool
    old: str
    shown_default: str


def setting(
    about: tuple[str, tuple[str, ...]],
    parse: Callable[[object], Any],
    default: object,
    unit: str,
    reason: str,
    **traits: Unpack[_Traits],
) -> Any:
    """A field of Settings. `about`: its subject, and the roles that read it. `reason`: a sentence or two."""
    subject, roles = about
    known = {"rare": False, "secret": False, "old": "", "shown_default": "", **traits}
    metadata = {"parse": parse, "unit": unit, "reason": reason, "subject": subject, "roles": roles, **known}
    return field(default=default, repr=not known["secret"], metadata=metadata)
