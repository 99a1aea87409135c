"""The settings of a start, combined from their sources. The files `*_settings.py` declare each setting with its roles,
subject, default, unit and description. Their classes form one chain, whose order is that of the help.

A flag wins over an environment variable (ZAPFS_NAME), that over the TOML file, that over a systemd credential, and that
over the default. Only roles/ and app/cli read settings. `zapfs ROLE --help` and docs/reference/settings.md are made
from the declarations (reference.py): regenerate the page after a change.
"""

import base64
import re
from collections.abc import Mapping
from dataclasses import Field, dataclass, fields
from pathlib import Path
from typing import Any, Final

from app.config.declaration import FILE_HOST as FILE_HOST
from app.config.declaration import GATEWAY as GATEWAY
from app.config.declaration import MANAGER as MANAGER
from app.config.declaration import ROLES as ROLES
from app.config.declaration import SERVER as SERVER
from app.config.declaration import SUBJECTS as SUBJECTS
from app.config.runtime_settings import RuntimeSettings
from app.config.secret_files import FILE_SUFFIX, SettingsLayer, read_secret_files, read_systemd_credentials
from app.config.sign_in_settings import ldap_mistakes, oidc_mistakes
from app.config.values import Bind
from app.core.machine_budget import WorkerBudget
from app.core.typed_text import parse_toml
from app.runtime.processors import machine_budget

ENVIRONMENT_PREFIX: Final = "ZAPFS_"
CONFIG_VARIABLE: Final = "ZAPFS_CONFIG"
CLIENT_VARIABLES: Final = frozenset(
    f"ZAPFS_{name}"
    for name in ("ENDPOINT", "PROFILE", "PROFILES", "CA_FILE", "ACCESS_KEY", "SECRET_KEY", "SESSION_TOKEN", "TOKEN")
)
"""Variables of `zapfs admin` (app/cli/admin/client.py). A server started in the same shell ignores them."""
DEV_ACCESS_KEY: Final = "AKIAIOSFODNN7EXAMPLE"
DEV_SECRET_KEY: Final = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"  # noqa: S105 -- the example key of AWS's own documentation


class SettingsError(Exception):
    """The settings are invalid. `mistakes`: every mistake found, one line each, naming where the value came from."""

    def __init__(self, mistakes: list[str]) -> None:
        self.mistakes = mistakes
        super().__init__("; ".join(mistakes))


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings(RuntimeSettings):
    """The settings of one start. Made by `resolve_settings`; every value is checked."""

    @property
    def root_keys(self) -> tuple[str, str] | None:
        """Access key and secret key of the root account; None where the settings name none."""
        if self.root_access_key:
            return self.root_access_key, self.root_secret_key
        return (DEV_ACCESS_KEY, DEV_SECRET_KEY) if self.dev else None

    @property
    def worker_budget(self) -> WorkerBudget:
        """The share of this machine that each worker has."""
        return machine_budget().per_worker(self.workers)

    def plain(self) -> dict[str, Any]:
        """The settings as JSON values; `from_plain` gives them back."""
        return {f.name: plain_value(getattr(self, f.name)) for f in fields(self)}

    @staticmethod
    def from_plain(values: Mapping[str, Any]) -> "Settings":
        """The inverse of `plain`. Raises KeyError or ValueError on anything else."""
        given = {name: value for name, value in values.items() if value != ""}
        return Settings(**{name: SETTINGS[name].metadata["parse"](value) for name, value in given.items()})


SETTINGS: Final[Mapping[str, Field[Any]]] = {f.name: f for f in fields(Settings)}
_SECRETS: Final = [name for name, setting in SETTINGS.items() if setting.metadata["secret"]]
_IN_FILES: Final = [name for name in _SECRETS if name + FILE_SUFFIX not in SETTINGS]
_NAMES: Final = (*SETTINGS, *(name + FILE_SUFFIX for name in _IN_FILES))
OLD_NAMES: Final[Mapping[str, str]] = {
    old + suffix: name + suffix
    for name, setting in SETTINGS.items()
    if (old := setting.metadata["old"])
    for suffix in ("", *([FILE_SUFFIX] if name in _IN_FILES else []))
}
"""Old name -> today's, of settings that were renamed."""
ACCEPTED_NAMES: Final = (*_NAMES, *OLD_NAMES)
"""Names that a settings file or the environment may give: those of the settings, old names, and for a secret NAME_file,
which names the file that holds it."""


def flag_of(name: str) -> str:
    """The command-line flag of a setting."""
    return "--" + name.replace("_", "-")


def variable_of(name: str) -> str:
    """The environment variable of a setting."""
    return ENVIRONMENT_PREFIX + name.upper()


