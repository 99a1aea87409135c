"""While a cluster is upgraded, nodes of the earlier release read what today's write, and the other way round.

The earlier release's own code reads and writes here, in a process of its own.
"""

import json
import random
import subprocess
from base64 import b64decode, b64encode
from dataclasses import replace

import pytest

from app.adapters.cluster import state_file
from app.adapters.metadata import database
from app.core.cluster import (
    AccessKey,
    AddKey,
    ClusterState,
    Create,
    CreateAccount,
    Delete,
    DeleteInline,
    Group,
    PutInline,
    RemoveKey,
    Rename,
    SetDisabled,
    SetMember,
    User,
    Who,
    apply,
)
from app.core.cluster.commands import FoundCluster, RaiseFormats, RegisterNode, SetDeviceState
from app.core.cluster.sessions import Party, Session, decode, encode
from app.core.cluster.state import EMPTY_POLICY, Holder
from app.core.model import Attributes, Checksum, ObjectLock, Part
from app.core.policy.document import BUCKET_POLICY, parse_policy
from app.services.auth.principals import PrincipalTranslator
from tests.chaos.upgrade import releases
from tests.support.cluster.control_states import account

pytestmark = pytest.mark.system

REF = bytes(16)
CHECKSUM = Checksum("CRC32", "AAAAAA==")
IMPORTS = {
    releases.FIRST: """
from app.adapters.cluster.command_codec import decode as decode_command
from app.adapters.cluster.snapshot import Codec as StateCodec
from app.adapters.sql.rows import attributes_of, checksum_of
from app.core.policy.grammar import BUCKET as BUCKET_POLICY, parse as parse_policy
from app.core.sessions import session as sessions""",
    releases.LATEST: """
from app.adapters.cluster.state_file import StateCodec, decode_command
from app.adapters.metadata.database import attributes_of, part_of
from app.core.cluster import sessions
from app.core.policy.document import BUCKET_POLICY, parse_policy
checksum_of = lambda text: part_of(b"", (1, b"", 0, "", 0, text, None)).checksum""",
}
"""The same functions of each release, under the same names."""


