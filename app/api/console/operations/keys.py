"""The page of KMS keys. Manual: docs/reference/encryption-keys.md"""

from typing import Any

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import chosen_action, refusals_shown_on, step, text, texts_of
from app.core.harm import NOT_ALLOWED
from app.core.limits import KMS_DELETION_DAYS_MAX


def show_keys(console: ConsoleContext) -> Any:
    """The list, and the form for a new key."""
    keys = console.admin("GET", "/v1/kms/keys")["keys"]
    return console.page("operations/keys.html", keys=keys, days=KMS_DELETION_DAYS_MAX)


@refusals_shown_on(show_keys)
def change_keys(console: ConsoleContext) -> Any:
    """Create a key, or change the one named by `which`. A deletion has the longest waiting period."""
    action = chosen_action("create", "rotate", "enable", "disable", "delete")
    if action == "create":
        alias = text("alias") and f"alias/{text('alias').removeprefix('alias/')}"
        console.admin("POST", "/v1/kms/keys", {"alias": alias, **texts_of("description", "service", "service_key")})
    elif action == "rotate":
        console.admin("POST", f"/v1/kms/keys{step(text('which'))}/rotate")
    elif action == "delete":
        return _delete(console)
    else:
        console.admin("PATCH", f"/v1/kms/keys{step(text('which'))}", {"enabled": action == "enable"})
    return console.go("/console/keys", f"key_{action}")


def _delete(console: ConsoleContext) -> Any:
    """A deletion that would do harm leads to a page that shows it and asks for consent."""
    path, allowed = f"/v1/kms/keys{step(text('which'))}", request.form.getlist("allow")
    try:
        key = console.admin("DELETE", path, {"days": KMS_DELETION_DAYS_MAX, **({"allow": allowed} if allowed else {})})
    except ApiError as error:
        if error.code != NOT_ALLOWED:
            raise
        key = console.admin("DELETE", path, {"dry_run": True})
        return console.page("operations/key_deletion.html", key=key, days=KMS_DELETION_DAYS_MAX)
    return console.go("/console/keys", "key_delete_unchecked" if key["harm"] and not allowed else "key_delete")