def plain_value(value: object) -> object:
    """A setting's value as JSON has it."""
    if value is None:
        return ""
    if isinstance(value, bytes):
        return base64.b64encode(value).decode() if value else ""
    if isinstance(value, Bind | Path):
        return str(value)
    return [plain_value(item) for item in value] if isinstance(value, tuple) else value


DEFAULT_DATA_DIR: Final = Path("data")


def resolve_settings(
    flags: Mapping[str, str],
    environ: Mapping[str, str],
    config: Path | None = None,
    parsed: Mapping[str, Any] | None = None,
    *,
    is_server: bool = False,
    shared: Mapping[str, object] | None = None,
) -> Settings:
    """The settings from all sources. `flags`: given flags by setting name. `config`: the TOML file, else ZAPFS_CONFIG
    names it. `parsed`: values that only flags override. `shared`: those of a cluster, which every other source
    overrides. Raises SettingsError with every mistake of every source."""
    mistakes: list[str] = []
    secrets = [name for name in ACCEPTED_NAMES if OLD_NAMES.get(name, name) in _SECRETS]
    credentials = read_systemd_credentials(environ, [*secrets, "root_access_key"], mistakes)  # beside its secret
    file = _file_layer(config, environ, mistakes)
    environment = _environment_layer(environ, mistakes)
    given: SettingsLayer = {name: (flag_of(name), value) for name, value in flags.items()}
    layers = [
        _with_new_names(credentials, mistakes),
        read_secret_files(_with_new_names(file, mistakes), _IN_FILES, mistakes),
        read_secret_files(_with_new_names(environment, mistakes), _IN_FILES, mistakes),
        _with_new_names(given, mistakes),
    ]
    values: dict[str, Any] = {"data_dir": DEFAULT_DATA_DIR.absolute(), "raft_dir": Path("data/raft").absolute()}
    layers.insert(0, _shared_layer(shared or {}, layers))
    values |= _parse(layers, mistakes)
    values |= {name: value for name, value in (parsed or {}).items() if name not in layers[-1]}
    settings = Settings(**_dependent_defaults(values, is_server=is_server) | values)
    # A setting that was rejected has its default here, so a contradiction that names it would be a false report.
    named = {name.removesuffix(FILE_SUFFIX) for layer in (file, environment, *layers) for name in layer}
    rejected = {OLD_NAMES.get(name, name) for name in named} - values.keys()
    mistakes += [text for text in _contradictions(settings) if rejected.isdisjoint(re.findall(r"\w+", text))]
    if mistakes:
        raise SettingsError(mistakes)
    return settings


def parse_given(config: Path | None, assigned: Mapping[str, str]) -> dict[str, Any]:
    """Only the values in a file and in `assigned`, without a check of how they go together. Raises SettingsError."""
    mistakes = [_unknown(name, name, list(_NAMES)) for name in assigned if name not in ACCEPTED_NAMES]
    secrets = (name for name in assigned if OLD_NAMES.get(name, name) in _SECRETS)
    mistakes += [f"{name}: other users can see a command's arguments; put this secret into a file" for name in secrets]
    given: SettingsLayer = {name: (name, value) for name, value in assigned.items() if name in ACCEPTED_NAMES}
    layers = (_file_layer(config, {}, mistakes), given)
    values = _parse(
        [read_secret_files(_with_new_names(one, mistakes), _IN_FILES, mistakes) for one in layers], mistakes
    )
    if mistakes:
        raise SettingsError(mistakes)
    return values


def _parse(layers: list[SettingsLayer], mistakes: list[str]) -> dict[str, Any]:
    """Later layers override earlier ones."""
    values = {}
    for layer in layers:
        for name, (source, raw) in layer.items():
            try:
                values[name] = SETTINGS[name].metadata["parse"](raw)
            except ValueError as error:
                mistakes.append(f"{source}: {error}")
    return values


def _shared_layer(shared: Mapping[str, object], local: list[SettingsLayer]) -> SettingsLayer:
    """The shared keys do not fit a machine's own certificates."""
    has_certificates = any("tls_certificates" in layer for layer in local)
    names = (name for name in shared if not (has_certificates and name == "tls_keys"))
    return {name: (f"the shared setting {name}", shared[name]) for name in names}


def _dependent_defaults(values: Mapping[str, Any], *, is_server: bool) -> dict[str, Any]:
    """The defaults that follow from other settings. Only SQLite has a committer, which makes many workers pay."""
    machine = machine_budget()
    has_committer = is_server and not values.get("metadata_url")
    workers = values.get("workers", machine.server_workers if has_committer else machine.cluster_workers)
    budget = machine.per_worker(workers)
    return {
        "block_public_access": not values.get("minio_compatibility"),
        "workers": workers,
        "buffer_pool_bytes": budget.buffer_bytes,
        "metadata_connections": budget.database_connections,
    }


