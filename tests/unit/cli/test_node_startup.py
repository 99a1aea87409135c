"""A starting node shows what it waits for."""

from dataclasses import replace
from types import SimpleNamespace

from app.cli.node import enrolment, startup
from app.cli.node.plan import read_plan
from app.config.settings import resolve_settings
from app.core.cluster.machines import VOTING, Machine


def test_status_names_the_request_to_the_other_machines_while_it_lasts(tmp_path, monkeypatch):
    settings = resolve_settings({"data_dir": str(tmp_path / "node"), "devices": str(tmp_path / "disk")}, {})
    enrolment.found_cluster(settings, "a", "127.0.0.1", None)
    plan = read_plan(settings)
    plan.directory.write_roster(plan.roster.with_machines(Machine("b", "127.0.0.2", "", "b", 2, vote=VOTING)))
    plan.directory.write_record(replace(plan.record, is_founding=False))
    shown, during = [], []
    monkeypatch.setattr(startup.signal, "signal", lambda *_: None)
    monkeypatch.setattr(startup, "_run_module", lambda *_: during.append(shown[-1]))

    startup.prepare_start(SimpleNamespace(read=lambda: settings), shown.append)

    assert during == ["asking the other machines for changes to the cluster, for at most 30 s"]
    assert shown[-1] == "starting"
