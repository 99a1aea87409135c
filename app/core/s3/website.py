"""Buckets as websites (keys of paths, redirects, error pages), and CORS.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/WebsiteHosting.html and how-to-page-redirect.html there
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from html import escape
from typing import Final, NamedTuple
from urllib.parse import quote

from app.core import limits
from app.core.errors import S3Error
from app.core.s3.xml import Choice, Field, Grammar, Record, XmlNode, malformed_xml, number_leaf, text_leaf

_MOVED: Final = 301
_IN_LOCATION: Final = "/#!?=&%:@+,;~$'()*[]"  # characters of a configured replacement that stay unescaped
_REASONS: Final = {
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    412: "Precondition Failed",
    416: "Requested Range Not Satisfiable",
    500: "Internal Server Error",
    501: "Not Implemented",
    503: "Service Unavailable",
}


class SchemeAndHost(NamedTuple):
    """The scheme and Host header of a request, or of a redirect's target."""

    scheme: str
    host: str


class Redirect(NamedTuple):
    """A 3XX status and its Location."""

    status: int
    location: str


class RoutingRule(NamedTuple):
    """A routing rule; "" and None for missing elements. `error`: the error status that it applies to, 0 for none."""

    prefix: str
    error: int
    scheme: str
    host: str
    status: int
    replace_prefix: str | None
    replace_key: str | None


class WebsiteConfig(NamedTuple):
    """The website configuration of a bucket.

    `suffix`: of index documents. `error`: key of the error document, "" for none. `all_to`: where every request is
    redirected to, None for nowhere.
    """

    suffix: str
    error: str
    all_to: SchemeAndHost | None
    rules: tuple[RoutingRule, ...]


@lru_cache(limits.CONFIGS_PARSED_MAX)
def parse_website_config(stored: bytes) -> WebsiteConfig:
    """The configuration in a stored document. Raises Corrupt."""
    root = WEBSITE_GRAMMAR.parse_stored(stored)
    index, error, redirect_all = (
        root.node("IndexDocument"),
        root.node("ErrorDocument"),
        root.node("RedirectAllRequestsTo"),
    )
    rules = root.node("RoutingRules")
    return WebsiteConfig(
        suffix="" if index is None else index.text("Suffix"),
        error="" if error is None else error.text("Key"),
        all_to=None
        if redirect_all is None
        else SchemeAndHost(redirect_all.text("Protocol"), redirect_all.text("HostName")),
        rules=() if rules is None else tuple(_rule(rule) for rule in rules.nodes("RoutingRule")),
    )


def _rule(node: XmlNode) -> RoutingRule:
    condition = node.node("Condition") or XmlNode(())
    redirect = node.node("Redirect") or XmlNode(())
    return RoutingRule(
        prefix=condition.text("KeyPrefixEquals"),
        error=condition.number("HttpErrorCodeReturnedEquals") or 0,
        scheme=redirect.text("Protocol"),
        host=redirect.text("HostName"),
        status=redirect.number("HttpRedirectCode") or _MOVED,
        replace_prefix=redirect.get("ReplaceKeyPrefixWith"),
        replace_key=redirect.get("ReplaceKeyWith"),
    )


def find_redirect(website: WebsiteConfig, key: str, origin: SchemeAndHost) -> Redirect | None:
    """The redirect for a path before any object is looked up, None without one."""
    if website.all_to is not None:
        location = f"{website.all_to.scheme or origin.scheme}://{website.all_to.host}/{quote(key, '/')}"
        return Redirect(_MOVED, location)
    return _first_matching_redirect(website, key, origin, 0)


def find_error_redirect(website: WebsiteConfig, key: str, origin: SchemeAndHost, status: int) -> Redirect | None:
    """The redirect that replaces this error status, None without one."""
    return _first_matching_redirect(website, key, origin, status)


def index_key(website: WebsiteConfig, key: str) -> str:
    """The key of a path: for "" and a path that ends in "/", that of the index document."""
    return key + website.suffix if not key or key.endswith("/") else key


def folder_index(website: WebsiteConfig, key: str) -> str:
    """The index document of a path without its final slash; "" when the path has one. If this key exists, the request
    is redirected to the folder."""
    return "" if not key or key.endswith("/") else f"{key}/{website.suffix}"


def redirect_to_folder(key: str) -> Redirect:
    """A redirect to the path with a final slash. Two leading slashes would name another host, so one is escaped."""
    path = quote(key, "/")
    return Redirect(302, f"/%2F{path[1:]}/" if path.startswith("/") else f"/{path}/")


