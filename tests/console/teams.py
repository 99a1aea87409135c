"""The steps of a person who is a member of two teams, for any provider."""

import re
from configparser import ConfigParser
from typing import Any

from playwright.sync_api import Page, expect

from tests.console.browsing import press
from tests.support.server import sdk_client

TEAMS = ("design", "sales")


def set_up_team(admin: Page, team: str, kind: str, member: str) -> None:
    """A bucket, and a group that may write to it and has an external member."""
    admin.goto("/console/buckets?new")
    admin.locator("#name").fill(team)
    press(admin, "Create bucket")
    expect(admin.get_by_text("Bucket created.")).to_be_visible()
    admin.goto("/console/people/groups")
    admin.get_by_text("Create group").click()
    admin.get_by_label("Name", exact=True).fill(team)
    press(admin, "Create")
    admin.get_by_label("Bucket", exact=True).fill(team)
    admin.get_by_label("Access level").select_option("write")
    press(admin, "Grant access")
    expect(admin.get_by_role("link", name=f"{team}-write")).to_be_visible()
    admin.get_by_label("Kind of member").select_option(label=kind)
    admin.get_by_label("Value", exact=True).fill(member)
    press(admin, "Add external member")
    expect(admin.get_by_text(f":groups={member}")).to_be_visible()


def upload_to_both_teams(page: Page) -> None:
    """From the start page, store notes.txt in each bucket."""
    for team in TEAMS:
        expect(page.get_by_role("main").get_by_role("link")).to_have_text(list(TEAMS))
        page.get_by_role("link", name=team).click()
        page.locator("#files").set_input_files({"name": "notes.txt", "mimeType": "text/plain", "buffer": b"notes"})
        expect(page.get_by_role("link", name="notes.txt", exact=True)).to_be_visible()
        page.goto("/console/")


def create_key(page: Page) -> Any:
    """An S3 client with the rclone settings that the console shows for a new key."""
    page.get_by_role("link", name="My access keys").click()
    page.get_by_label("Name", exact=True).fill("rclone on my laptop")
    press(page, "Create access key")
    settings = ConfigParser()
    settings.read_string(page.locator("pre", has_text=re.compile("type = s3")).inner_text())
    remote = settings[settings.sections()[0]]
    page.get_by_role("link", name="I have saved the key").click()
    expect(page.get_by_role("row", name="rclone on my laptop")).to_contain_text("Active")
    keys = {f"aws_{name}": remote[name] for name in ("access_key_id", "secret_access_key")}
    return sdk_client("s3", endpoint_url=remote["endpoint"], region_name=remote["region"], **keys)
