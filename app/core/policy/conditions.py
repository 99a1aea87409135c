"""Conditions of policies: operators, condition keys, policy variables and wildcards.

A condition is compiled once and evaluated against the context of a request. For a key without a value, negated
operators, ForAllValues and IfExists are true, all others false.

https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_elements_condition_operators.html and
https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_condition-single-vs-multi-valued-context-keys.html
"""

import operator
import re
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from enum import Enum
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final, NamedTuple, Protocol

from app.core import limits
from app.core.policy.claims import DN_KEYS, LDAP_KEYS, UnknownClaim, is_claim_key, normal_ldap_value

# Comparisons. Each function takes the text in the policy and returns a test for values of a request.

Test = Callable[[str], bool]
Compare = Callable[[float, float], bool]

_NUMBER: Final = re.compile(r"[+-]?[0-9]{1,18}(\.[0-9]{1,18})?", re.ASCII)
_EPOCH: Final = re.compile(r"-?[0-9]{1,13}(\.[0-9]{1,9})?", re.ASCII)


def parse_number(text: str) -> float:
    """A decimal number. Raises ValueError."""
    if not _NUMBER.fullmatch(text):
        raise ValueError("not a number")
    return float(text) if "." in text else int(text)


@lru_cache(limits.TIMESTAMPS_KEPT_MAX)
def parse_date(text: str) -> float:
    """Seconds since the epoch from an ISO 8601 date (without an offset: UTC) or a number of seconds. Raises
    ValueError."""
    if _EPOCH.fullmatch(text) and len(text) != len("2026"):
        return float(text)
    try:
        moment = datetime.fromisoformat(f"{text}-01-01" if len(text) == len("2026") else text)
        return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except OverflowError:
        raise ValueError("the date is out of range") from None


def _comparing(read: Callable[[str], float], compare: Compare) -> Callable[[str], Test]:
    def make(wanted_text: str) -> Test:
        wanted = read(wanted_text)

        def test(value: str) -> bool:
            try:
                return compare(read(value), wanted)
            except ValueError:
                return False

        return test

    return make


numeric_equals: Final = _comparing(parse_number, operator.eq)
numeric_less: Final = _comparing(parse_number, operator.lt)
numeric_at_most: Final = _comparing(parse_number, operator.le)
numeric_greater: Final = _comparing(parse_number, operator.gt)
numeric_at_least: Final = _comparing(parse_number, operator.ge)
date_equals: Final = _comparing(parse_date, operator.eq)
date_less: Final = _comparing(parse_date, operator.lt)
date_at_most: Final = _comparing(parse_date, operator.le)
date_greater: Final = _comparing(parse_date, operator.gt)
date_at_least: Final = _comparing(parse_date, operator.ge)


def boolean_test(text: str) -> Test:
    """A test for true or false, in any case."""
    expected = text.lower()
    if expected not in ("true", "false"):
        raise ValueError("not a boolean")
    return lambda value: value.lower() == expected


def binary_test(text: str) -> Test:
    """A test for bytes, in base64."""
    expected = b64decode(text, validate=True)

    def test(value: str) -> bool:
        try:
            return b64decode(value, validate=True) == expected
        except ValueError:
            return False

    return test


def parse_network(text: str) -> IPv4Network | IPv6Network:
    """An address or a CIDR block. Raises ValueError."""
    return ip_network(text, strict=False)


@lru_cache(limits.CALLERS_KEPT_MAX)
def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        found = ip_address(text)
    except ValueError:
        return None
    # A socket for both families shows IPv4 clients as ::ffff:a.b.c.d.
    return found.ipv4_mapped or found if isinstance(found, IPv6Address) else found


def address_test(text: str) -> Test:
    """A test whether an address is in a block, IPv4 or IPv6."""
    block = parse_network(text)

    def test(value: str) -> bool:
        found = _address(value)
        return found is not None and found in block

    return test


# Condition keys. In canonical form they are in lower case, except for the tag's name.

OBJECT_TAG: Final = "s3:existingobjecttag"