def _first_matching_redirect(website: WebsiteConfig, key: str, origin: SchemeAndHost, status: int) -> Redirect | None:
    for rule in website.rules:
        if rule.error == status and key.startswith(rule.prefix):
            return _location(rule, key, origin)
    return None


def _location(rule: RoutingRule, key: str, origin: SchemeAndHost) -> Redirect:
    if rule.replace_key is not None:
        path = quote(rule.replace_key, _IN_LOCATION)
    elif rule.replace_prefix is not None:
        path = quote(rule.replace_prefix, _IN_LOCATION) + quote(key[len(rule.prefix) :], "/")
    else:
        path = quote(key, "/")
    return Redirect(rule.status, f"{rule.scheme or origin.scheme}://{rule.host or origin.host}/{path}")


def error_page(error: S3Error, request_id: str) -> bytes:
    """The page for an error when the website has no error document."""
    title = f"{error.status} {_REASONS.get(error.status, 'Error')}"
    details = {"Code": error.code, "Message": error.message, **error.fields, "RequestId": request_id}
    items = "".join(f"<li>{escape(name)}: {escape(value)}</li>\n" for name, value in details.items())
    page = (
        f"<html>\n<head><title>{title}</title></head>\n<body>\n<h1>{title}</h1>\n<ul>\n{items}</ul>\n<hr/>\n"
        "</body>\n</html>\n"
    )
    return page.encode("utf-8", "replace")


def error_headers(error: S3Error) -> list[tuple[str, str]]:
    """The error as headers, which are also sent with the website's own error document."""
    message = error.message.encode("ascii", "replace").decode().replace("\n", " ").replace("\r", " ")
    headers = [("x-amz-error-code", error.code), ("x-amz-error-message", message)]
    for name, value in error.fields.items():
        headers.append((f"x-amz-error-detail-{name}", quote(value, " /.,:;=+-_")))
    return headers


# The website configuration.

_RULES_READ_MAX: Final = limits.ROUTING_RULES_MAX * 2  # above the limit, so that too many rules get their own error


def _refused(message: str) -> S3Error:
    return S3Error("InvalidRequest", message)


def _protocol(found: str) -> str:
    if found not in ("http", "https"):
        message = "Invalid protocol, protocol can be http or https."
        raise _refused(f"{message} If not defined the protocol will be selected automatically.")
    return found


def _redirect_code(found: str) -> str:
    if not (len(found) == 3 and found.isascii() and found.isdigit() and found[0] == "3" and found != "300"):
        raise _refused(f"The provided HTTP redirect code ({found[:8]}) is not valid. Valid codes are 3XX except 300.")
    return found


def _error_code(found: str) -> str:
    if not (len(found) == 3 and found.isascii() and found.isdigit() and found[0] in "45"):
        raise _refused(f"The provided HTTP error code ({found[:8]}) is not valid. Valid codes are 4XX or 5XX.")
    return found


def _host(found: str) -> str:
    if (
        not found
        or len(found) > limits.HOST_CHARS_MAX
        or not found.isascii()
        or not found.isprintable()
        or " " in found
    ):
        raise ValueError("not a host name")
    return found


def _suffix(found: str) -> str:
    if not found or "/" in found:
        fields = {"ArgumentName": "IndexDocument", "ArgumentValue": found[:256]}
        raise S3Error("InvalidArgument", "The IndexDocument Suffix is not well formed", fields=fields)
    return text_leaf(1, limits.KEY_BYTES_MAX)(found)


def _not_empty(node: XmlNode) -> None:
    if not node.items:
        raise malformed_xml("Condition and Redirect must not be empty")


def _check_website(root: XmlNode) -> None:
    if "RedirectAllRequestsTo" in root:
        if len(root.items) > 1:
            raise _refused("RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules.")
        return
    if "IndexDocument" not in root:
        message = "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty"
        fields = {"ArgumentName": "IndexDocument", "ArgumentValue": "null"}
        raise S3Error("InvalidArgument", message, fields=fields)
    rules = root.node("RoutingRules")
    count = 0 if rules is None else len(rules.nodes("RoutingRule"))
    if count > limits.ROUTING_RULES_MAX:
        raise _refused(
            f"{count} routing rules provided, the number of routing rules in a website configuration is limited to "
            f"{limits.ROUTING_RULES_MAX}."
        )