@pytest.fixture(scope="module", params=IMPORTS)
def old(request, tmp_path_factory):
    """Runs lines of Python with a release's code; what they leave in `answer` comes back, `given` is theirs."""
    directory = tmp_path_factory.mktemp("release")
    program = releases.unpack(request.param, directory)[:-2]

    def run(code, given=None):
        wrapped = f"import json, sys{IMPORTS[request.param]}\ngiven = json.load(sys.stdin)\n{code}\n"
        wrapped += "print(json.dumps(answer))"
        done = subprocess.run(
            [*program, "-c", wrapped], input=json.dumps(given), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run


def test_locks_and_checksums_of_parts_are_read_by_an_older_gateway(old):
    held_off = Attributes(lock=ObjectLock("GOVERNANCE", 5, hold_off=True))
    texts = [database.attributes_text(held_off), database.attributes_text(Attributes(lock=ObjectLock(hold_off=True)))]
    part = Part(REF, 1, REF, 5, "etag", 0, CHECKSUM, crc64nvme="AAAAAAAAAAA=")
    code = """
locks = [attributes_of("STANDARD", one).lock for one in given["attributes"]]
part = checksum_of(given["part"])
answer = [[list(lock)[:3] for lock in locks], part.algorithm, part.value]"""
    found = old(code, {"attributes": texts, "part": database.part_checksum_text(part)})
    assert found == [[["GOVERNANCE", 5, False], ["", 0, False]], CHECKSUM.algorithm, CHECKSUM.value]
    assert database.attributes_of("STANDARD", texts[0]) == held_off
    row = (1, REF, 5, "etag", 0, database.part_checksum_text(part), None)
    assert database.part_of(REF, row) == part


def identity_commands(seed, count):
    """Random changes of few names, many of which are refused."""
    dice, who = random.Random(seed), account(1).name
    names = {"user": ("ann", "Ann", "bob", "carl"), "group": ("dev", "Dev", "ops")}
    for number in range(count):
        kind = dice.choice(("user", "group"))
        name, other = dice.choice(names[kind]), dice.choice(names[kind])
        user, group, key = Who(who, "user", dice.choice(names["user"])), dice.choice(names["group"]), f"AK{number % 9}"
        holder, entity = Holder(who, user.name), (User if kind == "user" else Group)(name, f"AIDA{number}", number)
        choices = (
            (4, Create, who, entity),
            (2, Delete, Who(who, kind, name)),
            (4, Rename, Who(who, kind, name), other, "/moved/"),
            (4, SetMember, who, group, user.name, dice.random() < 0.7),
            (3, AddKey, holder, AccessKey(key, b"sealed")),
            (1, RemoveKey, holder, key),
            (1, SetDisabled, holder, dice.random() < 0.5),
            (2, PutInline, Who(who, kind, name), "inline", EMPTY_POLICY),
            (1, DeleteInline, Who(who, kind, name), "inline"),
        )
        ((_, command, *fields),) = dice.choices(choices, [weight for weight, *_ in choices])
        yield command(f"r{number}", *fields)


def test_managers_of_both_releases_get_one_state_from_one_log(old):
    commands = [
        FoundCluster("a", "ab" * 16, 64),
        CreateAccount("b", account(1)),
        *(RegisterNode(f"d{n}", f"file-{n}", f"10.0.0.{n}:1", "r1", {f"{n}" * 32: 10**12}, 7) for n in range(1, 7)),
        SetDeviceState("e", tuple(range(1, 7)), "in"),
        SetDeviceState("f", (3,), "draining"),
        *identity_commands(1, 800),
    ]
    state, errors = ClusterState(), []
    for command in commands:
        state, outcome = apply(state, command)
        errors.append(outcome.error)
    assert 100 < errors.count("") < 700
    code = """
from base64 import b64decode, b64encode
from app.core.cluster import ClusterState, apply
state, errors = ClusterState(), []
for entry in given["entries"]:
    state, outcome = apply(state, decode_command(b64decode(entry)))
    errors.append(outcome.error)
StateCodec().decode(b64decode(given["document"]))
answer = [errors, b64encode(StateCodec().encode(state)).decode()]"""
    entries = [b64encode(state_file.encode_command(command)).decode() for command in commands]
    document = b64encode(state_file.StateCodec().encode(state)).decode()
    found, written = old(code, {"entries": entries, "document": document})
    assert found == errors
    theirs = state_file.StateCodec().decode(b64decode(written))
    assert replace(theirs, outcomes={}) == replace(state, outcomes={})  # texts of refusals may differ


def test_a_policy_put_in_a_mixed_cluster_is_read_by_an_older_gateway(old):
    state, _ = apply(ClusterState(), FoundCluster("a", "ab" * 16, 64))
    state, _ = apply(state, CreateAccount("b", account(1)))
    state, _ = apply(state, Create("c", account(1).name, User("reader", "AIDAREADER", 5)))

    class Mixed:
        def state(self):
            return state

    arn = f"arn:aws:iam::{account(1).account_id}:user/reader"
    statement = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    stored = PrincipalTranslator(Mixed()).names_to_ids(text)
    assert parse_policy(stored, BUCKET_POLICY)
    code = "answer = len(parse_policy(given, BUCKET_POLICY).statements)"
    assert old(code, stored) == 1
    state, _ = apply(state, RaiseFormats("d", 1))
    assert "AIDAREADER" in PrincipalTranslator(Mixed()).names_to_ids(text)


def test_sessions_are_accepted_by_both_releases(old):
    user = Party("user", "0" * 12, 1, "reader", "AIDAREADER", "AK", 2)
    session = Session("session", "ASIA", "secret", user, 1, 2, chain=(user,), tags={"a": "b"}, keys={"k": ("v",)})
    code = "answer = sessions.encode(sessions.decode(given.encode())).decode()"
    assert decode(old(code, encode(session).decode()).encode()) == session
