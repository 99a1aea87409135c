"""Uploads from the browser: large files in parts, folders, names that are taken."""

import hashlib
import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.support.server import Server

MIB = 1 << 20


@pytest.fixture
def bucket(server: Server, request: pytest.FixtureRequest) -> str:
    name = re.sub("[^a-z]+", "-", request.node.name.removeprefix("test_"))[:60].strip("-")
    server.client().create_bucket(Bucket=name)
    return name


def test_large_upload_resumes_after_reload(root: Page, server: Server, bucket: str, tmp_path: Path, accessible):
    film = tmp_path / "film ü.bin"
    with film.open("wb") as file:
        file.write(b"begin")
        file.truncate(300 * MIB)  # sparse
    parts: list[str] = []
    root.on("request", lambda request: parts.append(request.url) if "/upload/part?" in request.url else None)
    root.goto(f"/console/buckets/{bucket}")
    # Send only ten parts, so that the upload cannot finish before the reload. Routing such bodies is too slow.
    root.evaluate(
        """() => {
          const { send } = XMLHttpRequest.prototype;
          const pieces = new Set();
          XMLHttpRequest.prototype.send = function (piece) {
            if (pieces.size < 10) pieces.add(piece);
            if (pieces.has(piece)) send.call(this, piece);
          };
        }"""
    )
    root.locator("#files").set_input_files(film)
    expect(root.get_by_text("80.0 MiB of 300 MiB")).to_be_visible(timeout=100_000)
    root.on("dialog", lambda dialog: dialog.accept())  # "leave the page?"
    root.reload()
    expect(root.get_by_text("The upload of film ü.bin (300 MiB) is incomplete.")).to_be_visible()
    accessible(root)
    before = len(parts)
    with root.expect_file_chooser() as chooser:
        root.get_by_role("button", name="Resume upload").click()
    chooser.value.set_files(film)
    expect(root.get_by_text("1 file uploaded, 300 MiB")).to_be_visible(timeout=100_000)
    assert len(parts) - before < 38 - 5  # 38 parts of 8 MiB in all
    found = server.client().get_object(Bucket=bucket, Key=film.name)
    with film.open("rb") as file:
        expected = hashlib.file_digest(file, "sha256").hexdigest()
    assert hashlib.file_digest(found["Body"], "sha256").hexdigest() == expected
    assert server.client().list_multipart_uploads(Bucket=bucket).get("Uploads", []) == []


def test_folder_upload_prompts_for_existing_names(root: Page, server: Server, bucket: str, tmp_path: Path):
    s3, folder = server.client(), tmp_path / "photos"
    (folder / "deep").mkdir(parents=True)
    for number in range(100):
        (folder / "deep" / f"{number}.txt").write_text(str(number))
    for name in ("empty", "é composed", "e\u0301 composed", "a+b c&d.txt"):
        (folder / name).touch()
    s3.put_object(Bucket=bucket, Key="photos/deep/7.txt", Body=b"old")
    root.goto(f"/console/buckets/{bucket}")
    root.locator("#folder").set_input_files(folder)
    expect(root.get_by_role("dialog")).to_contain_text("The object photos/deep/7.txt already exists.")
    root.get_by_role("button", name="Skip existing objects").click()
    expect(root.get_by_text("103 files uploaded, ")).to_be_visible(timeout=60_000)
    expect(root.get_by_role("link", name="photos/")).to_be_visible()  # the list shows what is new
    found = {each["Key"]: each["Size"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]}
    assert len(found) == 104
    assert found["photos/deep/7.txt"] == 3
    assert found["photos/é composed"] == found["photos/e\u0301 composed"] == 0


def test_folders_are_dropped_into_the_folder_that_is_shown(
    root: Page, server: Server, bucket: str, tmp_path: Path, accessible
):
    (tmp_path / "top" / "deep").mkdir(parents=True)
    (tmp_path / "top" / "deep" / "a.txt").write_text("dropped")
    (tmp_path / "b.txt").touch()
    root.goto(f"/console/buckets/{bucket}?prefix=new/")
    accessible(root)
    expect(root.get_by_role("button", name="Upload files")).to_be_visible()  # the script has begun
    files = {"items": [], "files": [str(tmp_path / "top"), str(tmp_path / "b.txt")], "dragOperationsMask": 1}
    devtools = root.context.new_cdp_session(root)
    for step in ("dragEnter", "dragOver", "drop"):
        devtools.send("Input.dispatchDragEvent", {"type": step, "x": 300, "y": 300, "data": files})
    expect(root.get_by_role("link", name="top/")).to_be_visible()
    found = server.client().list_objects_v2(Bucket=bucket)["Contents"]
    assert {each["Key"]: each["Size"] for each in found} == {"new/b.txt": 0, "new/top/deep/a.txt": 7}