_KEY: Final = text_leaf(0, limits.KEY_BYTES_MAX)
_CONDITION: Final = Record(
    Field("HttpErrorCodeReturnedEquals", _error_code), Field("KeyPrefixEquals", _KEY), rule=_not_empty
)
_REDIRECT: Final = Record(
    Field("HostName", _host),
    Field("HttpRedirectCode", _redirect_code),
    Field("Protocol", _protocol),
    Field("ReplaceKeyPrefixWith", _KEY),
    Field("ReplaceKeyWith", _KEY),
    choices=(Choice(("ReplaceKeyPrefixWith", "ReplaceKeyWith"), least=0),),
    rule=_not_empty,
)
_ROUTING_RULE: Final = Record(Field("Condition", _CONDITION), Field("Redirect", _REDIRECT, least=1))
WEBSITE_GRAMMAR: Final = Grammar(
    "WebsiteConfiguration",
    Record(
        Field("ErrorDocument", Record(Field("Key", text_leaf(1, limits.KEY_BYTES_MAX), least=1))),
        Field("IndexDocument", Record(Field("Suffix", _suffix, least=1))),
        Field("RedirectAllRequestsTo", Record(Field("HostName", _host, least=1), Field("Protocol", _protocol))),
        Field("RoutingRules", Record(Field("RoutingRule", _ROUTING_RULE, most=_RULES_READ_MAX))),
        rule=_check_website,
    ),
)


# Cross-origin requests (CORS): the rule that allows one, and the headers of the response.

Headers = list[tuple[str, str]]

VARY: Final = ("Vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method")
_PREFLIGHT_HEADERS_MAX: Final = 256  # header names of one preflight; browsers send a handful
CORS_NOT_ENABLED: Final = "CORSResponse: CORS is not enabled for this bucket."
_NOT_ALLOWED: Final = (
    "CORSResponse: This CORS request is not allowed. This is usually because the evalution of Origin, request method / "
    "Access-Control-Request-Method or Access-Control-Request-Headers are not whitelisted by the resource's CORS spec."
)


class CorsRule(NamedTuple):
    """A CORSRule. `headers`: patterns in lower case."""

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...]
    exposed: tuple[str, ...]
    max_age: int | None


class Preflight(NamedTuple):
    """The request that a browser announces. `headers`: lower-case names."""

    origin: str
    method: str
    headers: tuple[str, ...]


@lru_cache(limits.CONFIGS_PARSED_MAX)
def parse_cors_rules(stored: bytes) -> tuple[CorsRule, ...]:
    """The rules in a stored document. Raises Corrupt."""
    return tuple(
        CorsRule(
            origins=tuple(rule.texts("AllowedOrigin")),
            methods=tuple(dict.fromkeys(rule.texts("AllowedMethod"))),
            headers=tuple(header.lower() for header in rule.texts("AllowedHeader")),
            exposed=tuple(rule.texts("ExposeHeader")),
            max_age=rule.number("MaxAgeSeconds"),
        )
        for rule in CORS_GRAMMAR.parse_stored(stored).nodes("CORSRule")
    )


def rule_allowing(origin: str) -> CorsRule:
    """A rule that allows an origin everything. The exposed headers are also named, because browsers ignore the star in
    requests with credentials."""
    exposed = "Accept-Ranges Content-Disposition Content-Encoding Content-Range Date ETag Retry-After x-amz-request-id"
    return CorsRule((origin,), tuple(sorted(_METHODS)), ("*",), (*exposed.split(), "x-amz-version-id", "*"), None)


def parse_preflight(headers: Mapping[str, str]) -> Preflight:
    """The announced request. Raises BadRequest when its origin or method is missing."""
    origin = headers.get("origin")
    if not origin:
        raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
    method = headers.get("access-control-request-method")
    if not method:
        raise S3Error("BadRequest", "Invalid Access-Control-Request-Method: null")
    return Preflight(origin, method, _names(headers.get("access-control-request-headers", "")))


def preflight_headers(rules: Iterable[CorsRule], preflight: Preflight, resource: str) -> Headers:
    """The response to a preflight for `resource` (OBJECT or BUCKET). Raises AccessForbidden when no rule allows it."""
    if len(preflight.headers) <= _PREFLIGHT_HEADERS_MAX:
        for rule in rules:
            origin = _allowed_origin(rule, preflight.origin, preflight.method)
            if origin is not None and all(_any_matches(rule.headers, name) for name in preflight.headers):
                response = _allow_headers(rule, origin)
                if preflight.headers:
                    response.append(("Access-Control-Allow-Headers", ", ".join(preflight.headers)))
                return response
    raise S3Error("AccessForbidden", _NOT_ALLOWED, fields={"Method": preflight.method, "ResourceType": resource})


