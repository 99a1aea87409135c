"""A seed file makes an empty control state what it asks for, once, and says what is wrong with it, and where."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.config.settings import Settings
from app.core.cluster import Account, ClusterState, DeleteAccount, Limits, PutRoot, Scope, find_access_key_holder
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.data_dir import CannotStart
from roles.control import control_plane
from tests.support.server import ROOT

EXAMPLE = ROOT / "deploy" / "iam.toml"
SEALER = Sealer(bytes(32), os.urandom)
ALICE = '[[account]]\nname = "acme"\n\n[[account.user]]\nname = "alice"\n'


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[StateFileWriter]:
    (tmp_path / "data" / "secrets").mkdir(parents=True)
    writer = StateFileWriter(tmp_path / "data" / "cluster", create=True)
    writer.submit(PutRoot("root", Account("0" * 12, "0" * 64, "root", "", 0, root=True)))
    yield writer
    writer.close()


def sown(cluster: StateFileWriter, tmp_path: Path, text: str) -> list[str]:
    """What was said of seeding with a file of that text."""
    path = tmp_path / "iam.toml"
    path.write_text(text)
    said: list[str] = []
    control_plane.apply_seed(
        cluster, SEALER, CLOCK_AND_IDS, Settings(data_dir=tmp_path / "data", iam_seed=path), said.append
    )
    return said


def secret_of(state: ClusterState, access_key: str) -> str:
    found = find_access_key_holder(state, access_key)
    assert found is not None
    account, user = found
    key = next(one for one in (account if user is None else user).keys if one.access_key == access_key)
    return SEALER.unseal(access_key, key.sealed_secret)


def test_example_seeds_every_kind_of_entity(cluster: StateFileWriter, tmp_path: Path) -> None:
    (tmp_path / "backup-job.secret").write_text("a-secret-in-a-file\n")
    (tmp_path / "backup-job.secret").chmod(0o600)
    said = sown(cluster, tmp_path, EXAMPLE.read_text())
    state = cluster.state()
    acme = state.accounts["acme"]
    assert set(acme.users) == {"alice", "backup-job"}
    assert acme.users["alice"].groups == ("readers",)
    assert acme.users["alice"].tags == {"team": "storage"}
    assert acme.groups["readers"].attached == (f"arn:aws:iam::{acme.account_id}:policy/read-reports",)
    assert json.loads(acme.policies["read-reports"].text)["Statement"][0]["Effect"] == "Allow"
    assert set(acme.users["backup-job"].inline) == {"write-backups"}
    assert acme.roles["auditor"].attached == ("arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess",)
    assert state.limits_of(Scope("account", "acme")) == Limits(bytes=1_099_511_627_776, requests_per_s=500)
    assert secret_of(state, "AKIABACKUPJOB0000000") == "a-secret-in-a-file"
    kept = json.loads((tmp_path / "data" / "secrets" / "seeded-keys.json").read_bytes())
    assert {whose.rpartition("/")[0] for whose in kept} == {"acme", "acme/alice"}
    assert (tmp_path / "data" / "secrets" / "seeded-keys.json").stat().st_mode & 0o777 == 0o600
    for one in kept.values():
        assert secret_of(state, one["access_key"]) == one["secret_key"]
        assert one["secret_key"] not in "\n".join(said)
    assert "seeded user alice of acme" in said


def test_a_second_start_changes_nothing(cluster: StateFileWriter, tmp_path: Path) -> None:
    assert sown(cluster, tmp_path, ALICE)
    before = cluster.state()
    assert sown(cluster, tmp_path, ALICE + '\n[[account.user]]\nname = "bob"\n') == []
    assert cluster.state() is before


@pytest.mark.parametrize("earlier_release", [False, True])
def test_deleted_identity_is_not_seeded_again(cluster: StateFileWriter, tmp_path: Path, earlier_release: bool) -> None:
    text = ALICE + 'keys = [{access_key = "AKIALEAKED", secret_key_file = "leaked"}]\n'
    (tmp_path / "leaked").write_text("a-secret-that-leaked")
    (tmp_path / "leaked").chmod(0o600)
    sown(cluster, tmp_path, text)
    if earlier_release:  # it left no mark, but this start finds somebody there
        (tmp_path / "data" / "secrets" / "seeded").unlink()
        sown(cluster, tmp_path, text)
    assert not cluster.submit(DeleteAccount("gone", "acme")).error
    assert sown(cluster, tmp_path, text) == []
    assert set(cluster.state().accounts) == {"root"}


def test_interrupted_seeding_resumes_at_next_start(cluster: StateFileWriter, tmp_path: Path) -> None:
    sown(cluster, tmp_path, ALICE)
    alice = cluster.state().accounts["acme"].users["alice"]
    (tmp_path / "data" / "secrets" / "seeding").touch()
    assert sown(cluster, tmp_path, ALICE + '\n[[account.user]]\nname = "bob"\n') == ["seeded user bob of acme"]
    assert cluster.state().accounts["acme"].users["alice"] == alice


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[[account]\n", r"line 1"),
        ("[[account]]\n", "name is missing"),
        (ALICE + 'colour = "red"\n', r"line 5: user of acme: unknown field colour"),
        (ALICE + 'path = "no"\n', r"line 5: alice: path must be"),
        (ALICE + 'groups = ["none"]\n', r"line 5: alice: The group with name none"),
        (ALICE + 'attached = ["none"]\n', r"line 5: alice: there is no policy named none"),
        (ALICE + "groups = [1]\n", r"line 5: a list of names"),
        (ALICE + 'keys = [{secret_key = "open-sesame-open"}]\n', r"line 5: a secret key requires access_key"),
        (
            ALICE + 'keys = [{access_key = "AKX", secret_key_file = "none"}]\n',
            r"line 5: secret_key_file: none does not exist",
        ),
        (ALICE + "inline.p = {Statement = [1]}\n", r"line 5: alice: "),
        (ALICE + '[[account.policy]]\nname = "p"\n', r"line 7: set exactly one of document and file"),
        (ALICE + '[[account.role]]\nname = "r"\ntrust = "{}"\n', r"line 7: r: "),
        ('[[account]]\nname = "a"\nlimits = {bytes = "1"}\n', "bytes has the wrong type"),
        ("account = 1\n", "account has the wrong type"),
        ("accounts = []\n", "unknown field accounts"),
    ],
)
def test_a_malformed_seed_is_refused_with_its_line_and_makes_nothing(
    cluster: StateFileWriter, tmp_path: Path, text: str, said: str
) -> None:
    before = cluster.state()
    with pytest.raises(CannotStart, match=said) as caught:
        sown(cluster, tmp_path, text)
    assert str(caught.value).startswith(f"iam_seed: {tmp_path}/iam.toml")
    with pytest.raises(CannotStart, match=said):
        control_plane.check_seed(Settings(iam_seed=tmp_path / "iam.toml"), SEALER, CLOCK_AND_IDS)
    assert "sesame" not in str(caught.value)
    assert cluster.state() is before


def test_a_seed_that_is_not_there_is_refused(cluster: StateFileWriter, tmp_path: Path) -> None:
    settings = Settings(data_dir=tmp_path / "data", iam_seed=tmp_path / "none.toml")
    with pytest.raises(CannotStart, match="No such file"):
        control_plane.apply_seed(cluster, SEALER, CLOCK_AND_IDS, settings, print)


def test_roles_can_trust_later_seed_entries_but_not_unknown_principals(
    cluster: StateFileWriter, tmp_path: Path
) -> None:
    def text(trusted: str) -> str:
        trust = {"Effect": "Allow", "Principal": {"AWS": trusted}, "Action": "sts:AssumeRole"}
        role = f"[[account.role]]\nname = \"r\"\ntrust = '{json.dumps({'Statement': [trust]})}'\n"
        later = '[[account]]\nname = "later"\naccount_id = "444455556666"\n[[account.user]]\nname = "bob"\n'
        return f'[[account]]\nname = "first"\n{role}{later}'

    with pytest.raises(CannotStart, match=r"r: Invalid principal in policy"):
        sown(cluster, tmp_path, text("arn:aws:iam::444455556666:user/eve"))
    sown(cluster, tmp_path, text("arn:aws:iam::444455556666:user/bob"))
    accounts = cluster.state().accounts
    assert accounts["later"].users["bob"].unique_id in accounts["first"].roles["r"].trust