def _with_new_names(layer: SettingsLayer, mistakes: list[str]) -> SettingsLayer:
    """The layer with today's name in place of each old one. Old and new together in one layer is a mistake."""
    found = {name: value for name, value in layer.items() if name not in OLD_NAMES}
    for old in sorted(layer.keys() & OLD_NAMES.keys()):
        new = OLD_NAMES[old]
        if new in layer:
            mistakes.append(
                f"{layer[old][0]}: this is the old name of {layer[new][0]}, which is also set; remove the old name"
            )
        else:
            found[new] = layer[old]
    return found


def _unknown(source: str, name: str, known: list[str]) -> str:
    import difflib  # here, because every process would keep it in memory

    near = difflib.get_close_matches(name, known, n=1)
    return f"{source}: no such setting" + (f" (did you mean {near[0]}?)" if near else "")


def _file_layer(config: Path | None, environ: Mapping[str, str], mistakes: list[str]) -> SettingsLayer:
    path = config or (Path(environ[CONFIG_VARIABLE]) if environ.get(CONFIG_VARIABLE) else None)
    if path is None:
        return {}
    try:
        content = parse_toml(path.read_bytes())
    except OSError as error:
        mistakes.append(f"{path}: {error.strerror}")
        return {}
    except ValueError as error:
        mistakes.append(f"{path}: {error}")
        return {}
    mistakes += [_unknown(f"{path}: {name}", name, list(_NAMES)) for name in content if name not in ACCEPTED_NAMES]
    return {name: (f"{path}: {name}", value) for name, value in content.items() if name in ACCEPTED_NAMES}


_COMMON_LEVELS: Final = {"trace": "debug", "notice": "info", "warn": "warning", "critical": "error", "fatal": "error"}
"""Applications share LOG_LEVEL, and use these names too."""


def _environment_layer(environ: Mapping[str, str], mistakes: list[str]) -> SettingsLayer:
    layer: SettingsLayer = {}
    if level := environ.get("LOG_LEVEL", "").lower():
        layer["log_level"] = ("LOG_LEVEL", _COMMON_LEVELS.get(level, level))
    known = {variable_of(name): name for name in ACCEPTED_NAMES}
    for variable in sorted(environ):
        if not variable.startswith(ENVIRONMENT_PREFIX) or variable in (CONFIG_VARIABLE, *CLIENT_VARIABLES):
            continue
        if variable in known:
            layer[known[variable]] = (variable, environ[variable])
        else:
            mistakes.append(_unknown(variable, variable, [variable_of(name) for name in _NAMES]))
    return layer


def _contradictions(settings: Settings) -> list[str]:
    """Mistakes in how settings go together."""
    mistakes = []
    if settings.dev:
        mistakes += [
            f"dev: the development credentials are public, so {name} must be a loopback address, not {bind.host}"
            for name, bind in (("s3_bind", settings.s3_bind), ("admin_bind", settings.admin_bind))
            if not bind.loopback
        ]
    if settings.s3_bind == settings.admin_bind and settings.s3_bind.port:
        mistakes.append(f"s3_bind and admin_bind: both are {settings.s3_bind}; choose another port for one of them")
    if settings.metadata_verify_members and settings.metadata_url and not settings.cluster_secret:
        mistakes.append("metadata_verify_members: requires cluster_secret")
    if settings.iam_master_key and settings.iam_master_key_file:
        mistakes.append("iam_master_key and iam_master_key_file: set only one of them")
    if settings.backup_bucket and not (settings.backup_access_key and settings.backup_secret_key):
        mistakes.append("backup_bucket: requires backup_access_key and backup_secret_key")
    for name in ("server_backup_to", "database_backup_to"):
        if getattr(settings, name).startswith("http") and not (
            settings.backup_access_key and settings.backup_secret_key
        ):
            mistakes.append(f"{name}: a URL requires backup_access_key and backup_secret_key")
    if bool(settings.root_access_key) != bool(settings.root_secret_key):
        mistakes.append("root_access_key and root_secret_key: set both or neither")
    if not (settings.dev or settings.minio_compatibility) and settings.root_access_key == DEV_ACCESS_KEY:
        mistakes.append("root_access_key: the development credentials are public and require --dev")
    if settings.tls_keys and len(settings.tls_keys) != len(settings.tls_certificates):
        mistakes.append(
            f"tls_keys: lists {len(settings.tls_keys)} files, but tls_certificates lists "
            f"{len(settings.tls_certificates)}; specify one key for each certificate, in the same order"
        )
    return mistakes + ldap_mistakes(settings, dev=settings.dev) + oidc_mistakes(settings, dev=settings.dev)
