"""The key `replication` of [[bucket]]: a list of S3 rules, with defaults for the elements that S3 requires."""

from typing import Any, Final

from app.api.admin.declared.sections import single
from app.api.admin.declared.session import ApplySession
from app.api.admin.declared.values import Table, document_of, fold, rule_list, table_of, typed
from app.core.s3.buckets import REPLICATION_GRAMMAR


def _configuration(session: ApplySession, name: str) -> Table:
    return session.read_table("GetBucketReplication", name, REPLICATION_GRAMMAR)


def _read(session: ApplySession, name: str) -> list[Table]:
    """A rule with neither filter nor prefix gets the empty prefix, so that it stays a rule of the older schema."""
    rules: list[Table] = _configuration(session, name).get("rules", [])
    return [rule if "filter" in rule else {"prefix": "", **rule} for rule in rules]


def _with_defaults(declared: Any) -> list[Table]:
    """A rule with `prefix` is of S3's older schema, which has neither filter nor priority."""
    rules, highest = list[Table](), 0
    for rule in rule_list(declared):
        given = {fold(key): value for key, value in rule.items()}
        defaults: dict[str, Any] = {"status": "Enabled"}
        if "prefix" not in given:
            defaults |= {"filter": {}, "priority": highest + 1, "delete_marker_replication": {"status": "Disabled"}}
        highest = max(highest, typed(given.get("priority", highest + 1), int))
        rules.append({key: value for key, value in defaults.items() if fold(key) not in given} | dict(rule))
    return rules


def _remove(session: ApplySession, name: str, present: list[Table], declared: Any) -> None:
    if present and (declared is False or declared == []):
        session.write_s3("DeleteBucketReplication", name)


def _write(session: ApplySession, name: str, present: list[Table], declared: Any) -> None:
    rules = _with_defaults(declared)
    if not rules:
        return
    # S3 requires a role. ZapFS stores it but does not use it.
    role = _configuration(session, name).get("role", f"arn:aws:iam::{session.account.account_id}:role/replication")
    document = document_of(REPLICATION_GRAMMAR, {"role": role, "rules": rules})
    stored = REPLICATION_GRAMMAR.write(REPLICATION_GRAMMAR.parse(document))
    # A write contacts the remotes, and unchanged rules must apply while one of them is unreachable.
    if table_of(REPLICATION_GRAMMAR, stored)["rules"] != present:
        session.write_s3("PutBucketReplication", name, document)


REPLICATION_REMOVAL: Final = single("replication", _read, _remove)
"""Comes before `versioning`, which cannot be suspended while the bucket has rules."""
REPLICATION: Final = single("replication", _read, _write, late=True)
