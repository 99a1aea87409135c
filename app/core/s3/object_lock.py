"""Object lock: retention and legal hold, in headers and documents, and what they forbid.

- A version with an unreadable lock cannot be removed.
- Dates are rounded up to whole seconds, the unit of every response, so that no version is unlocked before its date.
- While the date is in doubt, no retention is set, and none ends.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-lock.html
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import S3Error
from app.core.model import NO_LOCK, Bucket, ObjectLock, Version, iso_time
from app.core.s3.xml import Choice, Field, Grammar, Record, Writer, XmlNode, unimplemented_element, word_leaf
from app.core.trusted_date import UNKNOWN_STAMP_MS, UNREPORTED_DELAY_MS, TrustedDate

OBJECT_LOCK_CONFIG: Final = "object-lock"
GOVERNANCE: Final = "GOVERNANCE"
COMPLIANCE: Final = "COMPLIANCE"
MODE_HEADER: Final = "x-amz-object-lock-mode"
RETAIN_UNTIL_HEADER: Final = "x-amz-object-lock-retain-until-date"
LEGAL_HOLD_HEADER: Final = "x-amz-object-lock-legal-hold"
BYPASS_HEADER: Final = "x-amz-bypass-governance-retention"

_ENABLED_HEADER: Final = "x-amz-bucket-object-lock-enabled"
_MODES: Final = (GOVERNANCE, COMPLIANCE)
_DAY_MS: Final = 86_400_000
_LAST_SECOND: Final = 253_402_300_799  # of the year 9999: a later date could not be shown
_NO_LOCK_IN_BUCKET: Final = "Bucket is missing Object Lock Configuration"


# Locks in the headers of a write.


def parse_lock_headers(headers: Mapping[str, str], now_ms: int) -> ObjectLock:
    """The lock in the headers of a write, NO_LOCK without any. Raises InvalidArgument."""
    mode, until, hold = headers.get(MODE_HEADER), headers.get(RETAIN_UNTIL_HEADER), headers.get(LEGAL_HOLD_HEADER)
    if mode is None and until is None and hold is None:
        return NO_LOCK
    if hold not in (None, "ON", "OFF"):
        raise _bad_header("Legal Hold must be either of 'ON' or 'OFF'", LEGAL_HOLD_HEADER, hold or "")
    if mode is None and until is None:
        return ObjectLock(legal_hold=hold == "ON", hold_off=hold == "OFF")
    if mode is None or until is None:
        absent = MODE_HEADER if mode is None else RETAIN_UNTIL_HEADER
        raise _bad_header(f"{RETAIN_UNTIL_HEADER} and {MODE_HEADER} must both be supplied", absent, "null")
    if mode not in _MODES:
        raise _bad_header("Unknown wormMode directive.", MODE_HEADER, mode)
    until_ms = _time_ms(until)
    if until_ms is None:
        raise _bad_header("The retain until date must be provided in ISO 8601 format", RETAIN_UNTIL_HEADER, until)
    _check_future(until_ms, now_ms, until)
    return ObjectLock(mode, until_ms, hold == "ON", hold == "OFF")


def is_bypass_requested(headers: Mapping[str, str]) -> bool:
    """Whether the request asks to bypass governance retention. The caller also needs the permission."""
    return headers.get(BYPASS_HEADER, "").lower() == "true"


def lock_of_new_version(bucket: Bucket, requested: ObjectLock, now_ms: int) -> ObjectLock:
    """The lock of a new version: the requested one, else the bucket's default retention from now on.

    Raises InvalidRequest when the bucket has no object lock, Corrupt for an unreadable default.
    """
    if not bucket.object_lock:
        if requested.mode or requested.legal_hold:
            raise S3Error("InvalidRequest", _NO_LOCK_IN_BUCKET)
        return NO_LOCK
    document = bucket.configs.get(OBJECT_LOCK_CONFIG)
    if requested.mode or document is None:
        return requested
    default = default_retention(OBJECT_LOCK_GRAMMAR.parse_stored(document))
    if default is None:
        return requested
    return requested._replace(mode=default.mode, until_ms=default.until_ms(now_ms))


def settable_lock(bucket: Bucket, requested: ObjectLock, date: TrustedDate) -> ObjectLock:
    """As `lock_of_new_version`, for a version that will be stored. Also raises ServiceUnavailable."""
    lock = lock_of_new_version(bucket, requested, date.lock_start_ms)
    check_settable(lock, date)
    return lock


def lock_at_commit(lock: ObjectLock, begun_ms: int, date: TrustedDate) -> ObjectLock:
    """The lock of a version whose upload began at `begun_ms`. Gaps before its stamp do not delay it, so its date is
    moved by those during the upload. Raises ServiceUnavailable."""
    if not lock.mode:
        return lock
    check_settable(lock, date)
    delay_ms = date.reached_since(date.now_ms) - date.reached_since(begun_ms)
    return _moved(lock, max(0, min(delay_ms, date.now_ms - begun_ms)))


def _moved(lock: ObjectLock, delay_ms: int) -> ObjectLock:
    return lock._replace(until_ms=min(lock.until_ms + -(-delay_ms // 1000) * 1000, _LAST_SECOND * 1000))


def active_lock(version: Version, date: TrustedDate) -> ObjectLock:
    """The legal hold, and the retention unless it has certainly ended."""
    lock = version.attributes.lock
    retention = lock if lock.until_ms > _reached_ms(version, date) else NO_LOCK
    return ObjectLock(retention.mode, retention.until_ms, lock.legal_hold)


def lock_of_copy(source: Version, date: TrustedDate) -> ObjectLock:
    """A lock that does not end before that of `source`, for a copy with a new stamp.

    Earlier gaps do not delay the copy's retention, so its date is moved by them. That cannot be undone, so a delay of
    more than a day raises InvalidRequest.
    """
    lock = active_lock(source, date)
    if not lock.mode or not date.is_trusted:  # `check_settable` refuses the latter
        return lock
    delay_ms = date.now_ms - _reached_ms(source, date)
    if min(delay_ms, date.delay_ms) > UNREPORTED_DELAY_MS:
        raise S3Error("InvalidRequest", f"The retention cannot be copied: {date.delay_advice}.")
    return _moved(lock, delay_ms)


def check_settable(lock: ObjectLock, date: TrustedDate) -> None:
    """Raises ServiceUnavailable for a retention while the date is in doubt. It could end at once or last for years,
    also if the client has chosen it: the signature shows that the client uses the same date."""
    if lock.mode and not date.is_trusted:
        raise S3Error("ServiceUnavailable", f"Retention cannot be set now: {date.doubt}.", reason=date.doubt)


def check_lockable(bucket: Bucket) -> None:
    """Raises InvalidRequest when the bucket has no object lock."""
    if not bucket.object_lock:
        raise S3Error("InvalidRequest", _NO_LOCK_IN_BUCKET)


# What a lock forbids.


def check_removal(version: Version, date: TrustedDate, bypass: bool) -> None:
    """Raises AccessDenied while a version is under legal hold or retention, or its lock is unreadable.

    `bypass`: governance retention does not count; the caller has the permission.
    """
    lock = version.attributes.lock
    if lock == NO_LOCK or version.delete_marker:
        return
    if not _is_known(lock) or lock.legal_hold:
        raise _protected()
    _check_shortening(version, date, bypass)


def check_retention_change(version: Version, new: ObjectLock, date: TrustedDate, bypass: bool) -> None:
    """Raises AccessDenied unless the version's retention may become `new` (mode "": none), and what `check_settable`
    raises. Legal holds are independent.

    Extending it in the same mode is always allowed. Any other change needs an expired retention, or governance mode
    and `bypass`.
    """
    old = version.attributes.lock
    if not _is_known(old):
        raise _protected()
    if new.mode != old.mode or new.until_ms < old.until_ms:
        _check_shortening(version, date, bypass)
    check_settable(new, date)


def _check_shortening(version: Version, date: TrustedDate, bypass: bool) -> None:
    lock = version.attributes.lock
    if not lock.mode or (bypass and lock.mode == GOVERNANCE):
        return
    if lock.until_ms > date.now_ms:
        raise _protected()
    if lock.until_ms > _reached_ms(version, date):
        cause = date.doubt or date.delay_advice
        raise S3Error("AccessDenied", f"{_protected().message} Its retention cannot end yet: {cause}.")


def _reached_ms(version: Version, date: TrustedDate) -> int:
    """The date by which the version's retention ends."""
    is_inherited = version.attributes.lock.until_ms <= version.modified_ms  # so the stamp says nothing about its age
    return date.reached_since(UNKNOWN_STAMP_MS if is_inherited else version.modified_ms)


