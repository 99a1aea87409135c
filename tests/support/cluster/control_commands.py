"""Applies commands to a control state in memory."""

from app.core.cluster import (
    AccessKey,
    Account,
    ClusterState,
    Create,
    CreateAccount,
    Group,
    ManagedPolicy,
    Outcome,
    PolicyVersion,
    PutRoot,
    Role,
    User,
    Who,
    apply,
    build_state,
)

TEXT = '{"Version":"2012-10-17","Statement":[]}'
MIA = Who("one", "user", "mia")
TAKEN = Who("one", "role", "taken")


def account(number: int, name: str, **changes: object) -> Account:
    fields = {"email": f"{name}@example.com", "created_ms": 1, "keys": (AccessKey(f"AK{name}", b"sealed"),)}
    return Account(f"{number:012}", f"{number:064x}", name, **(fields | changes))


class Plane:
    """A state that commands are applied to, one after the other; each gets an id of its own."""

    def __init__(self) -> None:
        self.state = ClusterState()
        for made in (PutRoot("root", account(9, "root")), CreateAccount("one", account(1, "one"))):
            self.state, outcome = apply(self.state, made)
            assert outcome == Outcome()
        self.does(Create, "one", User("mia", "AIDA1", 1, tags={"team": "a"}))
        self.does(Create, "one", Group("readers", "AGPA1", 1))
        self.does(Create, "one", Role("taken", "AROA1", 1, TEXT))
        self.does(Create, "one", ManagedPolicy("own", "ANPA1", 1, (PolicyVersion("v1", TEXT, 1),)))

    def submit(self, kind: type, *values: object) -> Outcome:
        before = self.state
        self.state, outcome = apply(before, kind(f"c{before.version}", *values))
        assert self.state.version == before.version + 1
        rebuilt = build_state(
            self.state.version, self.state.accounts.values(), self.state.kms_keys.values(), self.state.outcomes
        )
        assert self.state == rebuilt, "an index is not what its contents make"
        return outcome

    def does(self, kind: type, *values: object) -> None:
        assert self.submit(kind, *values) == Outcome()

    def refuses(self, error: str, kind: type, *values: object) -> None:
        before = self.state.accounts, self.state.kms_keys
        assert self.submit(kind, *values).error == error
        assert (self.state.accounts, self.state.kms_keys) == before

    @property
    def one(self) -> Account:
        return self.state.accounts["one"]
