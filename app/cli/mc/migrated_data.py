"""Keeps an init job from granting or deleting, after a change of image, what it did not with MinIO's current client.

This `mc` accepts forms that MinIO's ignores or rejects; `Call.legacy_forms` lists those of an invocation. With any of
them, a command must not widen the access to a bucket that came from another store, or destroy its data.

Manual: docs/reference/minio.md.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

from app.cli.mc.call import AliasPath, Call, Failed, Server
from app.core.policy.anonymous_access import Statement
from app.core.policy.minio_syntax import doubtful_parts
from app.core.policy.widening import ANY_BUCKET, statements_of, widened_buckets
from app.core.s3.versions import MIGRATED_HEADER
from app.core.typed_text import decode_text, parse_json
from app.runtime.presence import exists

Change = tuple[Iterable[Statement], Iterable[Statement]]
"""The statements that apply before and after a command."""


class Withheld(Failed):
    """The command would widen the access to migrated data or destroy it, and has changed nothing."""


def read_policy(call: Call, path: str, *, of_bucket: bool) -> str:
    """The text of a policy file. What MinIO may reject in it becomes a legacy form. Raises OSError, Failed."""
    content = Path(path).read_bytes()
    try:
        text = decode_text(content)
        document = parse_json(text)
        statements_of(document)
    except ValueError as error:
        raise Failed(f"{path} {error}") from None
    if text.encode() != content:
        call.legacy_forms.append(f"save {path} as UTF-8 without a byte order mark")
    if parts := ", ".join(dict.fromkeys(doubtful_parts(document, of_bucket=of_bucket))):
        call.legacy_forms.append(f"correct what MinIO may reject in {path} ({parts})")
    return text


def check_change(call: Call, server: Server, change: Callable[[], Change]) -> None:
    """Raises Withheld if a legacy form would widen the access to a migrated bucket. `change` is called only if the
    server may have one."""
    if not call.legacy_forms or not _why_protected(server, ANY_BUCKET):
        return
    for bucket in sorted(widened_buckets(*change())):
        check_bucket(call, server, bucket)


def check_bucket(call: Call, server: Server, bucket: str) -> None:
    """For a command that widens the access to a bucket, or to ANY_BUCKET. Raises Withheld."""
    if call.legacy_forms and (reason := _why_protected(server, bucket)):
        raise Withheld(
            f"access was not changed: {reason}, and this command may have had no effect with MinIO. "
            f"To grant the access, {', and '.join(dict.fromkeys(call.legacy_forms))}."
        )


def check_removal(call: Call, at: AliasPath) -> None:
    """For a command that deletes or replaces objects, now or later. Raises Withheld if it has a legacy form and the
    server reports the bucket as migrated; other servers than ZapFS do not."""
    if call.legacy_forms and is_migrated(at):
        raise Withheld(
            f"`{at}` was not changed: the bucket {at.bucket} was taken over or migrated, and this command may have had "
            f"no effect with MinIO. To run it, {', and '.join(dict.fromkeys(call.legacy_forms))}."
        )


def is_migrated(at: AliasPath) -> bool:
    """Whether the server reports the bucket as taken over or migrated. Raises Failed."""
    if not at.bucket:
        return False
    status, migrated = at.server.report("HEAD", f"/{at.bucket}", MIGRATED_HEADER)
    if status not in (200, 403, 404):
        raise Failed(f"`{at}` was not changed: {at.server.url} returned HTTP {status} for its bucket; try again")
    return migrated == "true"


def mark_script(call: Call) -> None:
    """After a command that succeeded. If MinIO's client fails it, a script may have stopped here, and its next lines
    may never have run. They count as legacy forms until the mark is deleted. Raises OSError, Unavailable."""
    if not call.legacy_forms or call.name.startswith(("policy", "alias", "config")) or exists(call.legacy_mark):
        return  # MinIO's `mc policy` exits with 0, and the definition of an alias sets the mark itself
    if any(server.report("GET", "/?max-buckets=1", MIGRATED_HEADER)[1] == "true" for server in call.servers()):
        call.legacy_mark.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        call.legacy_mark.touch()


def _why_protected(server: Server, bucket: str) -> str:
    """Empty only if the server confirms that the bucket is its own, or does not exist."""
    is_any = bucket == ANY_BUCKET
    method, target = ("GET", "/?max-buckets=1") if is_any else ("HEAD", f"/{bucket}")
    status, migrated = server.report(method, target, MIGRATED_HEADER)
    subject = "a bucket of this account" if is_any else f"the bucket {bucket}"
    if migrated == "false" or (status == 404 and not is_any):
        return ""
    if migrated == "true":
        return f"{subject} was taken over or migrated"
    if status in (200, 403):
        return f"{server.url} does not report whether {subject} was taken over or migrated (HTTP {status})"
    raise Failed(f"access was not changed: {server.url} returned HTTP {status} for {subject}; try again")