def _is_known(lock: ObjectLock) -> bool:
    """Whether a stored lock has valid values."""
    if not isinstance(lock.legal_hold, bool | int) or not isinstance(lock.until_ms, int):
        return False
    return lock.mode == "" or (lock.mode in _MODES and lock.until_ms > 0)


def _protected() -> S3Error:
    return S3Error("AccessDenied", "Access Denied because object protected by object lock.")


# Retention and legal hold as documents.


def parse_lock_enabled(headers: Mapping[str, str]) -> bool:
    """Whether CreateBucket asks for object lock. Raises InvalidArgument for a value that might."""
    text = headers.get(_ENABLED_HEADER, "")
    if text.lower() not in ("true", "false", "0", ""):
        raise _bad_header(f"{_ENABLED_HEADER} must be true or false.", _ENABLED_HEADER, text)
    return text.lower() == "true"


def parse_retention(document: bytes, now_ms: int) -> ObjectLock:
    """The retention in a `<Retention>`, NO_LOCK for an empty one. Raises MalformedXML, InvalidArgument."""
    node = _RETENTION.parse(document)
    mode, until = node.get("Mode"), node.get("RetainUntilDate")
    if mode is None or until is None:
        if mode is not None or until is not None:
            raise S3Error("MalformedXML", reason="Mode or RetainUntilDate is missing")
        if "EventHold" in node:  # releasing a hold must not remove the retention
            raise unimplemented_element("EventHold")
        return NO_LOCK
    until_ms = _time_ms(until)
    if until_ms is None:
        raise S3Error("MalformedXML", reason="RetainUntilDate is not a date")
    _check_future(until_ms, now_ms, until)
    return ObjectLock(mode, until_ms)


