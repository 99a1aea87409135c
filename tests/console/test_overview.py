"""The overview page, the health banner, and the console below a path."""

import json
import re
import shlex
from html import unescape
from types import SimpleNamespace

import gevent
import pytest
from gevent.event import Event
from playwright.sync_api import Page, expect

from app.api.console.backups.index import with_attempts
from app.api.console.formats import with_code
from app.api.console.health import Banner
from app.api.console.machines import headline
from app.api.console.operations.replication import routes_of
from app.config.values import console_url
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.verdict import judge
from tests.console.browsing import sign_in
from tests.support.console_user import Person
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import DEVELOPMENT, Server
from tests.support.shell import Shell
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Empty at first. Its console is below /storage, so every link that lacks the path is found."""
    settings = {"ZAPFS_PUBLIC_CONSOLE_URL": "https://example.com/storage/"}
    with Server(tmp_path_factory.mktemp("overview") / "data", dev=True, workers=1, environment=settings) as server:
        yield server


def test_the_endpoint_is_quoted_for_a_shell(server):
    person = Person(server)
    page = person.get("overview", headers={"Host": "[::1]:1"}, cookies=person.cookies.get_dict()).text
    copied = [unescape(text) for text in re.findall(r'data-copy="([^"]*(?:--endpoint-url|export)[^"]*)"', page)]
    assert len(copied) == 3
    assert all(shlex.quote(f"http://[::1]:{server.s3_port}") in text for text in copied)


def test_a_new_user_follows_the_first_steps_below_a_path(server, page: Page, accessible, tmp_path):
    requested = []
    page.on("request", lambda request: requested.append(request.url.removeprefix(server.console)))
    page.goto("/storage/")
    page.get_by_label("Access key").fill(DEVELOPMENT.access_key)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("heading", name="Healthy, with no failure tolerance.")).to_be_visible()
    expect(page.get_by_role("region", name="Last backup")).to_contain_text("No backups are scheduled.")
    expect(page.locator(".health.good")).not_to_contain_text("`")
    expect(page.get_by_role("link", name="Create the first bucket")).to_be_visible()
    page.get_by_text("Configuration to copy").click()
    expect(page.locator(".clients pre").first).to_contain_text(f"export AWS_ENDPOINT_URL={server.endpoint}")
    assert DEVELOPMENT.secret_key not in page.content()
    accessible(page)
    for command in page.locator(".start li code").all_inner_texts()[1:]:
        Shell(server, tmp_path).run("sh", "-c", command)
    page.reload()
    expect(page.get_by_role("region", name="Stored data")).to_contain_text("Objects: 1 · Buckets: 1")
    expect(page.get_by_role("heading", name="Get started")).to_have_count(0)
    page.get_by_role("link", name="Buckets").click()
    page.get_by_role("link", name="first").click()
    name = 'href="/console/x'
    page.locator("#files").set_input_files({"name": name.replace("/", "-"), "mimeType": "text/plain", "buffer": b"x"})
    expect(page.get_by_role("link", name=name.replace("/", "-"), exact=True)).to_be_visible()
    server.client().put_object(Bucket="first", Key=f"a {name}", Body=b"")
    page.goto(f"/storage/console/buckets/first/object?key=a {name}")
    expect(page.get_by_role("navigation", name="Breadcrumb").get_by_role("listitem").nth(3)).to_have_text("console")
    page.get_by_role("button", name="Sign out").click()
    expect(page).to_have_url(re.compile("/storage/console/sign-in$"))
    assert [url for url in requested if not url.startswith("/storage/")] == []


def test_commands_become_code_and_other_text_stays_escaped():
    assert with_code("<b> run `ls <a>` or ` x") == "&lt;b&gt; run <code>ls &lt;a&gt;</code> or ` x"


def test_a_silence_is_added_and_ended_only_with_permission(server, root: Page, accessible):
    def silences() -> list[tuple[str, str, int]]:
        listed = json.loads(server.admin("check", "--json"))["silences"]
        return [(each["code"], each["reason"], round((each["until_ms"] - each["since_ms"]) / 3.6e6)) for each in listed]

    root.goto("/console/health")
    condition = root.locator("#conditions").get_by_text("single_point_of_failure").first
    expect(condition).to_be_visible()
    root.get_by_label("Condition", exact=True).select_option("single_point_of_failure")
    root.get_by_label("Reason").fill("a <test> machine")
    root.get_by_label("Duration").fill("soon")
    root.get_by_role("button", name="Silence", exact=True).click()
    expect(root.get_by_role("alert")).to_contain_text("The duration must be a whole number")
    root.get_by_label("Duration").fill(" 2 Days ")
    root.get_by_role("button", name="Silence", exact=True).click()
    expect(root.locator("#silences")).to_contain_text("a <test> machine")
    expect(condition).to_have_count(0)
    accessible(root)

    viewer = Person(server, user_with_policy(server, "viewer", {"Action": "admin:GetHealth", "Resource": "*"}))
    shown = viewer.get("health").text
    assert "a &lt;test&gt; machine" in shown
    assert 'name="do"' not in shown
    assert "health/losses" not in shown
    viewer.post("health", data={"csrf": viewer.csrf, "do": "unsilence", "which": "single_point_of_failure"})
    assert silences() == [("single_point_of_failure", "a <test> machine", 48)]

    root.get_by_role("button", name="End silence").click()
    expect(condition).to_be_visible()
    root.get_by_role("link", name="Unreadable objects").click()
    expect(root.get_by_text("No such objects are known.")).to_be_visible()
    accessible(root)


def test_manual_and_failed_backups_are_reported():
    def job(state: str, started_ms: int, error: str = "", kind: str = "backup") -> dict:
        return {"kind": kind, "state": state, "started_ms": started_ms, "error": error}

    def shown(destination: str, *jobs: dict) -> tuple[int, str]:
        status = with_attempts({"destination": destination, "last_ms": 0, "jobs": jobs})
        return status["last_ms"], status["failure"]

    assert shown("") == (0, "")
    assert shown("", job("running", 4), job("done", 3, kind="prune"), job("failed", 2, "full")) == (0, "full")
    assert shown("", job("done", 2), job("failed", 1, "full")) == (2, "")
    assert shown("/scheduled", job("done", 2)) == (0, "")


def test_all_failures_count_if_a_gateway_does_not_report_which_were_retried():
    older = {"failed": 2, "error": "denied", "waiting": 0, "resyncing": False, "active": True}
    routes = routes_of({"routes": [older, older | {"failed_since_resync": 0}]})
    assert [route["state"] for route in routes] == ["failed", "current"]


def test_a_proxy_may_remove_the_path(signed_in):
    assert signed_in.get("/console/").headers["location"] == "/storage/console/overview"
    assert 'href="/storage/console/buckets"' in signed_in.get("/console/overview").text


def test_a_limited_user_sees_neither_the_overview_nor_its_menu_entry(server, page: Page):
    keys = user_with_policy(server, "limited", {"Action": "s3:ListBucket", "Resource": "arn:aws:s3:::first"})
    sign_in(page, keys.access_key, keys.secret_key)
    page.goto("/console/overview")
    expect(page).to_have_url(re.compile("/console/buckets$"))
    expect(page.get_by_role("navigation", name="Main navigation").get_by_role("link")).to_have_text(
        ["Buckets", "Jobs", "Manual"]
    )


@pytest.mark.parametrize(
    ("given", "taken"),
    [
        ("", ""),
        ("https://a:1/", "https://a:1"),
        ("http://a/console/", "http://a"),
        ("http://a/b/c/console", "http://a/b/c"),
    ],
)
def test_the_public_url_is_normalized(given, taken):
    assert console_url(given) == taken


@pytest.mark.parametrize(
    "given", ["/storage", "a/b", "http://a//b", 'http://a/"', "http://a/../b", "http://a/console/b"]
)
def test_an_unusable_public_url_is_refused(given):
    with pytest.raises(ValueError, match="must"):
        console_url(given)


class Operator(SimpleNamespace):
    """A visit whose clock is set by hand."""

    def __init__(self) -> None:
        super().__init__(operator=True, may=lambda _: True, now_ms=10**6)
        self.parts = SimpleNamespace(now_ms=lambda: self.now_ms)


@pytest.mark.parametrize(
    ("kind", "shown"),
    [(codes.SINGLE_POINT_OF_FAILURE, False), (codes.REDUNDANCY_REDUCED, True), (codes.GC_PAUSED, True)],
)
def test_the_banner_shows_problems_to_operators_only(kind, shown):
    margins = {"disks_may_fail": 0, "data_disks_may_fail": 0, "may_fail_known": True}
    found = headline(judge([kind()]).as_json(), margins, "disks", is_cluster=False)
    banner, console = Banner(lambda _: found), Operator()
    assert (banner.problem(console) is not None) == shown
    console.operator = False
    assert banner.problem(console) is None


@pytest.mark.parametrize("is_cluster", [False, True])
def test_no_critical_verdict_has_the_title_of_a_warning(is_cluster):
    margins = {"disks_may_fail": 0, "data_disks_may_fail": 0, "may_fail_known": True}
    titles = {"bad": set(), "warn": set()}
    for kind in codes.KINDS.values():
        verdict = judge([kind()])
        if verdict.ready and verdict.problems:
            found = headline(verdict.as_json(), margins, "disks", is_cluster=is_cluster)
            titles[found.kind].add(found.title)
    assert titles["bad"]
    assert titles["bad"].isdisjoint(titles["warn"])


def test_the_banner_does_not_report_health_that_it_could_not_check():
    response = Event()

    def check(_):
        response.wait()
        raise Unavailable("down")

    banner, console = Banner(check), Operator()
    assert banner.problem(console) is None
    console.now_ms += 11_000
    assert banner.problem(console).level == "unchecked"
    response.set()
    gevent.idle()
    assert banner.problem(console).level == "unchecked"


def test_the_overview_shows_replication_and_tiers_whose_remote_is_unreachable(server, root: Page, accessible, tmp_path):
    s3, enabled = server.client(), {"Status": "Enabled"}
    replication, tiers = (root.get_by_role("region", name=name, exact=True) for name in ("Replication", "Tiers"))
    root.goto("/console/overview")
    assert (replication.count(), tiers.count()) == (0, 0)
    with Server(tmp_path / "other", dev=True, workers=1) as other:
        for client, bucket in ((s3, "near"), (other.client(), "far"), (other.client(), "cold")):
            client.create_bucket(Bucket=bucket)
            client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=enabled)
        (tmp_path / "secret").write_text(DEVELOPMENT.secret_key)
        keys = ("--access-key", DEVELOPMENT.access_key, "--secret-key-file", str(tmp_path / "secret"))
        server.admin("remote", "add", "other", other.endpoint, *keys)
        server.admin("tier", "add", "COLD", "--remote", "other", "--bucket", "cold")
        rule = {**enabled, "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:other::far"}}
        configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule]}
        s3.put_bucket_replication(Bucket="near", ReplicationConfiguration=configuration)
        root.reload()
        expect(replication).to_have_text(re.compile(r"Waiting: 0\s*$"))
    s3.put_object(Bucket="near", Key="replicated", Body=b"x")
    s3.create_bucket(Bucket="tiered")
    s3.put_object(Bucket="tiered", Key="large", Body=bytes(200_000), StorageClass="COLD")

    def shows_both() -> bool:
        root.reload()
        return "Failing destinations: 1" in replication.inner_text() and "with errors: 1" in tiers.inner_text()

    wait_until(shows_both, 90, interval_s=1)
    accessible(root)


def test_delete_markers_are_not_counted_and_a_bucket_fits_a_phone(server, page: Page, accessible):
    def objects():
        return int(re.search(r"Objects: (\d+)", Person(server).get("overview").text)[1])

    before, s3 = objects(), server.client()
    s3.create_bucket(Bucket="markers")
    s3.put_bucket_versioning(Bucket="markers", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="markers", Key="folder/kept", Body=b"x")
    s3.delete_objects(Bucket="markers", Delete={"Objects": [{"Key": key} for key in "abc"]})
    wait_until(lambda: "Objects: ≤" not in Person(server).get("overview").text)
    assert objects() == before + 1

    page.set_viewport_size({"width": 390, "height": 800})
    page.goto("/storage/")
    page.get_by_label("Access key").fill(DEVELOPMENT.access_key)
    page.get_by_role("button", name="Sign in").click()
    page.get_by_role("link", name="Buckets").click()
    page.get_by_role("link", name="markers").click()
    accessible(page)
    for links in (".top nav a", "#tabs a"):
        assert len({link.bounding_box()["y"] for link in page.locator(links).all()}) == 1
    for tab in page.locator("#tabs a").all():
        expect(tab).to_be_in_viewport(ratio=1)
    assert page.locator("table.objects").bounding_box()["y"] < 360
    page.locator(".top nav a").last.click()
    expect(page.locator(".top nav [aria-current]")).to_be_in_viewport(ratio=0.9)
