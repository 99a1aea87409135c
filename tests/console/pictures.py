"""Pictures of the console's pages, to look at and for the manual: `python -m tests.console.pictures FOLDER [NAME...]`.

Each page is shown wide and narrow, light and dark, on a healthy server with four disks, a backup and traffic.
The manual has the wide and light pictures, and the top 640 pixels of the overview. `--minutes 60` fills the charts.
Requires root.
"""

import argparse
import os
import random
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from math import sin
from mimetypes import guess_type
from pathlib import Path
from typing import Any, Final

from playwright.sync_api import Browser, sync_playwright

from tests.bench import sandbox
from tests.console.browsing import sign_in
from tests.support.server import Server

PAGES: Final = {
    "sign-in": "",
    "overview": "/overview",
    "buckets": "/buckets",
    "objects": "/buckets/photos?prefix=2026/",
    "search": "/buckets/photos/search?q=*.jpg&order=largest",
    "search-form": "/buckets/photos/search",
    "folder-sizes": "/buckets/photos/sizes?prefix=2026/",
    "empty-bucket": "/buckets/photos/empty",
    "archive": "/buckets/photos/object?key=2026/originals.zip",
    "object": "/buckets/photos/object?key=2026/harbour.svg",
    "settings": "/buckets/photos/settings",
    "lifecycle": "/buckets/photos/settings/lifecycle",
    "policy": "/buckets/photos/settings/policy",
    "snapshots": "/buckets/photos/snapshots",
    "snapshot": "/buckets/photos/snapshots/before-cleanup?prefix=2026/",
    "snapshot-changes": "/buckets/photos/snapshots/before-cleanup/changes",
    "snapshot-manage": "/buckets/photos/snapshots/before-cleanup/manage",
    "restore-preview": "/buckets/photos/snapshots/before-cleanup?prefix=2026/",
    "restore": "/buckets/backups/snapshots/before-cleanup",
    "jobs": "/jobs",
    "people": "/people/users",
    "user": "/people/users/maria",
    "access": "/access",
    "migrations": "/migrations",
    "migration-source": "/migrations/new",
    "replication": "/replication",
    "replication-rules": "/buckets/photos/settings/replication",
    "tiers": "/tiers",
    "remotes": "/remotes",
    "backups": "/backups",
    "second-site": "/second-site",
    "keys": "/keys",
    "health": "/health",
    "losses": "/health/losses",
    "machines": "/machines",
    "live": "/live",
    "requests": "/live/requests",
}
BUTTONS: Final = {"restore-preview": ["Restore this folder…"], "restore": ["Restore everything…", "Restore"]}
"""For pages that are the response to a form."""
SIZES: Final = {"wide": (1280, 800), "narrow": (390, 800)}
PICTURE: Final = (
    b'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 320 200"><rect width="320" height="200" fill="#9fc5e8"/>'
    b'<circle cx="250" cy="50" r="22" fill="#ffd966"/><path d="M0 140h320v60H0z" fill="#3d6b9e"/>'
    b'<path d="M90 140l20-70 45 70z" fill="#fff"/><path d="M80 142h90l-14 18h-60z" fill="#7b3f00"/></svg>'
)
PHOTOS: Final = (
    ("2025/winter/first-snow.jpg", 2_310),
    ("2025/winter/frozen-lake.jpg", 3_120),
    ("2026/family/birthday.jpg", 2_840),
    ("2026/family/garden.jpg", 1_950),
    ("2026/family/garden.jpg", 1_720),
    ("2026/lisbon/alfama.jpg", 3_480),
    ("2026/lisbon/tram-28.jpg", 4_150),
    ("2026/lisbon/tram-28.jpg", 3_890),
    ("2026/lisbon/river.mp4", 9_400),
    ("2026/scans/passport.png", 860),
    ("2026/summer/beach.jpg", 2_670),
    ("2026/summer/sunset.jpg", 3_050),
    ("2026/calendar.pdf", 1_240),
    ("2026/cover.jpg", 780),
    ("2026/harbour.svg", 0),
    ("2026/harbour.svg", 0),
    ("2026/interview.mp3", 2_200),
    ("2026/locations.csv", 14),
    ("2026/originals.zip", 6_300),
    ("2026/timelapse.mp4", 4_700),
)
"""(key, KiB). A repeated key leaves a noncurrent version."""


