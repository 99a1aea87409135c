"""The page of KMS keys. Manual: docs/encryption-keys.md"""

from typing import Any

from app.api.admin.console.context import ConsoleContext
from app.api.admin.console.operations.forms import chosen_action, refusals_shown_on, step, text, texts_of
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
        console.admin("DELETE", f"/v1/kms/keys{step(text('which'))}", {"days": KMS_DELETION_DAYS_MAX})
    else:
        console.admin("PATCH", f"/v1/kms/keys{step(text('which'))}", {"enabled": action == "enable"})
    return console.go("/console/keys", f"key_{action}")
