"""How one machine combines, checks and adopts the shared settings, and the steps of a rotation."""

import argparse
import json
import os
import shlex
from base64 import b64decode
from dataclasses import replace

import pytest

from app.adapters.cluster.backups import BackupFormat
from app.adapters.cluster.sealed_settings import seal_settings
from app.cli import main
from app.cli.node import configure, enrolment, publication, rotation, running_node, shared, start_check
from app.cli.node.plan import read_plan
from app.cli.serve.role_plan import DATABASE, FILE_HOST, GATEWAY
from app.config.settings import SettingsError, parse_given
from app.core.cluster import ClusterState
from app.core.cluster.machines import NO_ROSTER, VOTING, Machine, SealedSettings
from app.core.cluster.shared_settings import (
    ClusterSecrets,
    SettingValues,
    SharedSettings,
    begin_rotation,
    continue_rotation,
)
from app.core.errors import Corrupt
from app.operations.node import shared_files
from app.operations.node.credentials import sealer_of
from app.operations.node.data_dir import CannotStart, InvalidSetting
from tests.support.certbot import certbot_command
from tests.support.certificates import Authority


class OneMachine:
    """A machine without a vote, so that no check needs MariaDB. Its requests change only its saved roster."""

    def __init__(self, root, monkeypatch):
        for name in [name for name in os.environ if name.startswith("ZAPFS_")]:
            monkeypatch.delenv(name)
        self.config = root / "node.toml"
        self.config.touch()
        self.source = shared.SettingsSource(
            {"data_dir": str(root / "node"), "devices": str(root / "disk")}, self.config
        )
        enrolment.found_cluster(self.source.read(), "a", "127.0.0.1", None)
        voters = (Machine(name, f"10.0.0.{number}", "", name, vote=VOTING) for number, name in enumerate("bcd"))
        self.plan.directory.write_roster(self.plan.roster.with_machines(replace(self.plan.machine, vote=""), *voters))
        monkeypatch.setattr(running_node, "change_roster", self._record)
        monkeypatch.setattr(configure, "_wait", lambda *_: None)

    @property
    def plan(self):
        return read_plan(self.source.read())

    def _record(self, _root, _action, content):
        full, storage = bytes.fromhex(content["sealed"]), bytes.fromhex(content["sealed_storage"])
        version = self.plan.roster.settings.version + 1
        self.plan.directory.write_roster(replace(self.plan.roster, settings=SealedSettings(version, 0, full, storage)))

    def configure(self, *assignments, **options):
        given = {"file": None, "set": assignments, "unset": (), "undo": False, "allow_downtime": False, **options}
        configure.run(argparse.Namespace(**given), self.plan)
        return self.adopt()

    def adopt(self):
        if pending := self.plan.pending_settings():
            shared.adopt(self.plan.directory, pending)
        return self.plan


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return OneMachine(tmp_path, monkeypatch)


def test_changes_accumulate_and_a_repeated_undo_changes_nothing_more(machine):
    machine.configure("region=eu-1", "Log-Level = debug")
    assert machine.configure("region=eu-2", unset=["log_level"]).record.shared.current.values == {"region": '"eu-2"'}
    for _ in range(2):
        plan = machine.configure(undo=True)
        assert (plan.settings.region, plan.settings.log_level, plan.record.shared.version) == ("eu-1", "debug", 3)


def test_own_setting_wins_and_is_reported(machine):
    machine.config.write_text('region = "us-east-1"\nworkers = 2')
    plan = machine.configure("region=eu-1", "workers=2")
    assert plan.settings.region == "us-east-1"
    assert shared.overridden(plan.settings, plan.record.shared.current) == ("region",)


def test_own_setting_may_depend_on_a_shared_one(machine, tmp_path):
    (tmp_path / "keys.toml").write_text('backup_access_key = "key"\nbackup_secret_key = "secret-secret"')
    machine.configure(file=tmp_path / "keys.toml")
    machine.config.write_text('server_backup_to = "https://backups.example/bucket"')
    assert machine.plan.settings.backup_secret_key == "secret-secret"


def test_certificates_are_copied_and_a_renewal_needs_no_restart(machine, tmp_path):
    authority = Authority(tmp_path)
    bases = []
    for _ in range(2):
        certificate, key = authority.write(tmp_path, "s3", "s3.example")
        plan = machine.configure(f"tls_certificates={certificate}", f"tls_keys={key}")
        copy = plan.directory.shared_files / "tls_certificates-1"
        assert (plan.settings.tls_certificates, copy.read_bytes()) == ((str(copy),), certificate.read_bytes())
        bases.append((plan.record.shared.version, plan.record.shared.base))
    assert bases == [(1, 1), (2, 1)]
    assert "tls_certificates" in plan.setting_digests()
    machine.config.write_text(f'tls_certificates = ["{tmp_path}/own.pem"]')
    assert machine.plan.settings.tls_keys == ()
    assert not list(machine.configure(unset=["tls_certificates"]).directory.shared_files.iterdir())


