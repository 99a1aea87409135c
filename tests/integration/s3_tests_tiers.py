"""ceph/s3-tests' cloud_transition and cloud_restore: `python -m tests.integration.s3_tests_tiers SUITE` prints each
test that fails.

A second server is the cloud. The suite wants objects to keep their names there, in one bucket or in one for each
bucket here, which takes two runs with a storage class each. Nothing of what a test does or expects is changed.
"""

import argparse
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from xml.etree import ElementTree

from tests.integration.s3_tests import ARGUMENTS, MAIN, RUN_SECONDS_MAX, configuration, environment, make_accounts
from tests.support.server import DEVELOPMENT, Server, clean_environment, temporary_directory

TEST = "s3tests/functional/test_s3.py"
SUITE_DAY_SECONDS = 4
SERVER_DAY_SECONDS = 6
"""Longer than the suite's, which wants an object to be there eleven days after its creation although a rule removes it
after nine."""
RUNS: Mapping[str, tuple[str, str, str]] = {
    "cloud_transition or cloud_restore": ("CLOUDTIER", "cloud-bucket", "target_path = cloud-bucket\n"),
    "target_by_bucket": ("BUCKETTIER", "rgwx-default-buckettier-{bucket}", "target_by_bucket = true\n"),
}
"""Markers of a run -> storage class, bucket at the cloud, and its settings in the suite."""


def cloud_section(cloud: Server, storage_class: str, target: str) -> str:
    """What the suite's configuration says of the cloud."""
    return (
        f"[s3 cloud]\nhost = localhost\nport = {cloud.s3_port}\nis_secure = False\n"
        f"access_key = {DEVELOPMENT.access_key}\nsecret_key = {DEVELOPMENT.secret_key}\n"
        f"cloud_storage_class = {storage_class}\nstorage_class = LUKEWARM\nretain_head_object = true\n{target}"
    )


def main_section() -> str:
    """What the suite asks of its main identity, with days of these seconds."""
    days = ("lc_debug_interval", "rgw_restore_debug_interval")
    kept = [line for line in MAIN.splitlines() if not line.startswith("lc_debug_interval")]
    return "\n".join(
        [*kept, *(f"{name} = {SUITE_DAY_SECONDS}" for name in days), "rgw_restore_processor_period = 3", ""]
    )


def add_tiers(server: Server, cloud: Server, root: Path) -> None:
    """The remote, and a tier for each run."""
    cloud.client().create_bucket(Bucket="cloud-bucket")
    cloud.client().put_bucket_versioning(Bucket="cloud-bucket", VersioningConfiguration={"Status": "Enabled"})
    (root / "secret").write_text(DEVELOPMENT.secret_key)
    secret = ["--access-key", DEVELOPMENT.access_key, "--secret-key-file", str(root / "secret")]
    server.admin("remote", "add", "cloud", cloud.endpoint, *secret)
    for storage_class, bucket, _ in RUNS.values():
        like_ceph = ["--archive", "--keep-names", "--hide-size"]
        server.admin("tier", "add", storage_class, "--remote", "cloud", "--bucket", bucket, *like_ceph)


def run(suite: Path, root: Path, select: str) -> list[ElementTree.Element]:
    """Run the tests against servers started for them; a test case each."""
    arguments = [str(SERVER_DAY_SECONDS) if text == "10" else text for text in ARGUMENTS]
    cases = []
    with Server(root / "cloud", dev=True) as cloud, Server(root / "data", dev=True, arguments=arguments) as server:
        make_accounts(server)
        add_tiers(server, cloud, root)
        for markers, (storage_class, _, target) in RUNS.items():
            plain = configuration(server.s3_port).replace(MAIN, main_section())
            (root / "s3tests.conf").write_text(plain + cloud_section(cloud, storage_class, target))
            wanted = markers if markers == "target_by_bucket" else f"({markers}) and not target_by_bucket"
            command = [str(environment(suite)), "-m", "pytest", "-q", "-p", "no:cacheprovider", TEST, "-m", wanted]
            command += ["-k", select, "--timeout", "300", "--tb", "short", f"--junitxml={root / 'report.xml'}"]
            settings = clean_environment(S3TEST_CONF=str(root / "s3tests.conf"), S3_USE_SIGV4="1")
            subprocess.run(command, cwd=suite, env=settings, timeout=RUN_SECONDS_MAX, check=False)
            cases += ElementTree.parse(root / "report.xml").iter("testcase")
    return cases


def main() -> int:
    """0 when every test passes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", type=Path)
    parser.add_argument("--select", default="", help="only tests pytest's -k selects")
    options = parser.parse_args()
    with temporary_directory() as root:
        cases = run(options.suite.resolve(), root, options.select)
    bad = [case for case in cases if any(each.tag in ("failure", "error", "skipped") for each in case)]
    for case in bad:
        print(case.get("name"))
    print(f"{len(cases) - len(bad)} of {len(cases)} pass")
    return int(bool(bad) or not cases)


if __name__ == "__main__":
    sys.exit(main())