S3_KEYS: Final = frozenset(
    {
        "s3:accessgrantscope",
        "s3:accessgrantsinstancearn",
        "s3:accessgrantslocationscope",
        "s3:accesspointnetworkorigin",
        "s3:accesspointtag",
        "s3:annotation-prefix",
        "s3:authtype",
        "s3:buckettag",
        "s3:dataaccesspointaccount",
        "s3:dataaccesspointarn",
        "s3:delimiter",
        "s3:deliverysourcearn",
        "s3:destinationregion",
        "s3:existingobjecttag",
        "s3:if-match",
        "s3:if-none-match",
        "s3:inventoryaccessibleoptionalfields",
        "s3:isreplicationpauserequest",
        "s3:jobsuspendedcause",
        "s3:locationconstraint",
        "s3:logtype",
        "s3:max-annotation-results",
        "s3:max-keys",
        "s3:object-lock-event-hold",
        "s3:object-lock-event-hold-duration-days",
        "s3:object-lock-legal-hold",
        "s3:object-lock-mode",
        "s3:object-lock-remaining-retention-days",
        "s3:object-lock-retain-until-date",
        "s3:objectcreationoperation",
        "s3:prefix",
        "s3:requestobjecttag",
        "s3:requestobjecttagkeys",
        "s3:resourceaccount",
        "s3:resourcearnbeingauthorized",
        "s3:signatureage",
        "s3:signatureversion",
        "s3:tlsversion",
        "s3:versionid",
        "s3:x-amz-acl",
        "s3:x-amz-bucket-namespace",
        "s3:x-amz-content-sha256",
        "s3:x-amz-copy-source",
        "s3:x-amz-grant-full-control",
        "s3:x-amz-grant-read",
        "s3:x-amz-grant-read-acp",
        "s3:x-amz-grant-write",
        "s3:x-amz-grant-write-acp",
        "s3:x-amz-metadata-directive",
        "s3:x-amz-object-annotation-directive",
        "s3:x-amz-object-if-match",
        "s3:x-amz-object-ownership",
        "s3:x-amz-server-side-encryption",
        "s3:x-amz-server-side-encryption-aws-kms-key-id",
        "s3:x-amz-server-side-encryption-customer-algorithm",
        "s3:x-amz-storage-class",
        "s3:x-amz-website-redirect-location",
    }
)


def canonical_key(name: str) -> str:
    """Normalize the case of a condition key: `aws:PrincipalTag/Team` -> `aws:principaltag/Team`."""
    family, slash, tag = name.partition("/")
    return family.lower() + slash + tag


def is_known_key(key: str) -> bool:
    """Whether a bucket policy can use the canonical key: S3's own, a global one, or a claim."""
    family = key.partition("/")[0]
    return family in S3_KEYS or is_claim_key(key) or (family.startswith("aws:") and len(family) > len("aws:"))


def is_object_tag_key(key: str) -> bool:
    """Whether the key's value is a tag of the stored object."""
    return key.partition("/")[0] == OBJECT_TAG


# The context of a request: its condition keys.


class Spellings(tuple[str, ...]):
    """One value of a key that can be written in several ways. It matches if any of them does, whatever the set
    operator; a variable is replaced by the first."""

    __slots__ = ()


class Context(Protocol):
    """The condition keys of a request. Values are computed on demand, since most requests meet no condition."""

    def get(self, key: str, /) -> tuple[str, ...] | None:
        """The values of a canonical key, None when the request has none."""


class NoContext:
    """A context without keys."""

    def get(self, key: str, /) -> tuple[str, ...] | None:
        return None


# Wildcards: "*" matches any text, "?" one character. Matching takes time linear in the text.


class Wildcard(Enum):
    """The wildcards as tokens, distinct from the literal characters."""

    STAR = "*"
    ONE = "?"


Token = str | Wildcard
ARN_SEGMENTS: Final = 6


def tokenize(text: str) -> Iterator[Token]:
    """The tokens of a pattern."""
    begun = 0
    for position, character in enumerate(text):
        if character in "*?":
            if position > begun:
                yield text[begun:position]
            yield Wildcard(character)
            begun = position + 1
    if begun < len(text):
        yield text[begun:]


