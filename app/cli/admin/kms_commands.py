"""Commands for KMS keys and the master key."""

from collections.abc import Mapping
from typing import Final

from app.cli.admin.previews import format_key_deletion, refused_harm
from app.cli.admin.spec import (
    AdminCommand,
    fixed_body,
    given_fields,
    number_field,
    preview_fields,
)

_KMS: Final = "/v1/kms/keys"
_KMS_KEY: Final = _KMS + "/{key}"
KMS_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "create": AdminCommand(
        "create an encryption key",
        "POST",
        _KMS,
        (),
        ("key_id", "alias", "description", "service", "service_key"),
        given_fields("key_id", "alias", "description", "service", "service_key"),
    ),
    "list": AdminCommand(
        "list encryption keys",
        "GET",
        _KMS,
        columns=("key_id", "aliases", "state", "versions", "created", "service", "description"),
    ),
    "show": AdminCommand("show an encryption key", "GET", _KMS_KEY, ("key",)),
    "rotate": AdminCommand("rotate the key: new objects use new key material", "POST", _KMS_KEY + "/rotate", ("key",)),
    "move": AdminCommand(
        "rotate the key and protect the new key material with a key service, or with the master key if --service is "
        "omitted",
        "PUT",
        _KMS_KEY + "/holder",
        ("key",),
        ("service", "service_key"),
        given_fields("service", "service_key"),
    ),
    "enable": AdminCommand(
        "allow encryption and decryption with the key again",
        "PATCH",
        _KMS_KEY,
        ("key",),
        content=fixed_body(enabled=True),
    ),
    "disable": AdminCommand(
        "reject encryption and decryption with the key", "PATCH", _KMS_KEY, ("key",), content=fixed_body(enabled=False)
    ),
    "delete": AdminCommand(
        "disable the key and destroy it after a waiting period; its objects then become permanently unreadable",
        "DELETE",
        _KMS_KEY,
        ("key",),
        ("days", "dry_run!", "allow*"),
        lambda given: {**number_field(given, "days", "days"), **preview_fields(given)},
        format_key_deletion,
        failure=refused_harm,
    ),
}
MASTER_KEY_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand("show how many secrets each master key encrypts", "GET", "/v1/master-key"),
    "reseal": AdminCommand(
        "re-encrypt secrets with the current master key; repeat until none are left", "POST", "/v1/master-key/reseal"
    ),
}
