"""The key `replication` of [[bucket]]: a list of S3 rules, with defaults for the elements that S3 requires."""

from typing import Any, Final

from app.api.admin.declared.sections import single
from app.api.admin.declared.session import Session
from app.api.admin.declared.values import Table, document_of, fold, rule_list, table_of
from app.core.s3.buckets import REPLICATION_GRAMMAR


def _configuration(session: Session, name: str) -> Table:
    document, _ = session.read_s3("GetBucketReplication", name)
    return table_of(REPLICATION_GRAMMAR, document) if document else {}


def _with_defaults(rule: Table, position: int) -> Table:
    """A rule with `prefix` is of S3's older schema, which has neither filter nor priority."""
    given = set(map(fold, rule))
    defaults: dict[str, Any] = {"status": "Enabled"}
    if "prefix" not in given:
        defaults |= {"filter": {}, "priority": position, "delete_marker_replication": {"status": "Disabled"}}
    return {key: value for key, value in defaults.items() if fold(key) not in given} | dict(rule)


def _write(session: Session, name: str, present: list[Table], declared: Any) -> None:
    rules = [_with_defaults(rule, position) for position, rule in enumerate(rule_list(declared), 1)]
    if not rules:
        session.write_s3("DeleteBucketReplication", name)
        return
    # S3 requires a role. ZapFS stores it but does not use it.
    role = _configuration(session, name).get("role", f"arn:aws:iam::{session.account.account_id}:role/replication")
    document = document_of(REPLICATION_GRAMMAR, {"role": role, "rules": rules})
    stored = REPLICATION_GRAMMAR.write(REPLICATION_GRAMMAR.parse(document))
    # A write contacts the remotes, and unchanged rules must apply while one of them is unreachable.
    if table_of(REPLICATION_GRAMMAR, stored)["rules"] != present:
        session.write_s3("PutBucketReplication", name, document)


REPLICATION: Final = single(
    "replication", lambda session, name: _configuration(session, name).get("rules", []), _write, late=True
)