class _Run:
    """The tokens between two stars."""

    __slots__ = ("_tokens", "length", "text")

    def __init__(self, tokens: Sequence[Token]) -> None:
        self._tokens = tokens
        pieces = [token for token in tokens if isinstance(token, str)]
        self.text = "".join(pieces) if len(pieces) == len(tokens) else None
        self.length = sum(map(len, pieces)) + len(tokens) - len(pieces)

    def at(self, value: str, start: int) -> bool:
        """Whether the run matches at `start`."""
        if self.text is not None:
            return value.startswith(self.text, start)
        if start < 0 or len(value) - start < self.length:
            return False
        for token in self._tokens:
            if not isinstance(token, str):
                start += 1
            elif value.startswith(token, start):
                start += len(token)
            else:
                return False
        return True

    def find(self, value: str, start: int) -> int:
        """The first match at or after `start`, -1 without one.

        All positions are tested at once: bit n of `places` says that a match can begin at n. Each character of the
        pattern costs one operation on that number, whatever pattern and value contain.
        """
        if self.text is not None:
            return value.find(self.text, start)
        count = len(value) - start - self.length + 1
        if count <= 0:
            return -1
        places, offset = (1 << count) - 1 << start, 0
        for token in self._tokens:
            for character in token if isinstance(token, str) else ():
                places &= _position_mask(value, character) >> offset
                if not places:
                    return -1
                offset += 1
            if not isinstance(token, str):
                offset += 1
        return (places & -places).bit_length() - 1


@lru_cache(limits.POLICY_POSITIONS_CACHED_MAX)
def _position_mask(value: str, character: str) -> int:
    """A number whose bit n is set where `value` has the character at n."""
    return int("1".join("0" * len(piece) for piece in reversed(value.split(character))) or "0", 2)


class Pattern:
    """A compiled text with wildcards. `fixed`: it has none."""

    __slots__ = ("_literal", "_runs", "fixed")

    def __init__(self, tokens: Iterable[Token]) -> None:
        runs: list[list[Token]] = [[]]
        self.fixed = True
        for token in tokens:
            if not isinstance(token, str):
                self.fixed = False
            if token is not Wildcard.STAR:
                runs[-1].append(token)
            elif runs[-1] or len(runs) == 1:
                runs.append([])
        self._runs = tuple(_Run(run) for run in runs)
        self._literal = self._runs[0].text if len(self._runs) == 1 else None

    def matches(self, value: str) -> bool:
        """Whether the pattern matches the whole value."""
        if self._literal is not None:
            return value == self._literal
        first, last = self._runs[0], self._runs[-1]
        if not first.at(value, 0):
            return False
        if len(self._runs) == 1:
            return len(value) == first.length
        end = len(value) - last.length
        position = first.length
        if end < position or not last.at(value, end):
            return False
        for run in self._runs[1:-1]:
            found = run.find(value, position)
            position = found + run.length
            if found < 0 or position > end:
                return False
        return True


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def parse_pattern(text: str) -> Pattern:
    """The compiled pattern of a text."""
    return Pattern(tokenize(text))


class ArnPattern:
    """A compiled ARN with wildcards, which match only within their segment. "*" alone matches every ARN."""

    __slots__ = ("_head", "_segments", "_tail", "fixed", "whole")

    def __init__(self, tokens: Sequence[Token]) -> None:
        """Store the compiled pattern.

        `whole`: the pattern has every segment of an ARN, or is "*". `fixed`: it matches a single ARN.
        """
        self._segments: tuple[Pattern, ...] = ()
        self._head: str | None = None
        self.whole, self.fixed = True, False
        if tuple(tokens) == (Wildcard.STAR,):
            return
        segments = _segments(tokens)
        self.whole = len(segments) == ARN_SEGMENTS
        head, self._tail = segments[:-1], Pattern(segments[-1])
        literal = [token for segment in head for token in (*segment, ":") if isinstance(token, str)]
        if len(literal) == sum(len(segment) + 1 for segment in head) and self.whole:
            # Usually only the resource has wildcards. Then the rest is a single comparison.
            self._head = "".join(literal)
            self.fixed = self._tail.fixed
            return
        self._segments = tuple(Pattern(segment) for segment in segments)
        self.fixed = all(segment.fixed for segment in self._segments)

    def matches(self, value: str) -> bool:
        """Whether the pattern matches the whole ARN."""
        if self._head is not None:
            return value.startswith(self._head) and self._tail.matches(value[len(self._head) :])
        if not self._segments:
            return True
        parts = value.split(":", ARN_SEGMENTS - 1)
        return len(parts) == len(self._segments) and all(map(Pattern.matches, self._segments, parts))