def test_certificates_are_published_in_the_form_that_earlier_releases_read(machine, tmp_path):
    authority = Authority(tmp_path)
    files = (*authority.write(tmp_path, "s3", "s3.example"), authority.path)
    originals = [file.read_bytes() for file in files]
    for file in files:
        file.write_text(f"# Müller\n {file.read_text()}", "utf-16")
    names = "tls_certificates", "tls_keys", "identity_ca_file"
    plan = machine.configure(*(f"{name}={file}" for name, file in zip(names, files, strict=True)))
    assert [plan.record.shared.current.files[f"{name}-1"] for name in names] == originals


def test_file_that_is_missing_or_too_large_to_share_is_named(tmp_path):
    path = tmp_path / "ca.pem"
    with pytest.raises(InvalidSetting, match=r"identity_ca_file: .*ca\.pem cannot be read: No such file"):
        configure.changed_values(SharedSettings().current, {"identity_ca_file": path}, ())
    path.write_bytes(bytes(65537))
    with pytest.raises(InvalidSetting, match=r"ca\.pem is larger than 65536 bytes; set it in each node\.toml instead"):
        configure.changed_values(SharedSettings().current, {"identity_ca_file": path}, ())


def test_unchanged_file_that_an_earlier_release_has_published_is_not_rewritten(tmp_path):
    path = Authority(tmp_path).path
    path.write_text(f"# ours\n{path.read_text()}")
    before = SettingValues(
        {"identity_ca_file": '"@shared/identity_ca_file-1"'}, {"identity_ca_file-1": path.read_bytes()}
    )
    assert configure.changed_values(before, {"identity_ca_file": path}, ()) == before


def test_documented_hook_of_certbot_publishes_only_the_certificate_and_its_key(machine, tmp_path):
    command = certbot_command("nodes.md")
    assert command[:2] == ["certbot", "certonly"]  # `renew` saves no hook unless a renewal is due
    hook = shlex.split(command[command.index("--deploy-hook") + 1].replace("$RENEWED_LINEAGE", str(tmp_path)))
    assert hook[:3] == ["zapfs", "node", "configure"]
    machine.configure("region=eu-2")
    for name, content in zip(("fullchain", "privkey"), Authority(tmp_path).issue("s3.example"), strict=True):
        (tmp_path / f"{name}.pem").write_bytes(content)
    assert main([*hook[1:], "--data-dir", str(tmp_path / "node"), "--config", str(machine.config)]) == 0
    values = machine.adopt().record.shared.current.values
    assert (set(values), values["region"]) == ({"region", "tls_certificates", "tls_keys"}, '"eu-2"')


def test_key_of_another_certificate_is_refused(machine, tmp_path):
    authority = Authority(tmp_path)
    (certificate, _), (_, key) = (authority.write(tmp_path, name, "s3.example") for name in ("one", "other"))
    with pytest.raises(InvalidSetting, match="Nothing was changed") as refusal:
        machine.configure(f"tls_certificates={certificate}", f"tls_keys={key}")
    assert str(key) in str(refusal.value)
    assert machine.plan.roster.settings.version == 0


@pytest.mark.parametrize(
    ("assignment", "cause"),
    [
        ("regoin=eu-1", "did you mean region"),
        ("zone=east", "belongs to one machine"),
        ("s3_bind=10.0.0.1:443", "belongs to one machine"),
        ("bootstrap=true", "determines this setting itself"),
        ("iam_master_key_file=/key", "zapfs node rotate"),
        ("metrics_token=0123456789abcdef", "put this secret into a file"),
        ("server_backup_to=https://backups.example/bucket", "requires backup_access_key"),
    ],
)
def test_unsuitable_setting_is_refused(machine, assignment, cause):
    with pytest.raises(SettingsError, match=cause):
        machine.configure(assignment)
    assert machine.plan.roster.settings.version == 0


def test_only_voting_node_restarts_only_with_consent(machine):
    roster = machine.plan.roster
    machine.plan.directory.write_roster(roster.without(roster.named("c")).without(roster.named("d")))
    with pytest.raises(CannotStart, match="--allow-downtime"):
        machine.configure("region=eu-1")
    assert machine.configure("region=eu-1", allow_downtime=True).settings.region == "eu-1"


def test_secrets_are_neither_shown_nor_given_to_storage_only_machines(machine, tmp_path, capsys):
    (tmp_path / "token").write_text("bearer-token")
    (tmp_path / "shared.toml").write_text(
        f'metrics_token = "0123456789abcdef"\naudit_webhook = "https://a.example/key {tmp_path}/token"\nscrub_days = 9'
    )
    plan = machine.configure(file=tmp_path / "shared.toml")
    assert capsys.readouterr().out == "audit_webhook = (not shown)\nmetrics_token = (not shown)\nscrub_days = 9\n"
    assert plan.settings.audit_webhook == f"https://a.example/key {plan.directory.shared_files}/audit_webhook-1"
    record = replace(plan.record, shared=SharedSettings(), database_secret="")
    storage = shared.open_version(record, plan.roster.settings, plan.cluster_secrets())
    assert (storage.current.values, storage.current.files) == ({"scrub_days": "9"}, {})
    assert b"0123456789abcdef" not in plan.roster.settings.full


