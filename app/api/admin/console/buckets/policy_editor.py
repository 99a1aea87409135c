"""Locates the error in a policy document, so that the macro in policy_editor.html can highlight it."""

from typing import Any, Final

from flask import jsonify

from app.api.admin.console import edits
from app.api.admin.console.buckets.bucket_documents import document_fault
from app.api.admin.console.context import ConsoleContext
from app.core.policy.document import BUCKET_POLICY, IDENTITY_POLICY, TRUST_POLICY
from app.core.policy.places import FaultPlace, find_fault
from app.core.typed_text import decode_text

_KINDS: Final = (BUCKET_POLICY, IDENTITY_POLICY, TRUST_POLICY)


def policy_fault(text: str, kind: str, bucket: str = "") -> FaultPlace | None:
    """Why a policy is not valid, for the editor's `fault`; None for a valid one. `kind`: bucket, identity or trust."""
    return find_fault(decode_text(text).replace("\r\n", "\n"), kind, bucket)


def check_policy(console: ConsoleContext) -> Any:
    """The fault of the policy, or of the XML document, being typed, as JSON."""
    asked = edits.posted_json()
    kind = asked.get("kind")
    text = str(asked.get("text"))
    fault = policy_fault(text, kind, str(asked.get("bucket"))) if kind in _KINDS else document_fault(text, str(kind))
    return jsonify(None if fault is None else fault._asdict())
