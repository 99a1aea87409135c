"""Lifecycle rules: which actions are due for a version or an upload, and the configuration with S3's own errors.

Everything here is a pure decision; services/background/lifecycle.py carries it out. An unreadable configuration
deletes and moves nothing.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/intro-lifecycle-rules.html and
https://docs.aws.amazon.com/AmazonS3/latest/userguide/lifecycle-configuration-examples.html
"""

from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import quote

from app.core import limits
from app.core.errors import Corrupt, S3Error
from app.core.model import http_date, iso_time, parse_iso_time
from app.core.s3.compatibility import Extensions
from app.core.s3.xml import (
    Choice,
    ElementShape,
    Field,
    Grammar,
    Leaf,
    Record,
    XmlNode,
    escape,
    flag_leaf,
    malformed_xml,
    number_leaf,
    text_leaf,
    word_leaf,
)

DAY_MS: Final = 86_400_000
CLASSES_BY_COLDNESS: Final = (
    "STANDARD",
    "STANDARD_IA",
    "INTELLIGENT_TIERING",
    "ONEZONE_IA",
    "GLACIER_IR",
    "GLACIER",
    "DEEP_ARCHIVE",
)
"""S3's storage classes. A transition only goes down this list. Classes that the operator defined are not in it."""

_ALL_VERSIONS: Final = "ExpiredObjectAllVersions"
_TAKE_SMALL: Final = ("GLACIER", "DEEP_ARCHIVE")
EXPIRE: Final = "expire"
EXPIRE_ALL: Final = "expire-all-versions"
"""MinIO's extension: the current version and all older ones are deleted permanently."""
EXPIRE_NONCURRENT: Final = "expire-noncurrent"
REMOVE_MARKER: Final = "remove-marker"
TRANSITION: Final = "transition"
ABORT: Final = "abort-upload"