def cors_headers(rules: Iterable[CorsRule], origin: str, method: str) -> Headers:
    """The CORS headers of the response to a request from `origin`; only Vary when no rule allows it."""
    for rule in rules:
        allowed = _allowed_origin(rule, origin, method)
        if allowed is not None:
            return _allow_headers(rule, allowed)
    return [VARY]


def _allowed_origin(rule: CorsRule, origin: str, method: str) -> str | None:
    """The value of Access-Control-Allow-Origin, None when the rule does not apply."""
    if method not in rule.methods:
        return None
    if "*" in rule.origins:
        return "*"
    return origin if _any_matches(rule.origins, origin) else None


def _any_matches(patterns: Iterable[str], value: str) -> bool:
    return any(_matches(pattern, value) for pattern in patterns)


def _matches(pattern: str, value: str) -> bool:
    """Whether a pattern with at most one `*` matches the whole value."""
    head, star, tail = pattern.partition("*")
    if not star:
        return value == head
    return len(value) >= len(head) + len(tail) and value.startswith(head) and value.endswith(tail)


def _allow_headers(rule: CorsRule, origin: str) -> Headers:
    response = [
        ("Access-Control-Allow-Origin", origin),
        ("Access-Control-Allow-Methods", ", ".join(rule.methods)),
    ]
    if rule.exposed:
        response.append(("Access-Control-Expose-Headers", ", ".join(rule.exposed)))
    if rule.max_age is not None:
        response.append(("Access-Control-Max-Age", str(rule.max_age)))
    if origin != "*":
        response.append(("Access-Control-Allow-Credentials", "true"))
    response.append(VARY)
    return response


def _names(header: str) -> tuple[str, ...]:
    return tuple(name.strip().lower() for name in header.split(",") if name.strip())


# The CORS configuration.

_METHODS: Final = frozenset({"GET", "PUT", "POST", "DELETE", "HEAD"})
_VALUES_MAX: Final = 1_000  # of one element in a rule; the size of the document is a lower bound
_SECONDS_MAX: Final = 2**31 - 1


def _method(found: str) -> str:
    found = found.strip()
    if found not in _METHODS:
        raise S3Error("InvalidRequest", f"Found unsupported HTTP method in CORS config. Unsupported method is {found}")
    return found


def _check_cors_rule(rule: XmlNode) -> None:
    for name in ("AllowedOrigin", "AllowedHeader"):
        for value in rule.texts(name):
            if value.count("*") > 1:
                raise S3Error("InvalidRequest", f'{name} "{value}" can not have more than one wildcard.')
    for value in rule.texts("ExposeHeader"):
        if "*" in value:
            message = (
                f'ExposeHeader "{value}" contains wildcard. We currently do not support wildcard for ExposeHeader.'
            )
            raise S3Error("InvalidRequest", message)
        if not value.isprintable() or not value.isascii():
            raise malformed_xml("ExposeHeader is not a header name")


def _check_cors_rule_count(root: XmlNode) -> None:
    if len(root.nodes("CORSRule")) > limits.CORS_RULES_MAX:
        message = f"The number of CORS rules should not exceed allowed limit of {limits.CORS_RULES_MAX} rules."
        raise S3Error("InvalidRequest", message)


_RULE: Final = Record(
    Field("ID", text_leaf(0, 255)),
    Field("AllowedHeader", text_leaf(1, 1024), most=_VALUES_MAX),
    Field("AllowedMethod", _method, least=1, most=_VALUES_MAX),
    Field("AllowedOrigin", text_leaf(1, 1024), least=1, most=_VALUES_MAX),
    Field("ExposeHeader", text_leaf(1, 1024), most=_VALUES_MAX),
    Field("MaxAgeSeconds", number_leaf(0, _SECONDS_MAX)),
    rule=_check_cors_rule,
)
CORS_GRAMMAR: Final = Grammar(
    "CORSConfiguration",
    Record(Field("CORSRule", _RULE, least=1, most=limits.CORS_RULES_MAX * 2), rule=_check_cors_rule_count),
    elements_max=4_000,
)
