"""The policy simulator over a control state in memory."""

import json

from app.core.cluster import AccessKey, Account, Group, Role, User
from app.core.cluster.state import build_state
from app.core.errors import Missing
from app.core.model import Attributes, Bucket, Version
from app.services.auth.simulator import PolicySimulator, SimulationRequest
from app.services.context import ClockAndIds

NOW_MS = 1_800_000_000_000
TEAM, OTHER, OPERATOR = "1" * 12, "2" * 12, "9" * 12


def text(effect="Allow", action="s3:*", resource="*", **more):
    one = {"Sid": "It", "Effect": effect, "Action": action, "Resource": resource} | more
    return json.dumps({"Version": "2012-10-17", "Statement": [one]})


READS = text(action="s3:Get*")


class World:
    """The control state, and a store of one bucket with one object."""

    def __init__(self, **configs):
        key = (AccessKey("AK-ann", b"s"),)
        users = {
            "ann": User("ann", "AIDAANN", 1, inline={"reads": READS}, keys=key),
            "ben": User("ben", "AIDABEN", 1, inline={"all": text(), "no": text("Deny", "s3:DeleteObject")}),
            "cat": User("cat", "AIDACAT", 1, groups=frozenset({"g"}), boundary="arn:aws:iam::aws:policy/none"),
        }
        team = Account(
            TEAM, "a" * 64, "team", "", 1, (AccessKey("AK-team", b"s"),), users=users,
            groups={"g": Group("g", "AGPAG", 1, inline={"all": text()})},
            roles={"r": Role("r", "AROAR", 1, "{}", inline={"reads": READS})},
        )  # fmt: skip
        dan = User("dan", "AIDADAN", 1, inline={"all": text()})
        other = Account(OTHER, "b" * 64, "other", "", 1, (AccessKey("AK-other", b"s"),), users={"dan": dan})
        operator = Account(OPERATOR, "c" * 64, "root", "", 1, (AccessKey("AK-root", b"s"),), root=True)
        self.now = build_state(1, [team, other, operator], (), {})
        self.bucket = Bucket(b"i" * 16, "bucket", "a" * 64, 0, configs=configs)

    def state(self):
        return self.now

    def bucket_get(self, name):
        if name != "bucket":
            raise Missing(name)
        return self.bucket

    def current(self, bucket_id, key):
        if key != b"key":
            raise Missing(key)
        return Version(b"i" * 16, b"key", bytes(16), 1, bytes(16), 1, "e", 0, "a" * 64, Attributes(tags={"t": "v"}))

    def simulating(self, store=True):
        return PolicySimulator(self, ClockAndIds(lambda: NOW_MS, lambda: bytes(16)), self if store else None)

    def simulated(self, principal, action, resource="arn:aws:s3:::bucket/key", within="", **more):
        return self.simulating().simulate(SimulationRequest(principal, action, resource, **more), within)
