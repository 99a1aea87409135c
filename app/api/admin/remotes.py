"""Endpoints of remotes: other S3 servers that this one copies from and to. No response has a secret."""

from typing import Any

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.core.cluster.remotes import Remote
from app.core.errors import CommandRefused
from app.core.model import iso_time_or_empty
from app.services.remotes import RemoteCheck, RemoteOptions, RemoteSettings, window_of, window_text


class RateShape(Shape):
    """At most `bytes_per_s` during `hours`, such as "08:00-18:00", by the clock of the node that copies; "" is all
    day."""

    bytes_per_s: int
    hours: str = ""


class RemoteChangeShape(Shape):
    """All settings of a remote except its name. `secret_key`: "" keeps the current one. `authorities`: certificate
    authorities to trust in addition to the system's, in PEM format. `rates`: the first entry that covers the current
    time applies. `requests`: the number of concurrent requests. `untried`: store the settings without testing the
    remote."""

    url: str
    access_key: str
    secret_key: str = ""
    region: str = "us-east-1"
    authorities: str = ""
    rates: list[RateShape] = Field(default_factory=list, max_length=24)
    requests: int = 16
    untried: bool = False


class NewRemoteShape(RemoteChangeShape):
    """A new remote."""

    name: str


class RemoteShape(Shape):
    """A remote, without its secret."""

    name: str
    url: str
    region: str
    access_key: str
    own_authorities: bool
    rates: list[RateShape]
    requests: int
    created: str


class RemotesShape(Shape):
    """Every remote, by name."""

    remotes: list[RemoteShape]


class RemoteCheckShape(Shape):
    """The result of testing a remote. `buckets`: the number of buckets, null if the access key may not list them.
    `clock_ahead_s`: seconds by which the remote's clock is ahead of this server's."""

    buckets: int | None
    clock_ahead_s: int


_REMOTES = "/remotes"
_REMOTE = _REMOTES + "/{name}"


def remote_endpoints(remotes: RemoteSettings) -> list[Endpoint]:
    """For processes that submit commands."""

    def list_remotes(_: AdminRequest) -> RemotesShape:
        return RemotesShape(remotes=[_shape(remote) for remote in remotes.list_remotes()])

    def create(request: AdminRequest) -> RemoteShape:
        return _shape(remotes.add(request.body.name, _options(request.body), untried=request.body.untried))

    def get(request: AdminRequest) -> RemoteShape:
        return _shape(remotes.find(request.path_parameters["name"]))

    def change(request: AdminRequest) -> RemoteShape:
        name = request.path_parameters["name"]
        return _shape(remotes.change(name, _options(request.body), untried=request.body.untried))

    def delete(request: AdminRequest) -> None:
        remotes.remove(request.path_parameters["name"])

    def check(request: AdminRequest) -> RemoteCheckShape:
        found: RemoteCheck = remotes.check(remotes.find(request.path_parameters["name"]))
        return RemoteCheckShape(**found._asdict())

    adding = (
        "Add a remote: another S3 server to copy from or to. The connection is tested first by listing its buckets."
    )
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _REMOTES, "ListRemotes", "List remotes.", list_remotes, None, RemotesShape),
        ("POST", _REMOTES, "CreateRemote", adding, create, NewRemoteShape, RemoteShape),
        ("GET", _REMOTE, "GetRemote", "Get a remote.", get, None, RemoteShape),
        ("PUT", _REMOTE, "UpdateRemote", "Replace a remote.", change, RemoteChangeShape, RemoteShape),
        ("DELETE", _REMOTE, "DeleteRemote", "Remove an unused remote.", delete, None, None),
        (
            "POST",
            _REMOTE + "/test",
            "TestRemote",
            "Test a remote by listing its buckets.",
            check,
            None,
            RemoteCheckShape,
        ),
    )


def _options(body: Any) -> RemoteOptions:
    try:
        rates = tuple(window_of(rate.hours, rate.bytes_per_s) for rate in body.rates)
    except ValueError as error:
        raise CommandRefused("InvalidInput", str(error)) from error
    fields = body.model_dump(include={"url", "access_key", "secret_key", "region", "authorities", "requests"})
    return RemoteOptions(**{**fields, "url": body.url.strip().rstrip("/")}, rates=rates)


def _shape(remote: Remote) -> RemoteShape:
    return RemoteShape(
        name=remote.name,
        url=remote.url,
        region=remote.region,
        access_key=remote.access_key,
        own_authorities=bool(remote.authorities),
        rates=[RateShape(bytes_per_s=rate.bytes_per_s, hours=window_text(rate)) for rate in remote.rates],
        requests=remote.requests,
        created=iso_time_or_empty(remote.created_ms),
    )