def _segments(tokens: Sequence[Token]) -> list[list[Token]]:
    segments: list[list[Token]] = [[]]
    for token in tokens:
        if not isinstance(token, str):
            segments[-1].append(token)
            continue
        pieces = token.split(":", ARN_SEGMENTS - len(segments))
        segments[-1].append(pieces[0])
        segments.extend([piece] for piece in pieces[1:])
    return segments


# Operators and conditions.

FOR_ALL_VALUES: Final = "ForAllValues:"
FOR_ANY_VALUE: Final = "ForAnyValue:"
_IF_EXISTS: Final = "IfExists"


class _OperatorSpec(NamedTuple):
    """The implementation of a condition operator.

    `compile`: makes a test from the policy's text. `template`: makes it from tokens instead, for operators whose
    values can contain variables; `wild`: and wildcards. `negated`: true when no value matches.
    """

    compile: Callable[[str], Test] | None
    template: Callable[[tuple[Token, ...]], Test] | None
    wild: bool
    negated: bool


def _plain(compile_: Callable[[str], Test], negated: bool = False) -> _OperatorSpec:
    return _OperatorSpec(compile_, None, False, negated)


def _texts(template: Callable[[tuple[Token, ...]], Test], wild: bool, negated: bool) -> _OperatorSpec:
    return _OperatorSpec(None, template, wild, negated)


def _pattern_text(tokens: tuple[Token, ...]) -> str:
    return "".join(token if isinstance(token, str) else token.value for token in tokens)


def _equals(tokens: tuple[Token, ...]) -> Test:
    return _pattern_text(tokens).__eq__


def _equals_folded(tokens: tuple[Token, ...]) -> Test:
    wanted = _pattern_text(tokens).lower()
    return lambda value: value.lower() == wanted


def _like(tokens: tuple[Token, ...]) -> Test:
    return Pattern(tokens).matches


def _arn(tokens: tuple[Token, ...]) -> Test:
    return ArnPattern(tokens).matches


_OPERATORS: Final[dict[str, _OperatorSpec]] = {
    "StringEquals": _texts(_equals, False, False),
    "StringNotEquals": _texts(_equals, False, True),
    "StringEqualsIgnoreCase": _texts(_equals_folded, False, False),
    "StringNotEqualsIgnoreCase": _texts(_equals_folded, False, True),
    "StringLike": _texts(_like, True, False),
    "StringNotLike": _texts(_like, True, True),
    "ArnEquals": _texts(_arn, True, False),
    "ArnLike": _texts(_arn, True, False),
    "ArnNotEquals": _texts(_arn, True, True),
    "ArnNotLike": _texts(_arn, True, True),
    "NumericEquals": _plain(numeric_equals),
    "NumericNotEquals": _plain(numeric_equals, True),
    "NumericLessThan": _plain(numeric_less),
    "NumericLessThanEquals": _plain(numeric_at_most),
    "NumericGreaterThan": _plain(numeric_greater),
    "NumericGreaterThanEquals": _plain(numeric_at_least),
    "DateEquals": _plain(date_equals),
    "DateNotEquals": _plain(date_equals, True),
    "DateLessThan": _plain(date_less),
    "DateLessThanEquals": _plain(date_at_most),
    "DateGreaterThan": _plain(date_greater),
    "DateGreaterThanEquals": _plain(date_at_least),
    "Bool": _plain(boolean_test),
    "BinaryEquals": _plain(binary_test),
    "IpAddress": _plain(address_test),
    "NotIpAddress": _plain(address_test, True),
}
_BY_FOLDED_NAME: Final = {name.lower(): name for name in (*_OPERATORS, "Null")}


