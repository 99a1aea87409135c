"""One seed: random operations and remote faults on one bucket, then the checks at rest."""

import random
import time
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from botocore.exceptions import ClientError

from app.cli.admin.client import RequestRefused
from tests.chaos.sites.checks import check_main, check_replica, check_snapshot, code_of
from tests.chaos.sites.fault_proxy import FAULTS
from tests.chaos.sites.model import EXPIRING, Entry, Model, Plan
from tests.chaos.sites.scenario import Scenario
from tests.chaos.sites.servers import Sites

STEPS = 40
SNAPSHOT_STEPS = (13, 22, 31)  # the second snapshot is deleted when the third is taken
KEYS = ("a", "b", "data/c", "data/d ü+%")
SOURCE_KEYS = tuple(f"source/{number}" for number in range(6))  # changed only at the source of a migration
_WEIGHTS = {
    "put": 6,
    "put_expiring": 3,
    "complete": 2,
    "copy": 2,
    "rename": 3,
    "append": 2,
    "restore": 1,
    "delete": 2,
    "delete_version": 3,
    "tag": 2,
    "hold": 2,
    "write_at_remote": 2,
    "resync": 1,
    "fault": 5,
}
_PART_BYTES = 5 << 20


class Run:
    """One seeded sequence of operations across sites.

    `done`: the acknowledged operations, by name. `log`: every step, for the report of a violation.
    """

    def __init__(self, sites: Sites, seed: int) -> None:
        self.chance = random.Random(seed)
        self.plan = Plan.drawn(self.chance)
        self.scenario = Scenario(sites, self.plan, seed)
        self.model = Model(self.plan.versioned)
        self.sites, self.s3, self.bucket = sites, sites.main.s3, self.scenario.bucket
        self.done = Counter[str]()
        self.log: list[str] = []
        self.snapshots: dict[str, dict[str, Entry | None]] = {}

    def violations(self) -> list[str]:
        try:
            self._set_up()
            for step in range(STEPS):
                self._step(step)
                time.sleep(self.chance.random() * 0.4)
            found = list(self.scenario.come_to_rest())
            found += check_main(self.s3, self.bucket, self.model, expires=self.plan.expires)
            for name, objects in self.snapshots.items():
                found += check_snapshot(self.s3, f"{self.bucket}--{name}-s3alias", objects)
            if self.scenario.replicates:
                found += check_replica(self.scenario.replica.s3, self.scenario.copy, self.model)
        except Exception as error:  # noqa: BLE001 -- reported with the seed
            return [f"{type(error).__name__}: {error}"]
        finally:
            self.scenario.close()
        return found

    def _set_up(self) -> None:
        plan, scenario, minio = self.plan, self.scenario, self.sites.minio
        scenario.create_bucket(minio if plan.migrated else self.sites.main, self.bucket)
        if plan.migrated:
            for key in (*SOURCE_KEYS, *KEYS, *self.chance.choices(KEYS, k=3)):
                self.chance.choice((self._put, self._put, self._upload))(minio.s3, key)
            self._delete(minio.s3, self.chance.choice(KEYS))
            scenario.start_migration(paused=self.chance.random() < 0.5)
        if plan.replica and not plan.late_rule:
            scenario.add_replication()
        scenario.add_tier_and_lifecycle()

    def _step(self, step: int) -> None:
        if step == STEPS // 2 and self.plan.replica and self.plan.late_rule:
            self.scenario.add_replication()
        if step in SNAPSHOT_STEPS:
            self._take_snapshot(f"step{step}")
        (name,) = self.chance.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
        key = self.chance.choice(KEYS)
        self.log.append(f"{name} {key}")
        try:
            self.done[name] += getattr(self, name)(key) is not False
        except ClientError as error:
            self.log[-1] += f": {code_of(error)}"
            is_outage = code_of(error) in ("ServiceUnavailable", "SlowDown", "503")
            is_excused = is_outage and any(proxy.seen for proxy in self.scenario.proxies.values())
            if not is_excused and not (code_of(error) == "InvalidObjectState" and self.plan.tier):
                raise

    def _take_snapshot(self, name: str) -> None:
        """Only keys that neither lifecycle rules nor other sites change are recorded."""
        path = f"/buckets/{self.bucket}/snapshots"
        try:
            self.scenario.admin("POST", path, {"name": name})
        except RequestRefused as refusal:
            if not self.plan.migrated or "InvalidBucketState" not in str(refusal):
                raise
            return
        currents = {key: self.model.current(key) for key in (*KEYS, "log")}
        self.snapshots[name] = {key: entry and replace(entry) for key, entry in currents.items()}
        self.done["snapshot"] += 1
        self.log.append(f"snapshot {name}")
        for middle in list(self.snapshots)[1:-1]:
            self.scenario.admin("DELETE", f"{path}/{middle}")
            del self.snapshots[middle]

    # --- what a write asks for

    def _new(self, s3: Any, data: bytes) -> tuple[Entry, dict[str, Any]]:
        chance, plan = self.chance, self.plan
        scheme = chance.choice(("", "", "AES256", "aws:kms"))
        entry = Entry("", data, bool(scheme) or plan.default_encryption, plan.default_retention)
        asked: dict[str, Any] = {"ServerSideEncryption": scheme} if scheme else {}
        if plan.lock and chance.random() < 0.3:
            until = datetime.now(UTC) + timedelta(hours=1)
            asked |= {"ObjectLockMode": chance.choice(("GOVERNANCE", "COMPLIANCE")), "ObjectLockRetainUntilDate": until}
            entry.retained = True
        if plan.tier and s3 is self.s3 and chance.random() < 0.3:
            asked["StorageClass"] = self.scenario.tier
        return entry, asked

    def _data(self) -> bytes:
        return self.chance.randbytes(self.chance.choice((16, 16, 1_000, 40_000)))

    def _add(self, key: str, entry: Entry, response: dict[str, Any]) -> None:
        self.model.add(key, replace(entry, version_id=response.get("VersionId", "null")))

    def _put(self, s3: Any, key: str, bucket: str = "") -> None:
        entry, asked = self._new(s3, self._data())
        entry.tags = {"n": str(len(self.log))}
        made = s3.put_object(
            Bucket=bucket or self.bucket, Key=key, Body=entry.data, Tagging=f"n={len(self.log)}", **asked
        )
        self._add(key, entry, made)

    def _upload(self, s3: Any, key: str) -> None:
        parts = [self.chance.randbytes(_PART_BYTES + 7)] * (self.chance.random() < 0.1) + [self._data()]
        entry, asked = self._new(s3, b"".join(parts))
        place = {"Bucket": self.bucket, "Key": key}
        place["UploadId"] = s3.create_multipart_upload(**place, **asked)["UploadId"]
        sent = [
            {"PartNumber": number, "ETag": s3.upload_part(**place, PartNumber=number, Body=part)["ETag"]}
            for number, part in enumerate(parts, 1)
        ]
        self._add(key, entry, s3.complete_multipart_upload(**place, MultipartUpload={"Parts": sent}))

    def _delete(self, s3: Any, key: str, bucket: str = "") -> None:
        self._add(key, Entry("", None), s3.delete_object(Bucket=bucket or self.bucket, Key=key))

    def _source_for(self, key: str) -> tuple[str, Entry | None]:
        source = self.chance.choice([other for other in KEYS if other != key])
        return source, self.model.current(source)

    # --- operations; False when one does not apply

    def put(self, key: str) -> None:
        self._put(self.s3, key)

    def put_expiring(self, key: str) -> bool:
        # Before the rule exists, an expired version is rightly at neither site.
        if self.plan.replica and not self.scenario.replicates:
            return False
        self._put(self.s3, EXPIRING + key[0])
        return True

    def complete(self, key: str) -> None:
        self._upload(self.s3, key)

    def delete(self, key: str) -> None:
        self._delete(self.s3, key)

    def copy(self, key: str) -> bool:
        source, current = self._source_for(key)
        if current is None or current.data is None:
            return False
        entry, asked = self._new(self.s3, current.data)
        made = self.s3.copy_object(
            Bucket=self.bucket, Key=key, CopySource={"Bucket": self.bucket, "Key": source}, **asked
        )
        self._add(key, replace(entry, tags=current.tags), made)
        return True

    def rename(self, key: str) -> bool:
        source, current = self._source_for(key)
        if current is None or current.is_locked or not source.isascii():
            return False
        made = self.s3.rename_object(Bucket=self.bucket, Key=key, RenameSource=source)
        made["VersionId"] = made["ResponseMetadata"]["HTTPHeaders"].get("x-amz-version-id", "")
        self._add(key, replace(current, retained=self.plan.default_retention), made)
        self.model.add(source, Entry("", None))
        return True

    def append(self, key: str) -> bool:
        if self.plan.versioned or self.plan.migrated or self.plan.default_encryption:
            return False
        current, data = self.model.current(key), self._data()
        if current is not None and current.encrypted:
            key, current = "log", self.model.current("log")
        before = (current and current.data) or b""
        self.s3.put_object(Bucket=self.bucket, Key=key, Body=data, WriteOffsetBytes=len(before))
        self.model.add(key, replace(current or Entry("null", None), data=before + data))
        return True

    def restore(self, key: str) -> bool:
        if self.plan.tier != "archive" or self.model.current(key) is None:
            return False
        try:
            self.s3.restore_object(Bucket=self.bucket, Key=key, RestoreRequest={"Days": 1})
        except ClientError as error:
            if code_of(error) != "RestoreAlreadyInProgress":
                raise
        return True

    def delete_version(self, key: str) -> bool:
        versions = [entry for entry in self.model.versions(key) if entry.version_id or not self.plan.versioned]
        if not versions:
            return False
        entry = self.chance.choice(versions)
        try:
            self.s3.delete_object(Bucket=self.bucket, Key=key, VersionId=entry.version_id or "null")
        except ClientError as error:
            if not entry.is_locked or code_of(error) != "AccessDenied":
                raise
            return False
        assert not entry.is_locked, f"a locked version of {key} was deleted"
        entry.removed = True
        return True

    def tag(self, key: str) -> bool:
        current, value = self.model.current(key), str(len(self.log))
        if current is None:
            return False
        self.s3.put_object_tagging(Bucket=self.bucket, Key=key, Tagging={"TagSet": [{"Key": "t", "Value": value}]})
        current.tags = {"t": value}
        return True

    def hold(self, key: str) -> bool:
        current = self.model.current(key)
        if current is None or not self.plan.lock:
            return False
        self.s3.put_object_legal_hold(
            Bucket=self.bucket, Key=key, LegalHold={"Status": "OFF" if current.held else "ON"}
        )
        current.held = not current.held
        return True

    def write_at_remote(self, _: str) -> bool:
        """At the other site of a two-way replication, or at the source of a migration."""
        if "back" in self.scenario.proxies and self.chance.random() < 0.7:
            entry = Entry("", self._data())
            self._add(
                "other", entry, self.sites.other.s3.put_object(Bucket=self.scenario.copy, Key="other", Body=entry.data)
            )
        elif self.plan.migrated and self.chance.random() < 0.3:
            self._delete(self.sites.minio.s3, SOURCE_KEYS[0])
        elif self.plan.migrated:
            self._put(self.sites.minio.s3, self.chance.choice(SOURCE_KEYS))
        else:
            return False
        return True

    def resync(self, _: str) -> bool:
        # Between two sites it would bring back versions that were removed at only one, as documented.
        if self.scenario.replicates and self.plan.replica != "both":
            self.scenario.admin("POST", f"/replication/{self.bucket}/resync", {})
        return self.scenario.replicates

    def fault(self, _: str) -> bool:
        proxies = self.scenario.faulty_proxies()
        if proxies:
            proxy = self.chance.choice(proxies)
            proxy.fault = "" if proxy.fault else self.chance.choice(FAULTS)
            self.log[-1] = (
                f"fault {next(role for role, one in self.scenario.proxies.items() if one is proxy)}: {proxy.fault}"
            )
        return bool(proxies)