class LifecycleClock(NamedTuple):
    """The length of a day. `day_ms` 0: calendar days, and actions are due at the next midnight UTC."""

    day_ms: int = 0

    def due_ms(self, since_ms: int, days: int) -> int:
        """When something is `days` old, rounded up to the next midnight as on S3."""
        if self.day_ms:
            return since_ms + days * self.day_ms
        return ((since_ms + days * DAY_MS) // DAY_MS + 1) * DAY_MS


class ActionTime(NamedTuple):
    """Either `days` after an event, or from the midnight `date_ms` on."""

    days: int | None
    date_ms: int = 0

    def due_ms(self, clock: LifecycleClock, since_ms: int) -> int:
        return self.date_ms if self.days is None else clock.due_ms(since_ms, self.days)


class Transition(NamedTuple):
    """A move to `storage_class`. `newer`: only for versions with at least this many newer noncurrent ones."""

    when: ActionTime
    storage_class: str
    newer: int = 0


class LifecycleRule(NamedTuple):
    """An enabled rule. `above`, `below`: object size in bytes, exclusive. None: the rule has no such element.
    `all_versions`: the expiration deletes every version of the key."""

    rule_id: str
    prefix: bytes
    tags: Mapping[str, str]
    above: int | None
    below: int | None
    expiration: ActionTime | None
    orphaned_markers: bool
    transitions: tuple[Transition, ...]
    noncurrent_days: int | None
    noncurrent_newer: int
    noncurrent_transitions: tuple[Transition, ...]
    abort_days: int | None
    all_versions: bool = False

    @property
    def acts_on_versions(self) -> bool:
        """False if its only action is to abort uploads."""
        expires = self.expiration is not None or self.orphaned_markers or self.noncurrent_days is not None
        return expires or bool(self.transitions or self.noncurrent_transitions)

    def covers(self, key: bytes, size: int, tags: Mapping[str, str]) -> bool:
        """Whether the filter selects an object with this key, size and tags."""
        if not key.startswith(self.prefix):
            return False
        if (self.above is not None and size <= self.above) or (self.below is not None and size >= self.below):
            return False
        return all(tags.get(name) == value for name, value in self.tags.items())


class VersionFacts(NamedTuple):
    """What the rules need to know about a version or delete marker.

    `since_ms`: when it was created. `noncurrent_since_ms`: when its successor was created, None while it is current.
    `newer_noncurrent`: newer noncurrent versions of the key. `alone`: the key has no other version. `keeps_versions`:
    the bucket has, or had, versioning, so that expiration of the current version only adds a delete marker.
    """

    key: bytes
    size: int
    tags: Mapping[str, str]
    storage_class: str
    since_ms: int
    marker: bool = False
    noncurrent_since_ms: int | None = None
    newer_noncurrent: int = 0
    alone: bool = False
    keeps_versions: bool = False


class DueAction(NamedTuple):
    """An action of the rule `rule_id`, due since `due_ms`. `storage_class`: the target of a TRANSITION."""

    kind: str
    rule_id: str
    due_ms: int
    storage_class: str = ""


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def enabled_rules(document: bytes) -> tuple[LifecycleRule, ...]:
    """The enabled rules in a stored configuration. Raises Corrupt, also when only one rule is unreadable."""
    return tuple(
        _rule(node)
        for node in LIFECYCLE_GRAMMAR.parse_stored(document).nodes("Rule")
        if node.text("Status") == "Enabled"
    )


def _rule(node: XmlNode) -> LifecycleRule:
    filter_node = node.node("Filter")
    conditions = node if filter_node is None else filter_node.node("And") or filter_node
    expiration, noncurrent = node.node("Expiration"), node.node("NoncurrentVersionExpiration")
    abort = node.node("AbortIncompleteMultipartUpload")
    timed = expiration is not None and "ExpiredObjectDeleteMarker" not in expiration
    return LifecycleRule(
        node.text("ID"),
        conditions.text("Prefix").encode(),
        {tag.text("Key"): tag.text("Value") for tag in conditions.nodes("Tag")},
        conditions.number("ObjectSizeGreaterThan"),
        conditions.number("ObjectSizeLessThan"),
        _when(expiration) if expiration is not None and timed else None,
        expiration is not None and expiration.flag("ExpiredObjectDeleteMarker"),
        tuple(Transition(_when(move), move.text("StorageClass")) for move in node.nodes("Transition")),
        None if noncurrent is None else noncurrent.number("NoncurrentDays") or 0,
        0 if noncurrent is None else noncurrent.number("NewerNoncurrentVersions") or 0,
        tuple(
            Transition(
                ActionTime(move.number("NoncurrentDays")),
                move.text("StorageClass"),
                move.number("NewerNoncurrentVersions") or 0,
            )
            for move in node.nodes("NoncurrentVersionTransition")
        ),
        None if abort is None else abort.number("DaysAfterInitiation"),
        expiration is not None and expiration.flag(_ALL_VERSIONS),
    )


def _when(node: XmlNode) -> ActionTime:
    seconds = parse_iso_time(node.text("Date")) if "Date" in node else None
    return ActionTime(node.number("Days"), 0 if seconds is None else seconds * 1000)


class LifecycleEvaluator(NamedTuple):
    """Evaluates rules. `move_bytes_min`: smaller objects change their class only by a rule with a size condition.
    `varies`: they may also go to the two coldest classes (S3's transition default varies_by_storage_class)."""

    rules: Sequence[LifecycleRule]
    clock: LifecycleClock = LifecycleClock()
    move_bytes_min: int = limits.TRANSITION_BYTES_MIN
    varies: bool = False

    def version_prefixes(self) -> list[bytes]:
        """The prefixes of all keys on whose versions a rule can act, sorted and disjoint."""
        return _outermost(rule.prefix for rule in self.rules if rule.acts_on_versions)

    def upload_prefixes(self) -> list[bytes]:
        """As `version_prefixes`, for uploads in progress."""
        return _outermost(rule.prefix for rule in self.rules if rule.abort_days is not None)

    def due_actions(self, facts: VersionFacts, now_ms: int) -> tuple[DueAction, ...]:
        """The actions due now, in order. A permanent removal makes a transition unnecessary; expiration by a delete
        marker comes after one."""
        due = [action for action in self._removals(facts) if action.due_ms <= now_ms]
        removal = _first(action for action in due if action.kind == EXPIRE_ALL) or _first(iter(due))
        if removal is not None and (removal.kind != EXPIRE or not facts.keeps_versions):
            return (removal,)
        move = self._due_transition(facts, now_ms)
        return tuple(action for action in (move, removal) if action is not None)

    def counted_from_ms(self, facts: VersionFacts, now_ms: int) -> int:
        """The stamp from which the rules count the version's age; 0 if the fixed date of one has come."""
        if facts.noncurrent_since_ms is not None:
            return facts.noncurrent_since_ms
        dated = (
            rule
            for rule in self.rules
            if rule.expiration and rule.expiration.days is None and rule.expiration.date_ms <= now_ms
        )
        return 0 if any(rule.covers(facts.key, facts.size, facts.tags) for rule in dated) else facts.since_ms

    def due_times(self, facts: VersionFacts) -> Iterator[int]:
        """When each action on the version is, was or will be due."""
        yield from (action.due_ms for action in self._removals(facts))
        yield from (action.due_ms for action in self._transitions(facts))

    def next_expiration(self, facts: VersionFacts) -> DueAction | None:
        """The expiration of the current version, None when there is none. For `x-amz-expiration`."""
        return _first(action for action in self._removals(facts) if action.kind in (EXPIRE, EXPIRE_ALL))

    def next_abort(self, key: bytes, initiated_ms: int) -> DueAction | None:
        """The abort of an upload in progress, None when no rule aborts it."""
        return _first(
            DueAction(ABORT, rule.rule_id, self.clock.due_ms(initiated_ms, rule.abort_days))
            for rule in self.rules
            if rule.abort_days is not None and key.startswith(rule.prefix)
        )

    def _removals(self, facts: VersionFacts) -> Iterator[DueAction]:
        for rule in self.rules:
            if not rule.covers(facts.key, facts.size, facts.tags):
                continue
            if facts.noncurrent_since_ms is not None:
                if rule.noncurrent_days is not None and facts.newer_noncurrent >= rule.noncurrent_newer:
                    due_ms = self.clock.due_ms(facts.noncurrent_since_ms, rule.noncurrent_days)
                    yield DueAction(EXPIRE_NONCURRENT, rule.rule_id, due_ms)
            elif facts.marker:
                if facts.alone and (rule.orphaned_markers or rule.expiration is not None):
                    due_ms = facts.since_ms
                    if rule.expiration is not None:
                        due_ms = rule.expiration.due_ms(self.clock, facts.since_ms)
                    yield DueAction(REMOVE_MARKER, rule.rule_id, due_ms)
            elif rule.expiration is not None:
                kind = EXPIRE_ALL if rule.all_versions and facts.keeps_versions else EXPIRE
                yield DueAction(kind, rule.rule_id, rule.expiration.due_ms(self.clock, facts.since_ms))

    def _due_transition(self, facts: VersionFacts, now_ms: int) -> DueAction | None:
        """The latest of the due transitions, the coldest of several at once. None when the version has that class or
        a colder one."""
        if facts.marker:
            return None
        due = [move for move in self._transitions(facts) if move.due_ms <= now_ms]
        if not due:
            return None
        last = max(due, key=lambda move: (move.due_ms, _coldness(move.storage_class)))
        here, there = _coldness(facts.storage_class), _coldness(last.storage_class)
        if last.storage_class == facts.storage_class or (here >= 0 and 0 <= there <= here):
            return None
        return last

    def _transitions(self, facts: VersionFacts) -> Iterator[DueAction]:
        since_ms = facts.since_ms if facts.noncurrent_since_ms is None else facts.noncurrent_since_ms
        for rule in self.rules:
            moves = rule.transitions if facts.noncurrent_since_ms is None else rule.noncurrent_transitions
            if not moves or not rule.covers(facts.key, facts.size, facts.tags):
                continue
            small = rule.above is None and rule.below is None and facts.size < self.move_bytes_min
            for move in moves:
                if small and not (self.varies and move.storage_class in _TAKE_SMALL):
                    continue
                if facts.newer_noncurrent >= move.newer:
                    due_ms = move.when.due_ms(self.clock, since_ms)
                    yield DueAction(TRANSITION, rule.rule_id, due_ms, move.storage_class)


def _outermost(prefixes: Iterable[bytes]) -> list[bytes]:
    found: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (found and prefix.startswith(found[-1])):
            found.append(prefix)
    return found


def _first(actions: Iterator[DueAction]) -> DueAction | None:
    return min(actions, key=lambda action: action.due_ms, default=None)


def _coldness(storage_class: str) -> int:
    return CLASSES_BY_COLDNESS.index(storage_class) if storage_class in CLASSES_BY_COLDNESS else -1


def expiration_headers(
    document: bytes | None, key: bytes, size: int, since_ms: int, tags: Mapping[str, str]
) -> list[tuple[str, str]]:
    """Return `x-amz-expiration` of a current version, [] when no rule expires it.

    The date is by calendar days, also when a debug clock is set. An unreadable configuration expires nothing.
    """
    if document is None:
        return []
    action = _calendar_evaluator(document).next_expiration(VersionFacts(key, size, tags, "", since_ms))
    if action is None:
        return []
    return [("x-amz-expiration", f'expiry-date="{http_date(action.due_ms)}", rule-id="{_header_text(action.rule_id)}"')]


def abort_headers(document: bytes | None, key: bytes, initiated_ms: int) -> list[tuple[str, str]]:
    """Return `x-amz-abort-date` and `x-amz-abort-rule-id` of an upload in progress, [] when no rule aborts it."""
    action = None if document is None else _calendar_evaluator(document).next_abort(key, initiated_ms)
    if action is None:
        return []
    rule_id = _header_text(action.rule_id)
    return [("x-amz-abort-date", http_date(action.due_ms)), ("x-amz-abort-rule-id", rule_id)]


def _calendar_evaluator(document: bytes) -> LifecycleEvaluator:
    try:
        return LifecycleEvaluator(enabled_rules(document))
    except Corrupt:
        return LifecycleEvaluator(())


def _header_text(rule_id: str) -> str:
    """A rule's id for a header: percent-encoded unless it is printable ASCII without quotes."""
    return rule_id if rule_id.isascii() and rule_id.isprintable() and '"' not in rule_id else quote(rule_id, safe="")


# The lifecycle configuration. Each mistake has the error that S3 returns for it.

DAY_S: Final = 86_400
_AGED_CLASSES: Final = ("STANDARD_IA", "ONEZONE_IA")  # S3 requires an age of thirty days for these
_AGED_DAYS_MIN: Final = 30
_DAYS_TEXT_MAX: Final = 12


def _invalid(message: str) -> S3Error:
    return S3Error("InvalidArgument", message)


def _refused(message: str) -> S3Error:
    return S3Error("InvalidRequest", message)


def _days(least: int, message: str) -> Leaf:
    """A number of days. One out of range is an InvalidArgument with this message."""
    read = number_leaf(-(10**_DAYS_TEXT_MAX), 10**_DAYS_TEXT_MAX)

    def leaf(found: str) -> str:
        days = int(read(found))
        if not least <= days <= limits.LIFECYCLE_DAYS_MAX:
            raise _invalid(message)
        return str(days)

    return leaf


def _midnight(found: str) -> str:
    """A date, which must be a midnight UTC."""
    seconds = parse_iso_time(found.strip())
    if seconds is None:
        raise ValueError("not a date")
    if seconds % DAY_S:
        raise _invalid("'Date' must be at midnight GMT")
    return iso_time(seconds * 1000)


def _id(found: str) -> str:
    if len(found) > limits.LIFECYCLE_ID_CHARS_MAX:
        raise _invalid("ID length should not exceed allowed limit of 255")
    return found


def _prefix(found: str) -> str:
    if len(found) > limits.LIFECYCLE_PREFIX_CHARS_MAX:
        raise _refused("The maximum size of a prefix is 1024.")
    return found


def _newer(found: str) -> str:
    count = int(number_leaf(-(10**9), 10**9)(found))
    if not 1 <= count <= limits.NEWER_NONCURRENT_MAX:
        raise _invalid("'NewerNoncurrentVersions' must be a positive integer of at most 100")
    return str(count)


def _class_name(found: str) -> str:
    """A well-formed storage class. `normalize_lifecycle` checks that it exists."""
    found = found.strip()
    if not (1 <= len(found) <= 64 and found.isascii() and found.replace("_", "").isalnum()) or found == "STANDARD":
        raise ValueError("not a storage class for a transition")
    return found


_TAG: Final = Record(Field("Key", text_leaf(1, 128), least=1), Field("Value", text_leaf(0, 256), least=1))
_SIZE: Final = number_leaf(0, limits.OBJECT_BYTES_MAX * 10)


def _check_and(node: XmlNode) -> None:
    if len(node.items) < 2:
        raise malformed_xml("And needs two or more conditions")
    keys = [tag.text("Key") for tag in node.nodes("Tag")]
    if len(set(keys)) != len(keys):
        raise _refused("Duplicate Tag Keys are not allowed.")
    above, below = node.number("ObjectSizeGreaterThan"), node.number("ObjectSizeLessThan")
    if above is not None and below is not None and below <= above + 1:
        raise _refused("'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'.")


_CONDITIONS: Final = ("Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan")


def _conditions(tags_max: int) -> list[Field]:
    shapes: tuple[ElementShape, ...] = (_prefix, _TAG, _SIZE, _SIZE)
    return [
        Field(name, shape, most=tags_max if name == "Tag" else 1)
        for name, shape in zip(_CONDITIONS, shapes, strict=True)
    ]


_FILTER: Final = Record(
    *_conditions(1),
    Field("And", Record(*_conditions(50), rule=_check_and)),
    choices=(Choice((*_CONDITIONS, "And"), least=0),),
)


def _check_all_versions(expiration: XmlNode) -> None:
    if expiration.flag(_ALL_VERSIONS) and "Days" not in expiration:
        raise _invalid(f"'{_ALL_VERSIONS}' requires 'Days'")


def _check_noncurrent_expiration(expiration: XmlNode) -> None:
    if not expiration.items:
        raise malformed_xml("NoncurrentDays is missing")


_EXPIRATION: Final = Record(
    Field("Days", _days(1, "'Days' for Expiration action must be a positive integer")),
    Field("Date", _midnight),
    Field("ExpiredObjectDeleteMarker", flag_leaf()),
    Field(_ALL_VERSIONS, flag_leaf()),
    choices=(Choice(("Days", "Date", "ExpiredObjectDeleteMarker")),),
    rule=_check_all_versions,
)
_TRANSITION: Final = Record(
    Field("Days", _days(0, "'Days' in Transition action must be nonnegative")),
    Field("Date", _midnight),
    Field("StorageClass", _class_name, least=1),
    choices=(Choice(("Days", "Date")),),
)
_NONCURRENT_EXPIRATION: Final = Record(
    Field("NoncurrentDays", _days(1, "'NoncurrentDays' for NoncurrentVersionExpiration action must be positive")),
    Field("NewerNoncurrentVersions", _newer),
    rule=_check_noncurrent_expiration,
)
_NONCURRENT_TRANSITION: Final = Record(
    Field("NoncurrentDays", _days(0, "'NoncurrentDays' for NoncurrentVersionTransition action must be nonnegative"), 1),
    Field("NewerNoncurrentVersions", _newer),
    Field("StorageClass", _class_name, least=1),
)
_ABORT: Final = Record(
    Field("DaysAfterInitiation", _days(1, "'DaysAfterInitiation' must be a positive integer"), least=1)
)
_ACTIONS: Final = frozenset(
    {
        "Expiration",
        "Transition",
        "NoncurrentVersionExpiration",
        "NoncurrentVersionTransition",
        "AbortIncompleteMultipartUpload",
    }
)


def _check_rule(rule: XmlNode) -> None:
    if not any(name in _ACTIONS for name, _ in rule.items):
        raise _refused("At least one action needs to be specified in a rule")
    for check in (_check_filter_fits, _check_transitions, _check_noncurrent):
        check(rule)


def _check_filter_fits(rule: XmlNode) -> None:
    """Uploads in progress and delete markers have no tags and no size, so their actions cannot depend on these."""
    filter_node = rule.node("Filter")
    conditions = (filter_node.node("And") or filter_node) if filter_node is not None else None
    if conditions is None:
        return
    tags, sizes = "Tag" in conditions, "ObjectSizeGreaterThan" in conditions or "ObjectSizeLessThan" in conditions
    if "AbortIncompleteMultipartUpload" in rule and (tags or sizes):
        kind = "Tags" if tags else "Object Size"
        raise _refused(f"AbortIncompleteMultipartUpload cannot be specified with {kind}.")
    expiration = rule.node("Expiration")
    if expiration is not None and "ExpiredObjectDeleteMarker" in expiration and (tags or sizes):
        kind = "Tags" if tags else "Object Size"
        raise _refused(f"ExpiredObjectDeleteMarker cannot be specified with {kind}.")


def _check_transitions(rule: XmlNode) -> None:
    transitions, expiration = rule.nodes("Transition"), rule.node("Expiration")
    _check_distinct(transitions, "Transition")
    dated = [part for part in (*transitions, *([expiration] if expiration else [])) if _timed(part)]
    if len({"Date" in part for part in dated}) > 1:
        raise _refused("Found mixed 'Date' and 'Days' based Expiration and Transition actions in lifecycle rule")
    _check_aged(transitions, "Days")
    days = [transition.number("Days") or 0 for transition in transitions if "Days" in transition]
    expiration_days = expiration.number("Days") if expiration else None
    if expiration_days is not None and days and expiration_days <= max(days):
        raise _invalid("'Days' in the Expiration action must be greater than 'Days' in the Transition action")
    dates = [transition.text("Date") for transition in transitions if "Date" in transition]
    expiration_date = expiration.get("Date") if expiration else None
    if expiration_date is not None and dates and expiration_date <= max(dates):
        raise _invalid("'Date' in the Expiration action must be later than 'Date' in the Transition action")


def _timed(part: XmlNode) -> bool:
    return "Date" in part or "Days" in part


def _check_noncurrent(rule: XmlNode) -> None:
    transitions, expiration = rule.nodes("NoncurrentVersionTransition"), rule.node("NoncurrentVersionExpiration")
    _check_distinct(transitions, "NoncurrentVersionTransition")
    _check_aged(transitions, "NoncurrentDays")
    last = expiration.number("NoncurrentDays") if expiration else None
    if last is not None and transitions and last <= max(t.number("NoncurrentDays") or 0 for t in transitions):
        raise _invalid(
            "'NoncurrentDays' in the NoncurrentVersionExpiration action must be greater than 'NoncurrentDays' in the "
            "NoncurrentVersionTransition action"
        )


def _check_distinct(transitions: list[XmlNode], action: str) -> None:
    classes = [transition.text("StorageClass") for transition in transitions]
    if len(set(classes)) != len(classes):
        raise _refused(f"'StorageClass' must be different for '{action}' actions in same 'Rule'")


def _check_aged(transitions: list[XmlNode], element: str) -> None:
    for transition in transitions:
        name, days = transition.text("StorageClass"), transition.number(element)
        if name in _AGED_CLASSES and days is not None and days < _AGED_DAYS_MIN:
            raise _invalid(
                f"'{element}' in the Transition action must be greater than or equal to 30 for storageClass '{name}'"
            )


RULE: Final = Record(
    Field("ID", _id),
    Field("Filter", _FILTER),
    Field("Prefix", _prefix),
    Field("Status", word_leaf("Enabled", "Disabled"), least=1),
    Field("Expiration", _EXPIRATION),
    Field("Transition", _TRANSITION, most=20),
    Field("NoncurrentVersionExpiration", _NONCURRENT_EXPIRATION),
    Field("NoncurrentVersionTransition", _NONCURRENT_TRANSITION, most=20),
    Field("AbortIncompleteMultipartUpload", _ABORT),
    choices=(Choice(("Filter", "Prefix")),),
    rule=_check_rule,
    unimplemented=("DelMarkerExpiration",),
)


def _check_ids(configuration: XmlNode) -> None:
    ids = [rule.text("ID") for rule in configuration.nodes("Rule") if rule.get("ID")]
    if len(set(ids)) != len(ids):
        raise _invalid("Rule ID must be unique. Found same ID for more than one rule")


LIFECYCLE_GRAMMAR: Final = Grammar(
    "LifecycleConfiguration",
    Record(Field("Rule", RULE, least=1, most=limits.LIFECYCLE_RULES_MAX), rule=_check_ids),
    elements_max=limits.LIFECYCLE_ELEMENTS_MAX,
)


def normalize_lifecycle(
    document: bytes, is_class: Callable[[str], bool], extensions: Extensions = Extensions.OFF
) -> bytes:
    """The document to store for one from a client: checked, every rule with an ID. Raises S3Error.

    `is_class`: whether this server has a storage class. A rule with another one is MalformedXML, as on S3.
    """
    configuration = LIFECYCLE_GRAMMAR.parse(document)
    for name in _extensions(configuration):
        extensions.require(name, "MalformedXML")
    for name in _classes(configuration):
        if not is_class(name):
            raise S3Error("MalformedXML", f"This server has no storage class {name}")
    rules = [_with_id(rule, index) for index, rule in enumerate(configuration.nodes("Rule"))]
    return LIFECYCLE_GRAMMAR.write(XmlNode([("Rule", rule) for rule in rules]))


_SINGULARS: Final = {
    "Rules": "Rule",
    "Tags": "Tag",
    "Transitions": "Transition",
    "NoncurrentVersionTransitions": "NoncurrentVersionTransition",
}


def document_of_json(configuration: Mapping[str, object]) -> bytes:
    """The XML document of a configuration as aws-cli and the SDKs write it, {"Rules": [...]}; not checked yet. Raises
    MalformedXML for names that cannot be elements."""
    rules = {name: value for name, value in configuration.items() if name == "Rules"}
    return f"<LifecycleConfiguration>{_markup(rules)}</LifecycleConfiguration>".encode("utf-8", "replace")


def _markup(value: object) -> str:
    if isinstance(value, Mapping):
        return "".join(_element(str(name), item) for name, item in value.items())
    return escape(str(value).lower() if isinstance(value, bool) else str(value))


def _element(name: str, value: object) -> str:
    if not (name.isascii() and name.isalpha()):
        raise malformed_xml(f"unexpected element {name[:64]}")
    tag = _SINGULARS.get(name, name)
    each = value if isinstance(value, list) else [value]
    return "".join(f"<{tag}>{_markup(item)}</{tag}>" for item in each)


def _extensions(configuration: XmlNode) -> Iterator[str]:
    for rule in configuration.nodes("Rule"):
        if any(_ALL_VERSIONS in expiration for expiration in rule.nodes("Expiration")):
            yield _ALL_VERSIONS
        if any("NoncurrentDays" not in expiration for expiration in rule.nodes("NoncurrentVersionExpiration")):
            yield "NewerNoncurrentVersions without NoncurrentDays"


def check_fits_object_lock(document: bytes) -> None:
    """Raises InvalidRequest for a checked configuration that a bucket with object lock cannot have."""
    if any(rule.all_versions for rule in enabled_rules(document)):
        raise _refused(f"{_ALL_VERSIONS} cannot be used on a bucket with object lock.")


def _classes(configuration: XmlNode) -> Iterator[str]:
    for rule in configuration.nodes("Rule"):
        for action in (*rule.nodes("Transition"), *rule.nodes("NoncurrentVersionTransition")):
            yield action.text("StorageClass")


def _with_id(rule: XmlNode, index: int) -> XmlNode:
    """The rule with an ID. A missing one is derived from the rule and its position, as the core draws no random
    numbers."""
    if rule.get("ID"):
        return rule
    digest = sha256(f"{index} {rule!r}".encode()).digest()
    others = [item for item in rule.items if item[0] != "ID"]
    return XmlNode([("ID", b64encode(digest[:30]).decode()), *others])