class Operator(NamedTuple):
    """A parsed condition operator.

    `name`: as in AWS's list. `qualifier`: FOR_ALL_VALUES, FOR_ANY_VALUE or "". `if_exists`: true for a key without
    a value.
    """

    name: str
    qualifier: str = ""
    if_exists: bool = False


def parse_operator(text: str) -> Operator:
    """The operator in a text like `ForAnyValue:StringLikeIfExists`, in any case. Raises ValueError."""
    qualifier, rest = "", text
    for known in (FOR_ALL_VALUES, FOR_ANY_VALUE):
        if text.lower().startswith(known.lower()):
            qualifier, rest = known, text[len(known) :]
    folded = rest.lower()
    if_exists = folded.endswith(_IF_EXISTS.lower())
    name = _BY_FOLDED_NAME.get(folded[: -len(_IF_EXISTS)] if if_exists else folded)
    if name is None or (name == "Null" and (if_exists or qualifier)):
        raise ValueError("unknown condition operator")
    return Operator(name, qualifier, if_exists)


class PolicyCondition:
    """One operator and one key with its values, any of which may match. `values`: as written in the policy."""

    __slots__ = ("_family", "_fixed", "_templates", "key", "operator", "values")

    def __init__(self, operator: Operator, key: str, values: tuple[str, ...], variables: bool) -> None:
        """Compile the values.

        `variables`: whether the policy's version has variables. Raises ValueError for a value that the operator
        cannot compare.
        """
        self.operator = operator
        self.key = key
        self.values = values
        self._family = _OPERATORS.get(operator.name)
        self._fixed: list[Test] = []
        self._templates = []
        if self._family is None:
            if len(values) != 1 or values[0].lower() not in ("true", "false"):
                raise ValueError("the value of Null must be true or false")
            return
        compiler, template = self._family.compile, self._family.template
        for value in values:
            if compiler is not None:
                self._fixed.append(compiler(value))
                continue
            parts = parse_template(value, variables, self._family.wild)
            tokens = constant_tokens(parts)
            if tokens is None:
                self._templates.append(parts)
            elif template is not None:
                self._fixed.append(template(self._comparable(tokens)))

    @property
    def negated(self) -> bool:
        """Whether the operator is negated, like StringNotEquals."""
        return self._family is not None and self._family.negated

    @property
    def variable_keys(self) -> tuple[str, ...]:
        """The keys of the variables in its values."""
        return tuple(part.key for parts in self._templates for part in parts if isinstance(part, tuple))

    def holds(self, context: Context) -> bool:
        """Whether the condition is true for a request. Raises UnknownClaim if that depends on an unknown value."""
        found = context.get(self.key)
        result = self._holds_for(found, context)
        possible = context.get(DN_KEYS[self.key]) if self.key in DN_KEYS else None
        if possible and self._holds_for((*(found or ()), *possible), context) is not result:
            raise UnknownClaim
        return result

    def _holds_for(self, found: tuple[str, ...] | None, context: Context) -> bool:
        family = self._family
        if family is None:
            return (not found) == (self.values[0].lower() == "true")
        qualifier = self.operator.qualifier
        if not found:
            if self.operator.if_exists or qualifier == FOR_ALL_VALUES:
                return True
            return family.negated and qualifier != FOR_ANY_VALUE
        tests = self._tests(context, family) if self._templates else self._fixed
        if self.key in LDAP_KEYS:
            found = tuple(map(normal_ldap_value, found))
        negated = family.negated
        if isinstance(found, Spellings):
            qualifier = ""
        if qualifier == FOR_ALL_VALUES:
            return all(_passes(value, tests) is not negated for value in found)
        if qualifier == FOR_ANY_VALUE:
            return any(_passes(value, tests) is not negated for value in found)
        return any(_passes(value, tests) for value in found) is not negated

    def _tests(self, context: Context, family: _OperatorSpec) -> list[Test]:
        tests = list(self._fixed)
        unknown: list[Test] = []
        for parts in self._templates:
            try:
                tokens = fill_template(parts, context)
            except UnknownClaim:
                unknown = [_unknown_test]  # last, so that a value which another test passes is decided
                continue
            if tokens is not None and family.template is not None:
                tests.append(family.template(self._comparable(tokens)))
        return tests + unknown

    def _comparable(self, tokens: tuple[Token, ...]) -> tuple[Token, ...]:
        if self.key not in LDAP_KEYS:
            return tokens
        # The sentinels keep the spaces next to a wildcard.
        return tuple(normal_ldap_value(f"|{each}|")[1:-1] if isinstance(each, str) else each for each in tokens)


