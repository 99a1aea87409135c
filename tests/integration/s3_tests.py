"""`make s3-tests SUITE=path/to/checkout`: ceph/s3-tests against a server started for it, and a table by family.

Starts a server, makes the identities the suite wants, writes its configuration, runs the tests that belong to this
release in a virtual environment of the suite's own, and replaces its section of docs/reference/compatibility.md. The
suite is never part of this repository.
"""

import argparse
import re
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from pathlib import Path
from xml.etree import ElementTree

from tests.integration.s3_tests_selection import difference, family_of, select
from tests.support.generated_section import with_section
from tests.support.server import ROOT, Server, clean_environment, temporary_directory

VENV = ROOT / ".venv/s3-tests"
RUN_SECONDS_MAX = 3600
IDENTITIES = {
    "main": ("s3 main", "0555b35654ad1656d804", "h7GhxuBLTrlhVUyxSPUKUV8r/2EI4ngqJxD7iBdBYLhwluN30JaT3Q==", "a"),
    "alt": ("s3 alt", "NOPQRSTUVWXYZABCDEFG", "nopqrstuvwxyzabcdefghijklmnabcdefghijklm", "b"),
    "tenant": ("s3 tenant", "HIJKLMNOPQRSTUVWXYZA", "opqrstuvwxyzabcdefghijklmnopqrstuvwxyzab", "c"),
    "iam": ("iam", "ABCDEFGHIJKLMNOPQRST", "abcdefghijklmnopqrstuvwxyzabcdefghijklmn", "d"),
    "iamroot": ("iam root", "AAAAAAAAAAAAAAAAAAaa", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "e"),
    "iamaltroot": ("iam alt root", "BBBBBBBBBBBBBBBBBBbb", "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb", "f"),
}
"""Account name -> section of the configuration, access key, secret, and the hex digit its canonical id is made of."""
KMS_KEYS = ("testkey-1", "testkey-2")
STORAGE_CLASSES = ("LUKEWARM", "FROZEN")
LIFECYCLE_DAY_SECONDS = 10
ARGUMENTS = (
    *("--regions", "default", "--object-ownership", "ObjectWriter", "--block-public-access", "false"),
    *("--storage-classes", ",".join(("STANDARD", "STANDARD_IA", "GLACIER", *STORAGE_CLASSES))),
    *("--lifecycle-day-s", str(LIFECYCLE_DAY_SECONDS), "--lifecycle-interval-s", "1"),
    *("--transition-bytes-min", "0", "--access-log-roll-s", "5"),
)
"""What the suite expects of new buckets is what S3 gave them before 2023."""


OTHER_RUNS = (
    "### Temporary credentials",
    "",
    "`python -m tests.integration.s3_tests_sts SUITE --all` runs `test_sts.py` against a separate server. It runs a",
    "copy of the file in which Ceph conventions are replaced by those of AWS: ARNs contain account IDs, identity",
    "policies have no principals, and providers have audiences. The module lists all changes.",
    "",
    "All 9 tests that do not need Keycloak pass. One of them waits 15 minutes for a session to expire. Of the 24",
    "Keycloak tests that are run, with a test issuer in place of Keycloak, 21 pass. The other three rely on Ceph",
    "extensions: `aws:TagKeys` for session tags, `s3:ResourceTag`, and tags with several values. Three more tests",
    "of the last kind are not run.",
    "",
    "### IAM tests",
    "",
    "`python -m tests.integration.s3_tests_iam SUITE` runs `test_iam.py` against a separate server. It adds account",
    "IDs to the ARNs in the first half of the file, and a region where the clients sign without one. Five tests are",
    "not run, because the suite marks them as failing on AWS or Ceph.",
    "",
    "| family | passed | failed | skipped |",
    "|---|---|---|---|",
    "| IAM | 78 | 7 | 0 |",
    "",
    "- `test_same_account_role_policy_allow`, `test_cross_account_role_policy_allow`,",
    "  `test_account_role_policy_allow_create_bucket`, `test_account_role_policy_allow_get_role`: Assuming a role",
    "  in another account also requires permission in the caller's account, as on AWS. The suite's user has no",
    "  policy.",
    "- `test_account_oidc_provider`, `test_verify_add_new_client_id_to_oidc`: A provider's URL is returned without",
    "  its scheme, as on AWS.",
    "- `test_account_managed_group_policy_allow`: The preceding test leaves its user in a group. Such a user cannot",
    "  be deleted, as on AWS.",
    "",
    "### Cloud tiers",
    "",
    "`python -m tests.integration.s3_tests_tiers SUITE` runs the tests marked `cloud_transition` and",
    "`cloud_restore`, with a second server as the remote. It creates two [tiers](tiers.md) with `--archive",
    "--keep-names --hide-size`. One uses a shared remote bucket, and the other a remote bucket per local bucket",
    "(`target_by_bucket`). All 10 tests pass.",
    "",
    "The server's lifecycle day is set to 1.5 times that of the suite. This is needed because one test expects an",
    "object to exist after eleven days, although a rule expires it after nine.",
)
"""What is run by a command of its own."""


