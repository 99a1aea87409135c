"""The steps of the operator test that set every machine's clock to a wrong date, and correct it."""

import json
from base64 import b64encode
from hashlib import md5
from typing import TYPE_CHECKING

from tests.chaos.accidents.sandbox import set_clock_error
from tests.chaos.operators.invariants import DATED, TRUTHFUL
from tests.chaos.operators.oracle import BUCKET

if TYPE_CHECKING:
    from tests.chaos.operators.scenario import Scenario
    from tests.support.wire.connection import Answer

_ERROR_S = 1_100 * 86_400
_RETENTION = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    b"<Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
_EXPIRATION = (
    b"<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status><Expiration><Days>365</Days></Expiration></Rule>"
    b"</LifecycleConfiguration>"
)


class ClockSteps:
    """The client shares the wrong date. The locked objects are empty, so no disk can lose them."""

    def __init__(self, scenario: "Scenario") -> None:
        self._run = scenario
        self._site = scenario.site

    def clock_ahead(self) -> None:
        self._jump("ahead", _ERROR_S)

    def clock_behind(self) -> None:
        self._jump("behind", -_ERROR_S)

    def _jump(self, bucket: str, error_s: int) -> None:
        run, site = self._run, self._site
        run.start()
        assert self._put(f"/{bucket}", headers={"x-amz-bucket-object-lock-enabled": "true"}).status == 200
        assert self._put(f"/{bucket}?object-lock", _RETENTION).status == 200
        assert self._put(f"/{BUCKET}?lifecycle", _EXPIRATION).status == 200
        version_id = self._put(f"/{bucket}/k").headers.get("x-amz-version-id")  # none while uploads are rejected
        assert site.admin("snapshot", "create", bucket, "locked", "--lock", "30d", at_gateway=True)

        set_clock_error(error_s)
        run.note(f"the clocks are off by {error_s // 86_400} days")
        run.require(self._put(f"/{bucket}/later").status != 200, DATED, "a version was locked by a wrong date")
        run.ledger.write(3)
        self._check_locks(bucket, version_id)
        run.require(run.wait_for_code("clock_jumped"), TRUTHFUL, "no warning, but the date is wrong")
        run.guarded(lambda: site.admin("gc", "run", at_gateway=True))

        set_clock_error(0)
        run.note("the clocks are correct again")
        self._check_locks(bucket, version_id)
        due = json.loads(site.zapfs("admin", "lifecycle", "dry-run", BUCKET, "--json", at_gateway=True).stdout)[
            "actions"
        ]
        run.require(not due, DATED, f"new objects are about to expire: {due[:3]}")
        run.guarded(lambda: None)

    def _check_locks(self, bucket: str, version_id: str | None) -> None:
        if version_id is not None:
            status = self._site.s3().call("DELETE", f"/{bucket}/k?versionId={version_id}").status
            self._run.require(status == 403, DATED, f"deleting a COMPLIANCE version returns {status}")
        is_deleted = self._site.admin("snapshot", "delete", bucket, "locked", at_gateway=True)
        self._run.require(not is_deleted, DATED, "a locked snapshot was deleted")

    def _put(self, target: str, body: bytes = b"", headers: dict[str, str] | None = None) -> "Answer":
        digest = {"content-md5": b64encode(md5(body).digest()).decode()}
        return self._site.s3().call("PUT", target, body, digest | (headers or {}))
