"""A pair of servers whose sites are upgraded, rolled back and finalized one after the other."""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from botocore.exceptions import ClientError

from tests.chaos.node_cluster import say
from tests.chaos.upgrade.rollback import checks
from tests.chaos.upgrade.rollback.contents import call
from tests.released.comparing import admin_get
from tests.support.cluster.node_machines import SECONDS_MAX
from tests.support.server import ZAPFS
from tests.support.sites.real_sites import Pair, ServerSite, now_ms, running_pair
from tests.support.sites.timed_ledger import TimedLedger
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

FIRST_SITES = ("primary", "follower")
_FULL_ACCESS = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}


def run(root: Path, old: Sequence[str], first: str) -> None:
    """The site with the role `first` is upgraded first. It has both roles before the other one follows."""
    a = ServerSite(root, "a")
    b = ServerSite(root, "b")
    b.server.environment = {"ZAPFS_DEVICES": ",".join(str(root / f"b-disk{number}") for number in range(4))}
    a.server.zapfs = b.server.zapfs = old
    with running_pair(root, a, b) as pair:
        early, late = (a, b) if first == "primary" else (b, a)
        scenario = _Scenario(pair)
        b.zapfs(*pair.following(a))
        scenario.change("old")

        scenario.change("upgraded", early, ZAPFS)
        checks.assert_unfinalized(early.server)
        scenario.switch("switched")
        scenario.change("back", early, old)
        scenario.switch("switched-back")
        scenario.change("again", early, ZAPFS)

        early.zapfs("admin", "upgrade", "--finalize")
        scenario.change("one-finalized")
        scenario.switch("finalized-switched")
        scenario.change("old-restarted", late, old)  # nothing that it has received keeps it from starting
        checks.assert_finalized(early.server)

        scenario.change("both-upgraded", late, ZAPFS)
        checks.assert_unfinalized(late.server)
        scenario.switch("new-switched")
        read_locked = scenario.fail_back_with_a_locked_version(late)
        scenario.change("late-back", late, old)
        assert read_locked() == b"only here"
        scenario.change("late-again", late, ZAPFS)
        late.zapfs("admin", "upgrade", "--finalize")
        scenario.change("both-finalized")
        scenario.verify()
        for site in (a, b):
            checks.assert_finalized(site.server)
            site.server.stop()
            checked = site.server.fsck()
            assert checked.returncode == 0, checked.stdout + checked.stderr


class _Scenario:
    """Each step writes to a bucket of its own, and ends when the follower has everything."""

    def __init__(self, pair: Pair) -> None:
        self._pair = pair
        self._primary, self._follower = pair.a, pair.b
        self._root = pair.a.root
        self._user: tuple[str, Credentials] | None = None
        self._ledgers: dict[str, TimedLedger] = {}

    def change(self, name: str, site: ServerSite | None = None, program: Sequence[str] = ()) -> None:
        """Under a ledger, start `site` with another program, and change users and keys."""
        with self._ledger(name) as ledger:
            ledger.await_writes()
            if site is not None:
                site.server.stop()
                site.server.zapfs = program
                site.start()
                ledger.await_writes()
            self._change_identities(name)
        self._await_follower(name, ledger)

    def switch(self, name: str) -> None:
        """A planned switch under a ledger."""
        with self._ledger(name) as ledger:
            ledger.await_writes()
            assert "no write is lost" in self._pair.switch_to(self._follower)
            self._primary, self._follower = self._follower, self._primary
            self._change_identities(name)
            ledger.await_writes()
        self._await_follower(name, ledger)

    def fail_back_with_a_locked_version(self, former: ServerSite) -> Callable[[], bytes]:
        """Make `former` the follower. The result reads the version that only it has."""
        if former is not self._primary:
            self.switch("before-failback")
        promoted = self._follower
        client = former.s3(self._root)
        client.create_bucket(Bucket="evidence", ObjectLockEnabledForBucket=True)
        promoted.await_complete()
        self._pair.cut()
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
        version = client.put_object(Bucket="evidence", Key="k", Body=b"only here", **lock)["VersionId"]
        promoted.zapfs("backup", "promote", "--allow", "deleted")
        promoted.s3(self._root).put_object(Bucket="evidence", Key="k", Body=b"again", **lock)
        self._pair.restore()
        former.await_status(lambda status: status["role"] == "former")
        former.zapfs(*self._pair.following(promoted), "--allow", "deleted")
        former.zapfs("backup", "follow", promoted.link.url)  # a change of the address
        self._primary, self._follower = promoted, former
        (kept,) = re.findall(r"locked-\w+-evidence", former.zapfs("admin", "bucket", "list"))
        return lambda: former.s3(self._root).get_object(Bucket=kept, Key="k", VersionId=version)["Body"].read()

    def _ledger(self, name: str) -> TimedLedger:
        self._primary.s3(self._root).create_bucket(Bucket=name)
        return TimedLedger(name, lambda: self._primary.s3(self._root))

    def _change_identities(self, name: str) -> None:
        """A new user and a new KMS key work at the follower, and the key of the previous user no longer does."""
        primary = self._primary.server
        call(primary, "POST", "iam/users", username=name)
        call(primary, "PUT", f"iam/users/{name}/inline-policies/all", document=_FULL_ACCESS)
        keys = Credentials(f"AK{len(self._ledgers):014}", f"secret-of-{name}-0123456789abcdef0123456789")
        call(primary, "POST", f"iam/users/{name}/access-keys", access_key=keys.access_key, secret_key=keys.secret_key)
        key_id = call(primary, "POST", "kms/keys", alias=f"alias/{name}")["key_id"]
        encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key_id}
        self._primary.s3(self._root).put_object(Bucket=name, Key="sealed", Body=name.encode(), **encryption)
        if self._user is not None:
            user, former = self._user
            call(primary, "DELETE", f"iam/users/{user}/access-keys/{former.access_key}")
            wait_until(
                lambda: self._read_at_follower(former, user) == "InvalidAccessKeyId", describe=self._follower.log_tail
            )
        wait_until(lambda: self._read_at_follower(keys, name) == name, describe=self._follower.log_tail)
        self._user = name, keys

    def _read_at_follower(self, keys: Credentials, bucket: str) -> str:
        try:
            return self._follower.s3(keys).get_object(Bucket=bucket, Key="sealed")["Body"].read().decode()
        except ClientError as error:
            return error.response["Error"]["Code"]

    def _await_follower(self, name: str, ledger: TimedLedger) -> None:
        self._ledgers[name] = ledger
        called_ms, status = now_ms(), partial(admin_get, self._follower.server, "/v1/site")
        wait_until(lambda: status()["complete_ms"] > called_ms, SECONDS_MAX, describe=status, interval_s=0.2)
        assert status()["differences"] == 0
        assert ledger.verify(self._follower.s3(self._root), now_ms()) == ledger.acknowledged
        say(f"passed: {name}")

    def verify(self) -> None:
        """Both sites have the writes of all steps."""
        for site in (self._primary, self._follower):
            for ledger in self._ledgers.values():
                assert ledger.verify(site.s3(self._root), now_ms()) == ledger.acknowledged