def _unknown_test(_: str) -> bool:
    raise UnknownClaim


def _passes(value: str, tests: list[Test]) -> bool:
    return any(test(value) for test in tests)


# Policy variables: `${aws:username}`, `${aws:PrincipalTag/team, 'all'}`; `${*}`, `${?}` and `${$}` are literal
# characters.


class PolicyVariable(NamedTuple):
    """Replaced by the value of its key, else by `default`. Without either the text matches nothing."""

    key: str
    default: str | None


TemplatePart = Token | PolicyVariable

_MARK: Final = re.compile(r"\$\{([^}]*)\}")
_NAMED: Final = re.compile(r"\s*([A-Za-z0-9_.-]+(?:/[^\s,':]*)?:[^\s,']{1,256})\s*(?:,\s*'([^']*)'\s*)?")


def parse_template(text: str, variables: bool, wildcards: bool) -> tuple[TemplatePart, ...]:
    """The parts of a text. `variables`: whether the policy's version has variables. `wildcards`: whether stars are
    wildcards.

    Raises ValueError for a malformed variable.
    """
    parts: list[TemplatePart] = []
    literal = _pattern if wildcards else _literal_tokens
    begun = 0
    for mark in _MARK.finditer(text) if variables else ():
        parts.extend(literal(text[begun : mark.start()]))
        begun = mark.end()
        parts.append(_part(mark[1]))
    rest = text[begun:]
    if variables and "${" in rest:
        raise ValueError("a variable without a closing brace")
    parts.extend(literal(rest))
    return _join_literals(parts)


def fill_template(parts: Sequence[TemplatePart], context: Context) -> tuple[Token, ...] | None:
    """The tokens with the values of the variables. None when a variable has no single value, or a value longer than
    POLICY_PATTERN_CHARS_MAX, which would only slow down matching."""
    tokens: list[Token] = []
    for part in parts:
        if not isinstance(part, PolicyVariable):
            tokens.append(part)
            continue
        values = context.get(part.key) or ()
        if (len(values) == 1 or isinstance(values, Spellings)) and len(values[0]) <= limits.POLICY_PATTERN_CHARS_MAX:
            tokens.append(values[0])
        elif part.default is not None and not values:
            tokens.append(part.default)
        else:
            return None
    return tuple(tokens)


def constant_tokens(parts: Sequence[TemplatePart]) -> tuple[Token, ...] | None:
    """The tokens of a text without variables, else None."""
    return tuple(part for part in parts if not isinstance(part, PolicyVariable)) if not has_variables(parts) else None


def has_variables(parts: Sequence[TemplatePart]) -> bool:
    """Whether any part is a variable."""
    return any(isinstance(part, PolicyVariable) for part in parts)


def _part(inner: str) -> TemplatePart:
    if inner in ("*", "?", "$"):
        return inner
    named = _NAMED.fullmatch(inner)
    if named is None:
        raise ValueError("malformed variable")
    return PolicyVariable(canonical_key(named[1]), named[2])


def _pattern(text: str) -> Sequence[Token]:
    return tuple(tokenize(text))


def _literal_tokens(text: str) -> Sequence[Token]:
    return (text,) if text else ()


def _join_literals(parts: Sequence[TemplatePart]) -> tuple[TemplatePart, ...]:
    """The parts with adjacent literals joined."""
    joined: list[TemplatePart] = []
    for part in parts:
        if isinstance(part, str) and joined and isinstance(joined[-1], str):
            joined[-1] += part
        else:
            joined.append(part)
    return tuple(joined)


def tag_condition_keys(tags: Iterable[str] | Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """The condition keys of tags to set, or of tag keys to remove."""
    names = tuple(tags)
    values = {f"aws:requesttag/{name}": (value,) for name, value in tags.items()} if isinstance(tags, Mapping) else {}
    return {**values, "aws:tagkeys": names} if names else {}