def retention_document(lock: ObjectLock) -> bytes:
    """Serialize `<Retention>`. Raises NoSuchObjectLockConfiguration when the lock has no retention."""
    if not lock.mode:
        raise S3Error("NoSuchObjectLockConfiguration")
    writer = Writer("Retention")
    writer.text("Mode", lock.mode)
    writer.text("RetainUntilDate", iso_time(lock.until_ms))
    return writer.document()


def parse_legal_hold(document: bytes) -> bool:
    """Whether a `<LegalHold>` is ON. Raises MalformedXML."""
    return _HOLD.parse(document).text("Status") == "ON"


def legal_hold_document(lock: ObjectLock) -> bytes:
    """Serialize `<LegalHold>`. Raises NoSuchObjectLockConfiguration when none was ever set."""
    if not (lock.legal_hold or lock.hold_off):
        raise S3Error("NoSuchObjectLockConfiguration")
    writer = Writer("LegalHold")
    writer.text("Status", "ON" if lock.legal_hold else "OFF")
    return writer.document()


# The bucket's configuration.


class DefaultRetention(NamedTuple):
    """The retention of new versions without one of their own: `days` or `years`, the other is 0."""

    mode: str
    days: int
    years: int

    def until_ms(self, now_ms: int) -> int:
        """When retention ends for a version created now, rounded up to a second. Years end on the same calendar day."""
        if self.days:
            return _whole_second(now_ms + self.days * _DAY_MS)
        moment = datetime.fromtimestamp(-(-now_ms // 1000), UTC)
        leap_day = moment.month == 2 and moment.day == 29
        later = moment.replace(year=moment.year + self.years, day=28 if leap_day else moment.day)
        return int(later.timestamp()) * 1000 + (_DAY_MS if leap_day else 0)


def default_retention(node: XmlNode) -> DefaultRetention | None:
    """The default retention of a configuration, None without one."""
    rule = node.node("Rule")
    found = None if rule is None else rule.node("DefaultRetention")
    if found is None:
        return None
    return DefaultRetention(found.text("Mode"), found.number("Days") or 0, found.number("Years") or 0)


def _duration(name: str, most: int) -> Field:
    def leaf(found: str) -> str:
        found = found.strip()
        digits = found.removeprefix("-")
        if not (digits.isascii() and digits.isdigit()):
            raise ValueError("not a number")
        if len(digits) > 9 or int(found) > most:
            text = f"Default retention period is too large: at most {most} {name.lower()}."
            raise S3Error("InvalidRetentionPeriod", text)
        if int(found) <= 0:
            raise S3Error("InvalidRetentionPeriod")
        return str(int(found))

    return Field(name, leaf)


def _until(found: str) -> str:
    if _time_ms(found.strip()) is None:
        raise ValueError("not a time")
    return found.strip()


def _no_event_hold(found: str) -> str:
    if found.strip() != "OFF":
        raise unimplemented_element("EventHold")
    return "OFF"


def _check_future(until_ms: int, now_ms: int, text: str) -> None:
    if until_ms <= now_ms:
        raise _bad_header("The retain until date must be in the future!", RETAIN_UNTIL_HEADER, text)


def _bad_header(message: str, name: str, value: str) -> S3Error:
    return S3Error("InvalidArgument", message, fields={"ArgumentName": name, "ArgumentValue": value})


def _time_ms(text: str) -> int | None:
    """The time in ms, rounded up to a second; None unless the text is a date with a time of day."""
    if "T" not in text:
        return None
    try:
        moment = datetime.fromisoformat(text)
        aware = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
        # Computed in integers: a float of milliseconds can lose the last microsecond.
        at_utc = aware.astimezone(UTC)
        return min(int(at_utc.replace(microsecond=0).timestamp()) + (at_utc.microsecond > 0), _LAST_SECOND) * 1000
    except (ValueError, OverflowError):
        return None


def _whole_second(time_ms: int) -> int:
    return -(-time_ms // 1000) * 1000


_DEFAULT: Final = Record(
    Field("Mode", word_leaf(*_MODES), least=1),
    _duration("Days", limits.RETENTION_DAYS_MAX),
    _duration("Years", limits.RETENTION_YEARS_MAX),
    choices=(Choice(("Days", "Years")),),
    unimplemented=("DefaultEventHold",),
)
OBJECT_LOCK_GRAMMAR: Final = Grammar(
    "ObjectLockConfiguration",
    Record(
        Field("ObjectLockEnabled", word_leaf("Enabled"), least=1),
        Field("Rule", Record(Field("DefaultRetention", _DEFAULT, least=1))),
    ),
)
_RETENTION: Final = Grammar(
    "Retention",
    Record(
        Field("Mode", word_leaf(*_MODES)),
        Field("RetainUntilDate", _until),
        Field("EventHold", _no_event_hold),
        unimplemented=("EventHoldDuration",),
    ),
)
_HOLD: Final = Grammar("LegalHold", Record(Field("Status", word_leaf("ON", "OFF"), least=1)))
