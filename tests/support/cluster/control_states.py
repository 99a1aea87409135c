"""Control states and commands that several suites start from."""

from dataclasses import replace

from app.core.cluster import (
    AccessKey,
    Account,
    ClusterState,
    Group,
    KmsKey,
    Limits,
    ManagedPolicy,
    OidcProvider,
    Outcome,
    PolicyVersion,
    Role,
    User,
    build_state,
)
from app.core.cluster.state import Staged, without_indices

TAKEN = Outcome(
    "EntityAlreadyExists", "an account with this name, canonical id, account id or e-mail address already exists"
)


def account(number: int, **changes: object) -> Account:
    name = f"account-{number}"
    fields: dict[str, object] = {
        "account_id": f"{number:012}",
        "canonical_id": f"{number:064x}",
        "name": name,
        "email": f"{name}@example.com",
        "created_ms": 1_700_000_000_000 + number,
        "keys": (AccessKey(f"AKIA{number:04}", b"\x00sealed\xff"),),
        "display_name": "Größe",
    }
    return Account(**(fields | changes))


def full_state() -> ClusterState:
    """Something of everything, so that no field is lost on the way through a file."""
    user = User(
        "mia", "AIDA1", 5, "/dev/", {"tag": "ü\n"}, {"in": '{"a": "b"}'}, ("arn:x",), "arn:y", ("readers",),
        (AccessKey("AKMIA", b"\x00\xff", active=False, created_ms=7),), True,
    )  # fmt: skip
    owner = account(
        1,
        users={"mia": user},
        groups={"readers": Group("readers", "AGPA1", 6, "/", {"in": "{}"}, ("arn:x",))},
        roles={
            "taken": Role("taken", "AROA1", 7, "{}", "/", {"a": "b"}, {"in": "{}"}, ("arn:x",), "arn:y", 7_200, "text")
        },
        policies={
            "own": ManagedPolicy("own", "ANPA1", 8, (PolicyVersion("v2", "{}", 9),), "v2", "/", 3, "text", {"a": "b"})
        },
        root=True,
        disabled=True,
        oidc_providers={"id.example": OidcProvider("id.example", 5, ("app",), ("ab" * 20,), {"a": "b"})},
    )
    key = KmsKey("k1", "arn:k1", 5, (b"\x00", b"\x01"), ("alias/a",), "text", "PendingDeletion", 99)
    state = build_state(7, [owner, account(2)], [key], {"c1": Outcome(), "c2": Outcome("NoSuchEntity", "none")})
    return replace(
        state,
        limits={"all/": Limits(1, 2, 3, 4)},
        restored="1" * 32,
        staged=Staged("2" * 32, 3, without_indices(state)),
    )
