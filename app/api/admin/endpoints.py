"""Endpoints of the admin API as values, and the routes, permissions and OpenAPI document derived from them.

An endpoint is declared once, as an `Endpoint`. A call needs the permission `admin:` followed by the endpoint's action;
routes lead to `AdminAuthenticator.handle` (app.py), which asks for it, never to the endpoint's function itself.
Docstrings of shapes are the descriptions of their schemas in the OpenAPI document: write them for the API's users.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, Final, NamedTuple

from flask import Blueprint, Response
from pydantic import BaseModel, ConfigDict, Field, RootModel
from pydantic.json_schema import models_json_schema

from app.core.cluster import Entity
from app.services.context import RequestContext

PREFIX: Final = "/v1"
ACCOUNT_SCOPE: Final = "account"
SYSTEM_SCOPE: Final = "system"
LOCAL_NODE: Final = "local"
NODE_QUERY: Final = {"node": f"in a cluster, only this manager or gateway; {LOCAL_NODE} for the one that is addressed"}


class Shape(BaseModel):
    """A JSON object in a request or a response. Unknown fields, and strings in place of numbers, are rejected."""

    # Most processes use few shapes, so each validator is built at its first use.
    model_config = ConfigDict(extra="forbid", frozen=True, strict=True, defer_build=True)


class UnreachableNodeShape(Shape):
    """A manager or gateway whose data is missing from a response."""

    node: str
    reason: str


class ViewShape(Shape):
    """The fields that routing/views.py fills in. A single server leaves them empty."""

    nodes: list[str] = Field(default=[], description="In a cluster, the nodes whose data is included.")
    unreachable: list[UnreachableNodeShape] = Field(
        default=[], description="The response is incomplete unless this is empty."
    )


class UntypedResponse(RootModel[dict[str, Any]]):
    """A JSON object. The summary of the operation says what it contains."""


class RawResponse(NamedTuple):
    """A response that is not JSON."""

    content: bytes
    content_type: str


class AdminRequest(NamedTuple):
    """An authorized call of an endpoint.

    `account`: name of the account it is about: the caller's own, or the one that the operator's account named with
    ?account=. `query`: the query's parameters. `body`: parsed, of the endpoint's shape. `content`: the body's bytes.
    """

    call: RequestContext
    account: str
    path_parameters: Mapping[str, str]
    query: Mapping[str, str]
    body: Any = None
    content: bytes = b""


EndpointFunction = Callable[[AdminRequest], BaseModel | RawResponse | None]
ResourceOf = Callable[[str, Mapping[str, str], Any], str]
"""(account id, path parameters, body) -> the ARN by which policies name the resource."""
ConditionKeysOf = Callable[[Mapping[str, str], Any], Mapping[str, tuple[str, ...]]]
"""(path parameters, body) -> the condition keys special to the action, such as "iam:policyarn"."""
EntityOf = Callable[[str, Mapping[str, str]], Entity | None]
"""(account id, path parameters) -> the entity whose tags and boundary policies can use as conditions."""


class ExtraPermission(NamedTuple):
    """A further permission that a call needs. `action`: "" for the endpoint's own."""

    resource: str
    action: str = ""
    keys: Mapping[str, tuple[str, ...]] = {}


