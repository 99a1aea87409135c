"""Declared state when a store fails or must not be used."""

from collections.abc import Iterator
from dataclasses import replace
from os import urandom
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from app.adapters.kms.local import Sealer
from app.adapters.metadata.store import SqliteStore
from app.api.admin.declared.endpoints import DeclarationShape
from app.api.admin.endpoints import AdminRequest
from app.cli.admin.declared_commands import APPLY
from app.config.settings import Settings, SettingsError, resolve_settings
from app.core.cluster import Account, ClusterState
from app.core.errors import Full, S3Error, WrongDatabase
from app.core.model import Bucket
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.iam.iam import DryRunCluster
from migrations.run import migrate_sqlite
from roles.jobs.declared_state import DeclaredDeps, build_applier
from roles.storage import declared_buckets

ROOT = Account(account_id="0" * 12, canonical_id="root", name="root", email="", created_ms=0, keys=(), root=True)


class FailingStore(SqliteStore):
    """Cannot create the bucket `refused`."""

    refused = ""
    error: Exception = Full("the disk is full")

    def bucket_create(self, bucket: Bucket) -> None:
        if bucket.name == self.refused:
            raise self.error
        super().bucket_create(bucket)

    def names(self) -> list[str]:
        return [bucket.name for bucket in self.buckets_scan("", "", "", 10)]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[FailingStore]:
    migrate_sqlite(tmp_path / "zapfs.db")
    opened = FailingStore(tmp_path / "zapfs.db")
    yield opened
    opened.close()


@pytest.fixture
def cluster() -> DryRunCluster:
    return DryRunCluster(ClusterState(accounts={"root": ROOT}, by_account_id={ROOT.account_id: "root"}))


def test_failure_stops_the_rest_and_is_reported_and_audited(store: FailingStore, cluster: DryRunCluster) -> None:
    audited: list[tuple[Any, ...]] = []
    authenticator: Any = SimpleNamespace(record=lambda _, *entry: audited.append(entry))
    applier = build_applier(
        Settings(), DeclaredDeps(store, cluster, dict), Sealer(bytes(32), urandom), authenticator, ()
    )
    call = RequestContext(Caller(ROOT.account_id, "root", "", "", root=True), "", 0, RequestTrace())
    body = DeclarationShape(state={"bucket": [{"name": name} for name in ("one", "two", "three")]})
    request = AdminRequest(call, "root", {}, {}, body)

    store.refused = "two"
    response = applier.apply(request).model_dump()
    assert APPLY.shown is not None
    assert APPLY.shown(response) == [
        "+ bucket one",
        "+ bucket two  (FAILED)",
        "+ bucket three  (not applied)",
        "Applied 1 of 3 changes.",
    ]
    assert APPLY.failure(response).startswith("bucket two: the disk is full")
    assert store.names() == ["one"]
    assert [(resource, error) for _, resource, _, error in audited] == [
        ("arn:aws:s3:::one", ""),
        ("arn:aws:s3:::two", "Full"),
    ]

    store.refused = ""
    assert [change.subject for change in applier.apply(request).changes] == ["bucket two", "bucket three"]


@pytest.mark.parametrize("condition", [{"prefix": []}, {"tag": []}, {"prefix": False}])
def test_empty_condition_does_not_make_a_rule_expire_every_object(
    store: FailingStore, cluster: DryRunCluster, condition: dict[str, Any]
) -> None:
    authenticator: Any = SimpleNamespace(record=lambda *_: None)
    applier = build_applier(
        Settings(), DeclaredDeps(store, cluster, dict), Sealer(bytes(32), urandom), authenticator, ()
    )
    call = RequestContext(Caller(ROOT.account_id, "root", "", "", root=True), "", 0, RequestTrace())
    bucket = {"name": "one", "lifecycle": [{"filter": condition, "expiration": {"days": 1}}]}
    with pytest.raises(S3Error, match=f"filter: {next(iter(condition))}: must be"):
        applier.apply(AdminRequest(call, "root", {}, {}, DeclarationShape(state={"bucket": [bucket]})))
    assert store.names() == []


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('keys = [{ access_key = "k", secret_key_file = "~hunter2" }]', "secret_key_file of k does not exist"),
        ('keys = [{ access_key = "k", secret_key_file = "state.toml/hunter2" }]', "of k: Not a directory"),
        ("tags = { a = nan }", "has the value nan"),
    ],
)
def test_unusable_value_is_named_without_a_secret(tmp_path: Path, line: str, reason: str) -> None:
    (path := tmp_path / "state.toml").write_text(f'[[user]]\nname = "app"\n{line}')
    assert APPLY.content is not None
    with pytest.raises(ValueError, match=reason) as raised:
        APPLY.content({"declaration": str(path)})
    assert "hunter2" not in str(raised.value)


def test_gateway_creates_buckets_only_in_a_verified_database(store: FailingStore, cluster: DryRunCluster) -> None:
    settings, states = Settings(node_id="gateway-1", buckets=("one", "two")), [cluster.state()]
    log = SimpleNamespace(write=lambda *_, **__: None)
    running: Any = SimpleNamespace(
        config=SimpleNamespace(settings=settings, role="gateway"), log=log, run_every=lambda *_: None
    )
    followed: Any = SimpleNamespace(state=lambda: states[-1])
    unready = declared_buckets.start(running, store, followed)
    assert ("before the database is verified" in unready(), store.names()) == (True, [])

    states.append(replace(cluster.state(), database_id="bound"))
    store.refused, store.error = "one", WrongDatabase("the database is empty")
    assert ("cannot be created: WrongDatabase" in unready(), store.names()) == (True, [])

    store.refused = ""
    assert (unready(), store.names()) == ("", ["one", "two"])


@pytest.mark.parametrize("names", ["good,Bad", "ab", "photos:public", "a;b"])
def test_invalid_bucket_name_in_the_setting_is_refused(names: str) -> None:
    with pytest.raises(SettingsError, match="is not a bucket name"):
        resolve_settings({}, {"ZAPFS_BUCKETS": names})
