"""Reads the root credentials from MinIO's environment variables."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from app.config.secret_files import read_secret_file

USER_VARIABLES: Final = ("MINIO_ROOT_USER", "MINIO_ACCESS_KEY")
PASSWORD_VARIABLES: Final = ("MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY")
_IMAGE_FILES: Final = ("access_key", "secret_key")  # MinIO's image sets these, so they appear in copied environments
_SECRETS: Final = Path("/run/secrets")


def minio_root_keys(environ: Mapping[str, str]) -> tuple[str, str] | None:
    """User and password; None if neither is set. Raises ValueError."""
    variables = {name: value for name, value in environ.items() if value}
    user, password = minio_secret(USER_VARIABLES, variables), minio_secret(PASSWORD_VARIABLES, variables)
    if bool(user) != bool(password):
        raise ValueError("MINIO_ROOT_USER and MINIO_ROOT_PASSWORD: set both or neither")
    return (user, password) if user else None


def minio_secret(names: Sequence[str], variables: Mapping[str, str]) -> str:
    """A file overrides the variable. Its path may be relative to /run/secrets."""
    for name in names:
        if path := variables.get(f"{name}_FILE"):
            try:
                return read_secret_file(Path(path) if os.path.exists(path) else _SECRETS / path, private=False)
            except FileNotFoundError:
                if variables.keys().isdisjoint(names if path in _IMAGE_FILES else [name]):
                    raise ValueError(f"{name}_FILE: {path} does not exist") from None
            except ValueError as error:
                raise ValueError(f"{name}_FILE: {error}") from None
        if name in variables:
            return variables[name].strip()  # as MinIO does
    return ""