MAIN = (
    f"api_name = default\nstorage_classes = {', '.join(STORAGE_CLASSES)}\nlc_debug_interval = {LIFECYCLE_DAY_SECONDS}\n"
)
"""What the suite asks of its main identity alone."""


def key_arns(server: Server) -> str:
    """The lines that name the keys for SSE-KMS, by ARN: so responses name them, whatever they were asked by."""
    first, second = (re.findall(r"arn:aws:kms:\S+", server.admin("kms", "show", key_id))[0] for key_id in KMS_KEYS)
    return f"kms_keyid = {first}\nkms_keyid2 = {second}\n"


def configuration(port: int, keys: str = "") -> str:
    """The suite's configuration for a server on this port."""
    text = f"[DEFAULT]\nhost = localhost\nport = {port}\nis_secure = False\nssl_verify = False\n"
    text += "[fixtures]\nbucket prefix = zapfs-{random}-\niam name prefix = s3-tests-\niam path prefix = /s3-tests/\n"
    for name, (section, access_key, secret_key, digit) in IDENTITIES.items():
        text += (
            f"[{section}]\ndisplay_name = {name}\nuser_id = {digit * 64}\nemail = {name}@example.com\n"
            f"access_key = {access_key}\nsecret_key = {secret_key}\n"
        )
        text += {"main": MAIN + keys, "tenant": "tenant = testx\n"}.get(name, "")
    return text


def make_accounts(server: Server) -> None:
    """Create every identity on a running server, and the keys SSE-KMS is asked for."""
    for name, (_, access_key, secret_key, digit) in IDENTITIES.items():
        keys = ["--access-key", access_key, "--secret-key", secret_key]
        shown = ["--canonical-id", digit * 64, "--display-name", name, "--email", f"{name}@example.com"]
        server.admin("account", "create", name, *keys, *shown)
    for key_id in KMS_KEYS:
        server.admin("kms", "create", "--key-id", key_id)
    time.sleep(1.1)


def environment(suite: Path) -> Path:
    """The suite's own virtual environment, made at the first run; its Python."""
    python = VENV / "bin/python"
    if not (VENV / "done").exists():
        subprocess.run([sys.executable, "-m", "venv", str(VENV)], check=True)
        wanted = ["-r", str(suite / "requirements.txt"), "pytest-timeout"]
        subprocess.run([str(python), "-m", "pip", "install", "--quiet", *wanted], check=True)
        (VENV / "done").touch()
    return python


def run_suite(suite: Path, server: Server, tests: list[str], root: Path) -> Mapping[str, tuple[str, str]]:
    """Run the tests; name -> (passed | failed | skipped, first line of the reason)."""
    (root / "s3tests.conf").write_text(configuration(server.s3_port, key_arns(server)))
    (root / "tests").write_text("\n".join(tests))
    report = root / "report.xml"
    command = [str(environment(suite)), "-m", "pytest", "-q", "-p", "no:cacheprovider", "--timeout", "120"]
    command += ["--tb", "short", f"--junitxml={report}", f"@{root / 'tests'}"]
    settings = clean_environment(S3TEST_CONF=str(root / "s3tests.conf"), S3_USE_SIGV4="1")
    subprocess.run(command, cwd=suite, env=settings, timeout=RUN_SECONDS_MAX, check=False)
    outcomes: dict[str, tuple[str, str]] = {}
    for case in ElementTree.parse(report).iter("testcase"):
        name, bad = (
            case.get("name", ""),
            next((one for one in case if one.tag in ("failure", "error", "skipped")), None),
        )
        if bad is None:
            outcomes.setdefault(name, ("passed", ""))
        else:
            why = (bad.get("message") or "").strip().splitlines()
            outcomes[name] = ("skipped" if bad.tag == "skipped" else "failed", why[0][:160] if why else "")
    return outcomes


