"""The commands of docs/reference/snapshots.md, run in their order with the AWS CLI against one server."""

import re
import shlex
from pathlib import Path

from tests.support.preloaded import install_aws, preloaded
from tests.support.server import ROOT, Server
from tests.system.recovery_page import blocks, run_line


def test_page_commands_have_documented_effects(tmp_path: Path) -> None:
    install_aws(tmp_path)
    (tmp_path / "zapfs").write_text(f'#!/bin/sh\nexec {shlex.join(preloaded("zapfs"))} "$@"\n')
    (tmp_path / "zapfs").chmod(0o755)
    server = Server(tmp_path / "data", workers=1, dev=True).start()
    variables = {
        "ZAPFS_ENDPOINT": server.console,
        "AWS_ENDPOINT_URL": server.endpoint,
        "AWS_DEFAULT_REGION": "us-east-1",
        **dict.fromkeys(("ZAPFS_ACCESS_KEY", "AWS_ACCESS_KEY_ID"), server.credentials.access_key),
        **dict.fromkeys(("ZAPFS_SECRET_KEY", "AWS_SECRET_ACCESS_KEY"), server.credentials.secret_key),
    }
    remaining = blocks("snapshots.md")

    def run(*lines: str) -> str:
        return "".join(run_line(line, tmp_path, tmp_path, variables) for line in lines)

    try:
        s3 = server.client()
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="2026/cat.jpg", Body=b"cat")

        printed = run(*remaining.pop("read"))
        assert "deleted   2026/cat.jpg" in printed
        assert "held only by snapshots: 3 B" in printed
        assert (tmp_path / "cat.jpg").read_bytes() == b"cat"

        run(*remaining.pop("restore"))
        for bucket in ("photos", "photos-test"):
            assert s3.get_object(Bucket=bucket, Key="2026/cat.jpg")["Body"].read() == b"cat"
        assert (
            run("zapfs admin snapshot diff photos before-cleanup")
            == "no differences among the keys that you may list\n"
        )

        assert re.search(r"1h +2d +no\n1d +30d +yes", run(*remaining.pop("schedules")))
        declared = re.search(r"```toml\n(.*?)```", (ROOT / "docs/reference/snapshots.md").read_text(), re.DOTALL)
        assert declared is not None
        (tmp_path / "state.toml").write_text(declared[1])
        assert "snapshots" in run("zapfs admin apply state.toml")

        run(*remaining.pop("locks"))
        assert s3.list_objects_v2(Bucket="photos--release-7-s3alias")["Name"] == "photos--release-7-s3alias"
        assert not remaining
    finally:
        server.stop()
