"""The console shows the installed manual."""

from playwright.sync_api import Page, expect

from app.api.console.formats import with_code
from app.core.health import codes


def test_menu_leads_to_the_guide_and_pictures_load(root: Page, accessible):
    root.get_by_role("navigation").get_by_role("link", name="Manual").click()
    accessible(root)
    root.get_by_role("main").get_by_role("link", name="Backing up", exact=True).click()
    expect(root.get_by_role("heading", level=1)).to_have_text("Backing up")
    accessible(root)
    root.goto("/console/manual/docs/reference/console.md")
    widths = root.locator("article img").evaluate_all("pictures => pictures.map(each => each.naturalWidth)")
    assert widths
    assert all(widths)


def test_section_that_an_earlier_release_cites_is_shown(root: Page):
    root.goto("/console/manual/docs/recovery.md#a-kms-key-was-destroyed")
    assert "/docs/reference/recovery.md" in root.url
    expect(root.locator("#a-kms-key-was-destroyed")).to_be_in_viewport()


def test_next_step_links_the_page_that_it_cites(signed_in):
    address = "/console/manual/docs/reference/recovery.md"
    assert f'<a href="{address}">' in with_code(codes.DATABASE_PROBLEM.remedy)
    assert signed_in.get(address).status_code == 200


def test_manual_needs_a_session(client):
    assert "/console/sign-in" in client.get("/console/manual/docs/README.md").headers["location"]


def test_other_files_of_the_installation_are_not_served(signed_in):
    for name in ("wsgi.py", "docs/redirects.toml", "docs/%2e%2e/wsgi.py", "docs/pictures"):
        assert signed_in.get(f"/console/manual/{name}").status_code == 404, name
