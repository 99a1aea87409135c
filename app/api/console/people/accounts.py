"""Account pages, which only the operator can see."""

from typing import Any

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.people.index import People, people_of, steps


def show_accounts(console: ConsoleContext, error: str = "") -> Any:
    """All accounts. `error`: why a new one was refused."""
    accounts = console.admin("GET", "/v1/accounts")["accounts"]
    return people_of(console).page("accounts.html", accounts=accounts, error=error)


def create_account(console: ConsoleContext) -> Any:
    """Create an account, and show the first access key of its root."""
    name = request.form["name"].strip()
    try:
        made = console.admin("POST", "/v1/accounts", {"name": name})
    except ApiError as refused:
        return show_accounts(console, refused.message)
    return People(console, name).page("key.html", key=made, holder=name, kind="accounts")


def show_account(console: ConsoleContext, name: str, error: str = "") -> Any:
    """An account and the access keys of its root. `error`: why a change was refused."""
    account = console.admin("GET", f"/v1/accounts{steps(name)}")
    used = People(console, name).last_used()
    return People(console, "").page("account.html", entity=account, name=name, used=used, error=error)


def change_account(console: ConsoleContext, name: str) -> Any:
    """Do what a button of the page says (`do`), with the access key `which`."""
    path, action = f"/v1/accounts{steps(name)}", request.form.get("do", "")
    key_path = f"{path}{steps('access-keys', request.form.get('which', ''))}"
    try:
        if action == "new_key":
            key = console.admin("POST", f"{path}/access-keys")
            return People(console, "").page("key.html", key=key, holder=name, kind="accounts")
        if action == "delete":
            console.admin("DELETE", path)
            return console.go("/console/people/accounts", "people_deleted")
        if action in ("disable", "enable"):
            console.admin("PATCH", path, {"disabled": action == "disable"})
        elif action in ("disable_key", "enable_key"):
            console.admin("PATCH", key_path, {"active": action == "enable_key"})
        elif action == "drop_key":
            console.admin("DELETE", key_path)
    except ApiError as refused:
        return show_account(console, name, refused.message)
    return console.go(f"/console/people/accounts{steps(name)}", "people_changed")
