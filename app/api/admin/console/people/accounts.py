"""Account pages, which only the operator can see."""

from typing import Any

from flask import request

from app.api.admin.console.people.index import People, people_of, steps
from app.api.admin.console.visit import ApiError, Visit


def show_accounts(visit: Visit, error: str = "") -> Any:
    """All accounts. `error`: why a new one was refused."""
    accounts = visit.admin("GET", "/v1/accounts")["accounts"]
    return people_of(visit).page("accounts.html", accounts=accounts, error=error)


def create_account(visit: Visit) -> Any:
    """Create an account, and show the first access key of its root."""
    name = request.form["name"].strip()
    try:
        made = visit.admin("POST", "/v1/accounts", {"name": name})
    except ApiError as refused:
        return show_accounts(visit, refused.message)
    return People(visit, name).page("key.html", key=made, holder=name, kind="accounts")


def show_account(visit: Visit, name: str, error: str = "") -> Any:
    """An account and the access keys of its root. `error`: why a change was refused."""
    account = visit.admin("GET", f"/v1/accounts{steps(name)}")
    used = People(visit, name).last_used()
    return People(visit, "").page("account.html", entity=account, name=name, used=used, error=error)


def change_account(visit: Visit, name: str) -> Any:
    """Do what a button of the page says (`do`), with the access key `which`."""
    path, action = f"/v1/accounts{steps(name)}", request.form.get("do", "")
    key_path = f"{path}{steps('access-keys', request.form.get('which', ''))}"
    try:
        if action == "new_key":
            key = visit.admin("POST", f"{path}/access-keys")
            return People(visit, "").page("key.html", key=key, holder=name, kind="accounts")
        if action == "delete":
            visit.admin("DELETE", path)
            return visit.go("/console/people/accounts", "people_deleted")
        if action in ("disable", "enable"):
            visit.admin("PATCH", path, {"disabled": action == "disable"})
        elif action in ("disable_key", "enable_key"):
            visit.admin("PATCH", key_path, {"active": action == "enable_key"})
        elif action == "drop_key":
            visit.admin("DELETE", key_path)
    except ApiError as refused:
        return show_account(visit, name, refused.message)
    return visit.go(f"/console/people/accounts{steps(name)}", "people_changed")
