"""The operations port of a file host."""

import pytest
from werkzeug.test import Client

from app.api.admin.probes import MetricsAccess, ProbeApplication, Probes
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.verdict import judge

TOKEN = MetricsAccess("token")


def client(access=TOKEN, unready=str, report=pytest.fail):
    return Client(
        ProbeApplication(
            Probes(lambda: judge(codes.NOT_JOINED.each([unready()])), lambda: (b"zapfs_ready 1\n", "text/metrics")),
            access,
            report,
        )
    )


def test_health_and_readiness_need_no_credentials():
    assert [client().get(path).text for path in ("/health", "/ready")] == ["up\n", "ready\n"]


def test_host_that_is_not_ready_says_why_and_is_still_live():
    starting = client(unready=lambda: "no device is up")
    assert (starting.get("/ready").status_code, starting.get("/ready").text) == (503, "no device is up\n")
    assert starting.get("/health").status_code == 200


def test_head_has_the_length_of_the_body_and_no_body():
    response = client().head("/ready")
    assert (response.status_code, response.headers["Content-Length"], response.data) == (200, "6", b"")


@pytest.mark.parametrize(("access", "header"), [(TOKEN, "Bearer token"), (MetricsAccess(open=True), "")])
def test_metrics_are_served_with_the_token_or_if_open(access, header):
    response = client(access).get("/metrics", headers={"Authorization": header})
    assert (response.status_code, response.content_type, response.text) == (200, "text/metrics", "zapfs_ready 1\n")


@pytest.mark.parametrize(
    ("access", "header", "status", "code"),
    [
        (TOKEN, "", 403, "AccessDenied"),
        (TOKEN, "AWS4-HMAC-SHA256 Credential=key", 403, "AccessDenied"),
        (TOKEN, "Bearer tokén", 401, "InvalidBearerToken"),
        (MetricsAccess(), "Bearer ", 401, "InvalidBearerToken"),
    ],
)
def test_metrics_are_refused_without_the_token(access, header, status, code):
    response = client(access).get("/metrics", headers={"Authorization": header})
    assert (response.status_code, response.json["error"]) == (status, code)
    assert "metrics_token" in response.json["message"]
    assert ("WWW-Authenticate" in response.headers) == (status == 401)


@pytest.mark.parametrize(
    ("method", "path", "status"), [("GET", "/v1/cluster", 404), ("GET", "/ready/", 404), ("OPTIONS", "/ready", 405)]
)
def test_other_paths_and_methods_are_refused(method, path, status):
    assert client().open(path, method=method).status_code == status


@pytest.mark.parametrize(("error", "status", "reports"), [(Unavailable("disk"), 503, 0), (KeyError("bug"), 500, 1)])
def test_only_unexpected_errors_are_reported(error, status, reports):
    def unready():
        raise error

    reported = []
    assert client(unready=unready, report=reported.append).get("/ready").status_code == status
    assert reported == [error] * reports


@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        ("/ready", 200, "ready\n"),
        ("/ready?caught-up", 503, "catching up: repairing\n"),
        ("/ready?other=1&caught-up=true", 503, "catching up: repairing\n"),
    ],
)
def test_only_the_variant_of_ready_waits_for_a_host_to_catch_up(path, status, text):
    probes = Probes(lambda: judge([]), lambda: (b"", ""), lambda: "repairing")
    response = Client(ProbeApplication(probes, TOKEN, pytest.fail)).get(path)
    assert (response.status_code, response.text) == (status, text)