ExtraPermissionsOf = Callable[[str, Mapping[str, str], Any], Sequence[ExtraPermission]]
"""(account id, path parameters, body) -> the further permissions that a call needs."""
NO_CONDITION_KEYS: Final[Mapping[str, tuple[str, ...]]] = {}


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A method and path of the admin API.

    `path`: below PREFIX, such as "/iam/users/{name}"; "{name*}" matches slashes too.
    `action`: "CreateUser" is "admin:CreateUser" in policies.
    `summary`: for the OpenAPI document.
    `scope`: ACCOUNT_SCOPE endpoints serve each account about itself, and the operator's account about any; SYSTEM_SCOPE
    endpoints serve the operator's account only.
    `response`: a shape, the content type of a response that is not JSON, or None for 204.
    `status`: of success, unless it is 204.
    `query`: description by parameter.
    `resource`: None for "arn:aws:zapfs:::" followed by the path.
    `operation`: operationId in the OpenAPI document, needed where several endpoints share an action.
    `s3_permissions`: the S3 permissions that the handler itself requires. If set, a call needs no Allow for the admin
    action, but a Deny of it still applies unless `deniable` is False.
    `only_reads`: a POST that reads this installation and changes nothing. A follower admits it like a GET.
    """

    method: str
    path: str
    action: str
    summary: str
    handler: EndpointFunction
    scope: str = ACCOUNT_SCOPE
    body: type[BaseModel] | None = None
    response: type[BaseModel] | str | None = None
    status: int = 200
    query: Mapping[str, str] = field(default_factory=dict)
    resource: ResourceOf | None = None
    keys: ConditionKeysOf | None = None
    entity: EntityOf | None = None
    extra_permissions: ExtraPermissionsOf | None = None
    body_bytes_max: int = 1 << 20
    operation: str = ""
    s3_permissions: str = ""
    deniable: bool = True
    only_reads: bool = False

    @property
    def rule(self) -> str:
        """The path in Flask's notation."""
        path = re.sub(r"\{(\w+)\*\}", r"<path:\1>", self.path)
        return PREFIX + re.sub(r"\{(\w+)\}", r"<\1>", path)

    def arn(self, account_id: str, path_parameters: Mapping[str, str], body: Any) -> str:
        """The ARN of a call's resource."""
        if self.resource is not None:
            return self.resource(account_id, path_parameters, body)
        return "arn:aws:zapfs:::" + self.path.replace("*}", "}").lstrip("/").format(**path_parameters)


Row = tuple[str, str, str, str, EndpointFunction, type[BaseModel] | None, "type[BaseModel] | str | None"]
"""(method, path, action, summary, handler, body, response)."""


def build_endpoints(common: Mapping[str, Any], *rows: Row) -> list[Endpoint]:
    """One endpoint for each row. `common`: fields that all of them have. Actions that create return 201."""
    return [
        Endpoint(
            method,
            path,
            action,
            summary,
            handler,
            body=body,
            response=response,
            status=201 if action.startswith("Create") else 200,
            **common,
        )
        for method, path, action, summary, handler, body, response in rows
    ]


SYSTEM_FIELDS: Final[Mapping[str, Any]] = {"scope": SYSTEM_SCOPE}
"""`common` for endpoints that serve the operator's account only."""

HandleCall = Callable[[Endpoint, Mapping[str, str]], Response]
"""(endpoint, path parameters) -> the response: `AdminAuthenticator.handle`."""


def add_routes(blueprint: Blueprint, handle: HandleCall, endpoints: Sequence[Endpoint]) -> None:
    """Every route calls `handle`, which authorizes the call."""
    for endpoint in endpoints:
        blueprint.add_url_rule(
            endpoint.rule,
            endpoint=f"{endpoint.action}{endpoint.method}{endpoint.path}".replace(".", "-"),
            view_func=partial(_call_handle, handle, endpoint),
            methods=[endpoint.method],
        )


def _call_handle(handle: HandleCall, endpoint: Endpoint, **path_parameters: str) -> Response:
    return handle(endpoint, path_parameters)


def json_response(content: Mapping[str, Any], status: int = 200) -> Response:
    """Return a response with `content` as a JSON object and a newline."""
    return Response(json.dumps(content) + "\n", status, content_type="application/json")


def error_response(status: int, code: str, message: str, detail: str = "") -> Response:
    """An error as {"error": code, "message": message}. `detail`: see app/core/error_details.py."""
    return json_response({"error": code, "message": message, **({"detail": detail} if detail else {})}, status)


# The OpenAPI 3.1 document.

API_VERSION: Final = "1.0.0"
_COMPONENTS: Final = "#/components/schemas/"
_JSON: Final = "application/json"
_SECURITY: Final = {
    "signature": {
        "type": "apiKey",
        "in": "header",
        "name": "Authorization",
        "description": "AWS Signature V4, service zapfs: curl --aws-sigv4 aws:amz:REGION:zapfs --user KEY:SECRET",
    },
    "token": {"type": "http", "scheme": "bearer", "description": "A token from POST /v1/tokens."},
}


class ErrorShape(Shape):
    """Why a request failed. `error`: a code for programs. `message`: text for display. `detail`: only where
    several causes share a code: NoGateway, NoManager, FileHost or ServerOnly."""

    error: str
    message: str
    detail: str = ""


