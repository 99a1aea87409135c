"""Locates the error in a policy document, so that the macro in policy_editor.html can highlight it."""

from typing import Any, Final

from flask import jsonify

from app.api.console import edits
from app.api.console.buckets.bucket_documents import document_fault
from app.api.console.context import ConsoleContext
from app.api.console.texts import say
from app.core.policy.document import BUCKET_POLICY, IDENTITY_POLICY, TRUST_POLICY
from app.core.policy.places import FaultPlace, find_fault
from app.core.typed_text import decode_text

_KINDS: Final = (BUCKET_POLICY, IDENTITY_POLICY, TRUST_POLICY)


def policy_fault(text: str, kind: str, bucket: str = "") -> FaultPlace | None:
    """Why a policy is not valid, for the editor's `fault`; None for a valid one. `kind`: bucket, identity or trust."""
    return find_fault(decode_text(text).replace("\r\n", "\n"), kind, bucket)


def policy_warning(text: str, kind: str) -> str:
    """A line for each key in a valid policy that never has a value; "" for other documents."""
    from app.core.policy.absent_keys import absent_keys  # most servers do not need it

    findings = absent_keys(text) if kind in _KINDS else ()
    return "\n".join(say("policy_editor.warning", finding=each) for each in findings)


def check_policy(console: ConsoleContext) -> Any:
    """The fault and warning of the policy, or of the XML document, being typed, as JSON."""
    asked = edits.posted_json()
    kind = asked.get("kind")
    text = str(asked.get("text"))
    fault = policy_fault(text, kind, str(asked.get("bucket"))) if kind in _KINDS else document_fault(text, str(kind))
    return jsonify(fault=fault and fault._asdict(), warning="" if fault else policy_warning(text, str(kind)))
