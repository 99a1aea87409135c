"""Accounts, buckets, statements and calls for tests of the authorizer."""

import json

from app.core.cluster import Account
from app.core.cluster.state import build_state
from app.core.model import Bucket
from app.core.policy.document import AttachedPolicy, Principal
from app.core.s3 import acl as s3_acl
from app.core.s3.acl import OBJECT_WRITER
from app.services.context import Caller, RequestContext, RequestFacts, RequestTrace

OWNER = Caller("1" * 12, "a" * 64, "owner", "AK1")
OTHER = Caller("2" * 12, "b" * 64, "other", "AK2")
OPERATOR = Caller("9" * 12, "f" * 64, "operator", "AK9", root=True)


def user(account, *policies, boundary=None):
    """A user of the account with inline policies."""
    attached = tuple(AttachedPolicy("inline", f"p{index}", text) for index, text in enumerate(policies))
    arn = f"arn:aws:iam::{account.account_id}:user/joe"
    bound = None if boundary is None else AttachedPolicy("boundary", "b", boundary)
    principal = Principal("user", arn, account.account_id, "joe", "AIDAJOE", identity=attached, boundary=bound)
    return account._replace(principal=principal)


def statement(effect, action, resource="*", **more):
    """A policy of one statement, as text."""
    one = {"Effect": effect, "Action": action, "Resource": resource} | more
    return json.dumps({"Version": "2012-10-17", "Statement": [one]})


class Accounts:
    """The control state of three accounts."""

    def state(self):
        made = [Account(one.account_id, one.canonical_id, one.display_name, "", 0) for one in (OWNER, OTHER, OPERATOR)]
        return build_state(1, made, (), {})


def bucket(ownership=OBJECT_WRITER, acl="", policy=None, block=None, **more):
    configs = dict(more)
    if ownership != OBJECT_WRITER:
        configs["ownershipControls"] = s3_acl.ownership_document(ownership)
    if acl:
        configs["acl"] = acl.encode()
    if policy is not None:
        configs["policy"] = policy.encode()
    if block is not None:
        configs["publicAccessBlock"] = s3_acl.public_access_block_document(block)
    return Bucket(b"i" * 16, "bucket", OWNER.canonical_id, 0, configs=configs)


def call(caller, **headers):
    facts = RequestFacts(headers={name.replace("_", "-"): value for name, value in headers.items()}, remote="192.0.2.1")
    return RequestContext(caller, "R", 1_800_000_000_000, RequestTrace(), facts)