def with_openapi_endpoint(endpoints: Sequence[Endpoint]) -> list[Endpoint]:
    """The endpoints, and GET /v1/openapi.json, which describes them all and itself."""

    @cache
    def document() -> bytes:
        return json.dumps(openapi_document(described)).encode()

    def get(_: AdminRequest) -> RawResponse:
        return RawResponse(document(), _JSON)

    described = [*endpoints, Endpoint("GET", "/openapi.json", "GetApi", "Get this document.", get, response=_JSON)]
    return described


def openapi_document(endpoints: Sequence[Endpoint]) -> dict[str, Any]:
    """The OpenAPI 3.1 document of these endpoints."""
    shapes = {shape for one in endpoints for shape in (one.body, one.response) if isinstance(shape, type)}
    ordered = sorted(shapes | {ErrorShape}, key=lambda shape: shape.__name__)
    _, definitions = models_json_schema(
        [(shape, "validation") for shape in ordered], ref_template=_COMPONENTS + "{model}"
    )
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in endpoints:
        path = PREFIX + endpoint.path.replace("*}", "}")
        paths.setdefault(path, {})[endpoint.method.lower()] = _operation(endpoint)
    return {
        "openapi": "3.1.0",
        "info": {"title": "ZapFS administration", "version": API_VERSION, "license": {"name": "Apache-2.0"}},
        "paths": paths,
        "security": [{name: []} for name in _SECURITY],
        "components": {
            "schemas": definitions["$defs"],
            "securitySchemes": _SECURITY,
            "responses": {
                "error": {
                    "description": "The request failed. The body gives the cause.",
                    "content": _openapi_error_content(),
                },
                "unauthorized": {
                    "description": "The bearer token is invalid or expired, or its key or user is deleted or disabled.",
                    "headers": {"WWW-Authenticate": {"required": True, "schema": {"type": "string"}}},
                    "content": _openapi_error_content(),
                },
            },
        },
    }


def _operation(endpoint: Endpoint) -> dict[str, Any]:
    callers = (
        "Only the operator's account may call this."
        if endpoint.scope == SYSTEM_SCOPE
        else "Any account may call this for itself. The operator's account may call it for any account."
    )
    permission = f"The permission in policies is admin:{endpoint.action}."
    if endpoint.s3_permissions:
        denial = f" A policy can deny it as admin:{endpoint.action}." if endpoint.deniable else ""
        permission = f"It needs {endpoint.s3_permissions}.{denial}"
    operation: dict[str, Any] = {
        "operationId": endpoint.operation or endpoint.action,
        "summary": endpoint.summary,
        "description": f"{callers} {permission}",
        "parameters": [
            {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
            for name in re.findall(r"\{(\w+)\*?\}", endpoint.path)
        ]
        + [
            {"name": name, "in": "query", "required": False, "description": description, "schema": {"type": "string"}}
            for name, description in endpoint.query.items()
        ],
        "responses": {
            **_success(endpoint),
            "401": _response_reference("unauthorized"),
            **{status: _response_reference("error") for status in ("4XX", "503", "504", "507")},
        },
    }
    if endpoint.body is not None:
        operation["requestBody"] = {"required": True, "content": {_JSON: {"schema": _schema_reference(endpoint.body)}}}
    return operation


def _success(endpoint: Endpoint) -> dict[str, Any]:
    if endpoint.response is None:
        return {"204": {"description": "Success. The response has no body."}}
    if isinstance(endpoint.response, str):
        return {str(endpoint.status): {"description": "Success.", "content": {endpoint.response: {}}}}
    return {
        str(endpoint.status): {
            "description": "Success.",
            "content": {_JSON: {"schema": _schema_reference(endpoint.response)}},
        }
    }


def _schema_reference(shape: type[BaseModel]) -> dict[str, str]:
    return {"$ref": _COMPONENTS + shape.__name__}


def _openapi_error_content() -> dict[str, Any]:
    return {_JSON: {"schema": _schema_reference(ErrorShape)}}


def _response_reference(name: str) -> dict[str, str]:
    return {"$ref": f"#/components/responses/{name}"}
