"""The restart of a lone machine, and the next step of a cluster without a backup."""

import json
import re
import shlex
from contextlib import closing

import pytest

from app.backup.procedures.database_protection import UNPROTECTED_NOTE
from app.config.settings import resolve_settings
from app.operations.storage import stores
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(SECONDS_MAX)]
CODE = "database_not_backed_up"


def test_next_step_ends_the_warning_and_no_gateway_exits_during_its_restart(tmp_path):
    def conditions():
        verdict = json.loads(a.run("admin", "check", "--json").stdout or "{}")
        return {each["code"]: each for each in verdict.get("conditions", ())}

    def is_backed_up():
        return "only metadata" in str((found := conditions()).get("no_backup")) and CODE not in found

    with node_machines(tmp_path) as create:
        a = create("a", 11)
        a.enrol("node", "init")
        a.wait_ready()
        s3 = a.s3(*a.root_credentials().values())
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="key", Body=b"data")
        with closing(stores.open_metadata(resolve_settings({}, {}, a.directory.root / "gateway.toml"))) as store:
            wait_until(lambda: store.notes_get([UNPROTECTED_NOTE]), 120, interval_s=1)
            store.note_put(UNPROTECTED_NOTE, b"1")
        warning = wait_until(lambda: conditions().get(CODE), 120, describe=a.log_tail, interval_s=1)

        command = re.search("`zapfs (.*)`", warning["remedy"])[1].replace("DESTINATION", str(tmp_path / "backups"))
        a.output(*shlex.split(command), "--allow-downtime")
        wait_until(is_backed_up, 120, describe=lambda: f"{conditions()}\n{a.log_tail()}", interval_s=1)
        assert s3.get_object(Bucket="kept", Key="key")["Body"].read() == b"data"
        assert not re.search("has exited|exited with", a.log.read_text(errors="replace")), a.log_tail()