def commit_of(checkout: Path) -> str:
    """The short commit id of a git checkout, or "unknown"."""
    command = ["git", "-C", str(checkout), "rev-parse", "--short", "HEAD"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip() or "unknown"


def _not_passed(outcomes: Mapping[str, tuple[str, str]]) -> list[str]:
    return [name for name, (outcome, _) in outcomes.items() if outcome != "passed"]


def section(suite: Path, outcomes: Mapping[str, tuple[str, str]], left_out: int) -> str:
    """The table by family and the list of what does not pass."""
    families: dict[str, Counter[str]] = defaultdict(Counter)
    for name, (outcome, _) in outcomes.items():
        families[family_of(name)][outcome] += 1
    lines = ["## ceph/s3-tests", ""]
    lines += [f"Results of `make s3-tests SUITE=path/to/checkout` with the suite at {commit_of(suite)}.", ""]
    functions, failing = ({name.partition("[")[0] for name in names} for names in (outcomes, _not_passed(outcomes)))
    lines += [
        f"{len(outcomes) - len(_not_passed(outcomes))} of {len(outcomes)} cases pass, and "
        f"{len(functions) - len(failing)} of {len(functions)} test functions. {left_out} functions are not run,",
        "because the suite marks them as failing on AWS or Ceph, or because they test Ceph extensions",
        "(tests/integration/s3_tests_selection.py).",
        "",
    ]
    lines += ["| family | passed | failed | skipped |", "|---|---|---|---|"]
    for family, counts in [*sorted(families.items()), ("all", sum(families.values(), Counter()))]:
        lines.append(f"| {family} | {counts['passed']} | {counts['failed']} | {counts['skipped']} |")
    bad = Counter(
        (name.partition("[")[0], difference(name) or why if outcome == "failed" else f"skipped: {why}")
        for name, (outcome, why) in outcomes.items()
        if outcome != "passed"
    )
    lines += ["", "### Failing tests", ""]
    for (name, why), count in sorted(bad.items()):
        lines.append(f"- `{name}`{f', {count} cases' if count > 1 else ''}: {why}")
    lines += ["", *OTHER_RUNS]
    return "\n".join(lines) + "\n"


def main() -> int:
    """Run and write the section; 0 when everything selected passed, but for what `difference` reports."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", type=Path)
    parser.add_argument("--select", default="", help="only tests whose name holds this")
    parser.add_argument("--output", type=Path, default=ROOT / "docs/reference/compatibility.md")
    parser.add_argument("--keep-log", type=Path)
    options = parser.parse_args()
    reasons = select(options.suite)
    tests = [node for node, reason in reasons.items() if not reason and options.select in node]
    if not tests:
        parser.error("no test is selected")  # an empty list would be the whole suite to pytest
    with temporary_directory() as root:
        with Server(root / "data", dev=True, arguments=list(ARGUMENTS)) as server:
            make_accounts(server)
            outcomes = run_suite(options.suite.resolve(), server, tests, root)
            if options.keep_log:
                options.keep_log.write_bytes(server.log_path.read_bytes())
            server.stop()
        text = section(options.suite, outcomes, sum(1 for reason in reasons.values() if reason))
    print(text)
    if not options.select:
        page = options.output.read_text() if options.output.exists() else ""
        options.output.write_text(with_section(page, text))
    failed = any(outcome == "failed" and not difference(name) for name, (outcome, _) in outcomes.items())
    return 1 if failed or not outcomes else 0


if __name__ == "__main__":
    sys.exit(main())
