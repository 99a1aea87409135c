"""Every parameter of every change is either recorded in the audit log or deliberately withheld.

If a test fails for a new parameter, add its name to RECORDED or WITHHELD in app/core/audit_fields.py.
"""

import re
from typing import get_args

import pytest
from botocore.session import get_session
from pydantic import BaseModel

from app.api.iam.app import SUPPORTED_ACTIONS
from app.api.minio.admin import ROUTES
from app.core.audit_fields import HIDDEN, RECORDED, WITHHELD, audited_parameters, audited_result, folded
from app.runtime.telemetry.audit import AuditEntry, is_change
from app.services.auth.origins import origin_of
from tests.support.admin_endpoints import endpoints
from tests.support.minio.minio_admin import in_process_admin
from tests.support.server import ROOT

QUERIES = {
    "DryRunLifecycle",
    "GetOwnAccess",
    "GetStopCheck",
    "ListBackupContents",
    "PreviewBucketAccess",
    "PreviewLifecycle",
    "SearchObjects",
    "SimulatePrincipalPolicy",
}
"""Admin actions that change nothing although their method is not GET."""


def changes(action):
    return is_change(AuditEntry("admin", 0, "", action, "", "", "", "", "", 200, ""))


def undecided(names, known=RECORDED | WITHHELD):
    return sorted({name for name in names if folded(name) not in known})


def text_fields(shape):
    fields = shape.model_fields if shape else {}
    numbers = [kind for number in (int, float, bool) for kind in (number, number | None)]
    return {name: field.annotation for name, field in fields.items() if field.annotation not in numbers}


def nested_names(kind):
    is_shape = isinstance(kind, type) and issubclass(kind, BaseModel)
    fields = text_fields(kind) if is_shape else {}
    return [*fields, *(name for each in (*fields.values(), *get_args(kind)) for name in nested_names(each))]


def test_every_admin_action_that_is_not_a_query_is_kept_as_a_change():
    actions = {each.action for each in endpoints() if each.method != "GET"}
    actions |= {route.operation for route in ROUTES.values() if route.method != "GET"}
    assert {action for action in actions if not changes(action)} == QUERIES


def test_parameters_of_the_admin_api():
    names, nested = [], []
    for each in endpoints():
        if each.method != "GET" and changes(each.action):
            fields = text_fields(each.body)
            names += [*re.findall(r"\{(\w+)", each.path), *each.query, *fields]
            nested += [name for top, kind in fields.items() if folded(top) in RECORDED for name in nested_names(kind)]
    assert (undecided(names), undecided(nested, RECORDED)) == ([], [])  # a value is recorded with all that it contains


def test_parameters_of_iam():
    model = get_session().get_service_model("iam")
    shapes = [model.operation_model(name).input_shape for name in SUPPORTED_ACTIONS if changes(name)]
    assert undecided(name for shape in shapes for name in shape.members) == []


def test_parameters_of_sts():
    source = (ROOT / "app/api/iam/sts.py").read_text()
    names = re.findall(r'(?:form\.get\(|form\[|\(form, )"(\w+)"', source)
    assert "LDAPPassword" in names
    assert undecided(names) == []


def test_parameters_of_the_minio_api():
    source = "".join(path.read_text() for path in (ROOT / "app/api/minio").glob("*.py"))
    names = re.findall(r'"(\w+)"', " ".join(re.findall(r"(?:_fields| names = )\(([^)]*)", source)))
    names += [name for route in ROUTES.values() if route.method != "GET" for name in route.parameters]
    assert {"newSecretKey", "newPolicy"} <= set(names)
    assert undecided(names) == []


def test_headers_of_s3():
    model = get_session().get_service_model("s3")
    operations = [model.operation_model(name) for name in model.operation_names]
    members = [member for each in operations if each.input_shape for member in each.input_shape.members.values()]
    secret = {each.serialization.get("name", "") for each in members if each.metadata.get("sensitive")}
    assert {name for name in secret if folded(name) in RECORDED} == {"x-amz-server-side-encryption-aws-kms-key-id"}


def test_no_recorded_name_suggests_a_secret():
    assert RECORDED.isdisjoint(WITHHELD)
    assert [name for name in RECORDED if re.search("secret|passw|phrase|token|private|credential|signat", name)] == []


def test_unknown_text_is_withheld():
    given = {"LDAPPasword": "x", "secretKey": 12345678, "days": 3, "Tags.member.1.Key": "k"}
    assert audited_parameters(given) == given | {"LDAPPasword": HIDDEN, "secretKey": HIDDEN}
    assert audited_result({"AccessKey": {"AccessKeyId": "A", "SecretAccessKey": "x"}}) == {"AccessKeyId": "A"}


@pytest.mark.parametrize("url", ["https://u:SECRET@host", "u:SECRET@host", "s3://u:SECRET/x@host", "//host?t=SECRET"])
def test_urls_lose_their_credentials(url):
    shown = audited_parameters({"url": url})["url"]
    assert ("host" in shown, "SECRET" in shown) == (True, False)


def test_sealed_bodies_are_recorded_and_a_service_account_leads_to_its_parent(tmp_path):
    with in_process_admin(tmp_path) as admin:
        admin.add_user("ann")
        admin.add_service_account("robot", "ann")
        parameters = audited_parameters(admin.trace.parameters)
        assert parameters == {"targetUser": "ann", "accessKey": "robot", "secretKey": HIDDEN}
        assert audited_result(admin.trace.result).keys() == {"accessKey", "expiration"}
        assert origin_of(admin.context_of("robot").caller, admin.cluster.state()).name == "ann"


@pytest.mark.parametrize("url", ["https://u:SECRET?x@host", "https://host?t=x@SECRET"])
def test_ambiguous_url_is_withheld(url):
    assert audited_parameters({"url": url}) == {"url": f"https://{HIDDEN}"}