def test_version_made_without_the_master_key_or_renumbered_is_refused(machine):
    plan = machine.configure("region=eu-1")
    forged = seal_settings(sealer_of(plan.cluster_secrets()), SharedSettings(2))
    for full in (forged, plan.roster.settings.full):
        with pytest.raises(Corrupt):
            plan.open_settings(SealedSettings(2, 2, full))


def test_backup_has_the_settings_but_no_machines(machine, tmp_path):
    certificate, key = Authority(tmp_path).write(tmp_path, "s3", "s3.example")
    plan = machine.configure("region=eu-1", f"tls_certificates={certificate}", f"tls_keys={key}")
    form = BackupFormat(sealer_of(plan.master_keys()))
    document = form.encode(ClusterState(roster=plan.roster, formats=9), 0)
    assert form.decode(document).roster == NO_ROSTER
    file = shared_files.export(form.shared_settings(document).current, tmp_path / "restored")
    assert configure.changed_values(SharedSettings().current, parse_given(file, {}), ()) == plan.record.shared.current


def rotate(machine, secrets):
    publication.publish(machine.plan, replace(machine.plan.record.shared, secrets=secrets), allow_downtime=False)


def test_adjacent_steps_of_a_rotation_accept_each_other_and_the_last_refuses_the_old_secrets(machine):
    def accepted():
        plan = machine.adopt()
        roles = replace(plan, machine=replace(plan.machine, vote=VOTING)).roles()
        assert not any(name.startswith("database") for name in roles[FILE_HOST].settings)
        pairs = (FILE_HOST, "cluster_secret"), (GATEWAY, "database_secret"), (DATABASE, "database_password")
        settings = [(roles[kind].settings[name], roles[kind].settings.get(f"{name}_secondary")) for kind, name in pairs]
        return [plan.master_keys(), *(tuple(filter(None, pair)) for pair in settings)]

    steps = [accepted()]
    secrets = begin_rotation(ClusterSecrets(), publication.secrets_in_use(machine.plan), rotation._new_secrets([]))
    for _ in range(3):
        rotate(machine, secrets)
        steps.append(accepted())
        secrets = continue_rotation(secrets) if secrets.rotating else secrets
    for (old,), first, second, (new,) in zip(*steps, strict=True):
        assert old != new
        assert (first, second) == ((old, new), (new, old))
    assert b64decode(machine.plan.directory.retired_keys_file.read_text()) == steps[0][0][0]


def test_rotation_stops_at_a_machine_with_its_own_secret(machine, capsys):
    machine.config.write_text(f"cluster_secret = {json.dumps(machine.plan.record.cluster_secret)}")
    assert start_check.run(machine.source) == 0
    new = rotation._new_secrets(["cluster-secret"])
    rotate(machine, begin_rotation(ClusterSecrets(), publication.secrets_in_use(machine.plan), new))
    assert start_check.run(machine.source) == 2
    assert "Remove cluster_secret from its node.toml" in capsys.readouterr().err


def test_check_reads_the_master_key(machine):
    machine.plan.directory.master_key_file.chmod(0o644)
    with pytest.raises(InvalidSetting, match="can be read by other users"):
        start_check.run(machine.source)


class Interrupted(Exception):
    pass


@pytest.mark.parametrize("interrupted", [1, 2, 3])
def test_repeated_command_finishes_its_rotation_and_begins_no_other(machine, monkeypatch, interrupted):
    stops = [interrupted]

    def wait(_plan, version):
        if version in stops:
            stops.clear()
            raise Interrupted
        return machine.adopt()

    def run(*secrets):
        rotation.run(argparse.Namespace(secrets=secrets, allow_downtime=False), machine.plan)

    monkeypatch.setattr(rotation, "_wait", wait)
    monkeypatch.setattr(rotation, "_require_all_machines", lambda _: None)
    joining = {"settings_version": 0}  # must not make a finished rotation look unfinished
    monkeypatch.setattr(rotation, "_machines", lambda plan: [{"settings_version": plan.record.shared.version}, joining])
    with pytest.raises(Interrupted):
        run("database")
    with pytest.raises(CannotStart, match="database_secret has not ended"):
        run("master-key")
    run("database")
    assert machine.plan.record.shared.version == 3
    run("cluster-secret")
    assert (machine.plan.record.shared.version, machine.plan.record.shared.rotated) == (6, ("cluster_secret",))
