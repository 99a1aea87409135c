"""Which ready-made policies include the permissions of snapshots."""

import json

from app.core.cluster.state import BUILT_IN_POLICIES
from app.core.policy import minio
from app.core.policy.document import SERVICE_ACCOUNT_POLICY, AttachedPolicy, Principal
from app.core.snapshot_rules import snapshot_arn
from app.services.auth.authorization import AuthorizationRequest, evaluate
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.iam.minio_identities import BUILT_IN

ACTIONS = ("ReadSnapshot", "DeleteSnapshot", "LockSnapshot", "PutSnapshotSchedule", "DeleteSnapshotSchedule")
ACCOUNT = "111122223333"


def allows_any(policy: str, limit: str = "") -> bool:
    """Return whether any snapshot action is allowed.

    `limit`: the policy of a service account of the user who has `policy`.
    """
    session = (AttachedPolicy(SERVICE_ACCOUNT_POLICY, "limit", limit),) if limit else ()
    arn, own = f"arn:aws:iam::{ACCOUNT}:user/app", (AttachedPolicy("inline", "own", policy),)
    caller = Caller(
        ACCOUNT, "c", "app", "key", principal=Principal("user", arn, ACCOUNT, identity=own, session=session)
    )
    call, resource = RequestContext(caller, "", 0, RequestTrace()), snapshot_arn("bucket", "one")
    return any(evaluate(call, AuthorizationRequest(f"admin:{each}", resource, ACCOUNT)).allowed for each in ACTIONS)


def translated(document: object) -> str:
    return minio.policy_text(minio.translate_identity_policy(document).statements)


def allowing(action: str) -> str:
    return json.dumps({"Statement": {"Effect": "Allow", "Action": action, "Resource": "*"}})


def test_of_the_built_in_policies_only_those_of_administrators_allow_snapshots() -> None:
    aws = [arn.rpartition("/")[2] for arn, text in BUILT_IN_POLICIES.items() if allows_any(text)]
    assert aws == ["AdministratorAccess"]
    assert [name for name, document in BUILT_IN.items() if allows_any(translated(document))] == ["consoleAdmin"]


def test_minio_policy_for_single_admin_calls_does_not_allow_snapshots() -> None:
    policy = translated({"Statement": [{"Effect": "Allow", "Action": ["admin:CreateServiceAccount"]}]})
    assert "admin:*" in policy
    assert not allows_any(policy)


def test_service_account_has_intersection_of_own_and_user_policies() -> None:
    assert not allows_any(allowing("s3:*"), limit=allowing("*"))
    assert not allows_any(allowing("*"), limit=allowing("s3:*"))
    assert allows_any(allowing("*"), limit=allowing("admin:ReadSnapshot"))