def fill(server: Server) -> None:
    """What somebody might have after a week."""
    s3: Any = server.client()
    for bucket in ("backups", "photos", "reports"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
    for key, kib in PHOTOS:
        body = PICTURE if key.endswith(".svg") else os.urandom(kib * 1024)
        kind, storage = guess_type(key)[0] or "binary/octet-stream", "STANDARD_IA" if ".zip" in key else "STANDARD"
        s3.put_object(Bucket="photos", Key=key, Body=body, ContentType=kind, StorageClass=storage)
    dump = os.urandom(24 << 20)
    for day in range(1, 29):
        s3.put_object(Bucket="backups", Key=f"db/2026-12-{day:02}.tar", Body=dump + os.urandom(day * 400_000))
    rule = {"ID": "old versions", "Status": "Enabled", "Filter": {"Prefix": ""}}
    rules = [rule | {"NoncurrentVersionExpiration": {"NoncurrentDays": 30}}]
    s3.put_bucket_lifecycle_configuration(Bucket="photos", LifecycleConfiguration={"Rules": rules})
    for name in ("2026/drafts/poster.svg", "2026/plan.txt"):
        s3.put_object(Bucket="photos", Key=name, Body=PICTURE)
    server.admin("snapshot", "schedule", "set", "photos", "--every", "1d", "--keep", "30d", "--locked")
    for bucket, prefix in {"photos": "2026/drafts/", "backups": "db/2026-12-0"}.items():
        server.admin("snapshot", "create", bucket, "before-cleanup")
        server.admin("job", "delete", bucket, "--prefix", prefix)
    for name in ("2026/plan.txt", "2026/todo.txt"):
        s3.put_object(Bucket="photos", Key=name, Body=b"Print the poster.")
    server.admin("user", "create", "maria")
    server.admin("user", "attach", "maria", "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess")
    server.admin("user", "create", "backup-job")
    server.admin("key", "create", "backup-job")


def send_traffic(server: Server, stop: threading.Event) -> None:
    """Reads, listings and uploads, at a rate that rises and falls."""
    client, dice = server.raw(), random.Random(1)
    photos = [f"/photos/{key}" for key, kib in PHOTOS if kib < 2_000]
    while not stop.wait(dice.expovariate(9 + 4 * sin(time.time() / 400) + 2 * sin(time.time() / 47))):
        upload = "PUT", f"/reports/daily/{dice.randrange(5_000)}.csv", os.urandom(dice.randrange(60_000))
        requests = [("GET", dice.choice(photos)), upload, ("GET", "/photos?list-type=2")]
        assert client.call(*dice.choices(requests, (7, 2, 1))[0]).status == 200


@contextmanager
def busy_server(root: Path, minutes: float) -> Iterator[Server]:
    """After `minutes` of traffic, which continues."""
    with ExitStack() as stack:
        disks = [stack.enter_context(sandbox.loop_disk(root / f"disk-{letter}")) for letter in "abcd"]
        arguments = ["--devices", ",".join(str(disk / "zapfs") for disk in disks)]
        settings = {"ZAPFS_SERVER_BACKUP_TO": str(root / "backups"), "ZAPFS_SERVER_BACKUP_INTERVAL_S": "1200"}
        server = stack.enter_context(Server(disks[0] / "data", dev=True, arguments=arguments, environment=settings))
        fill(server)
        command = ["backup", "recovery-file", str(root / "recovery.toml"), "--data-dir", str(server.data_dir)]
        done = server.launch_raw(command)
        assert done.returncode == 0, done.stderr
        stop = threading.Event()
        traffic = stack.enter_context(ThreadPoolExecutor(1)).submit(send_traffic, server, stop)
        stack.callback(stop.set)
        with suppress(TimeoutError):
            traffic.result(minutes * 60)
        server.admin("check")
        yield server


def take(browser: Browser, server: Server, folder: Path, names: list[str]) -> None:
    """Every page in every way."""
    for scheme in ("light", "dark"):
        context = browser.new_context(base_url=server.console, color_scheme=scheme)  # type: ignore[arg-type]
        page = context.new_page()
        for name in names:
            path = PAGES[name]
            if path and "/console/buckets" not in page.url:
                sign_in(page)
            if name == "restore":
                server.admin("job", "delete", "backups", "--prefix", "db/2026-12-1")
            page.goto(f"/console{path or '/sign-in'}")
            for button in BUTTONS.get(name, ()):
                page.get_by_role("button", name=button, exact=True).click()
            for size, (width, height) in SIZES.items():
                page.set_viewport_size({"width": width, "height": height})
                page.wait_for_timeout(300)  # what a script draws
                page.screenshot(path=folder / f"{name}-{size}-{scheme}.png", full_page=True)
        context.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("names", nargs="*", default=list(PAGES))
    parser.add_argument("--minutes", type=float, default=0.5, help="of traffic before the first picture")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    with busy_server(sandbox.enter(), options.minutes) as server, sync_playwright() as playwright:
        program = shutil.which("chromium-headless-shell")
        browser = playwright.chromium.launch(executable_path=program, args=["--no-sandbox"])
        take(browser, server, options.folder, options.names)
        browser.close()


if __name__ == "__main__":
    main()
