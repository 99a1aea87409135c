"""Where editors mark the fault of a policy."""

import json

import pytest

from app.core.policy.document import BUCKET_POLICY, IDENTITY_POLICY
from app.core.policy.places import find_fault

GOOD = {
    "Sid": "One",
    "Effect": "Allow",
    "Principal": "*",
    "Action": ["s3:GetObject", "s3:PutObject"],
    "Resource": "arn:aws:s3:::photos/*",
}


def policy(**changes: object) -> str:
    """The second statement has the changes."""
    second = {name: value for name, value in {**GOOD, "Sid": "Two", **changes}.items() if value is not None}
    return json.dumps({"Version": "2012-10-17", "Statement": [GOOD, second]}, indent=2, ensure_ascii=False)


@pytest.mark.parametrize(
    ("changes", "marked"),
    [
        ({"Action": ["s3:GetObject", "s3:GetObjekt"]}, '"s3:GetObjekt"'),
        ({"Action": "s3 GetObject"}, '"s3 GetObject"'),
        ({"Action": ["s3:GetObject", "s3:ListBucket"]}, '"s3:ListBucket"'),
        ({"Resource": ["arn:aws:s3:::photos/*", "arn:aws:s3:::fotos/ä*"]}, '"arn:aws:s3:::fotos/ä*"'),
        ({"Principal": {"AWS": ["111111111111", "somebody"]}}, '"somebody"'),
        ({"Effect": "allow"}, '"Effect": "allow"'),
        ({"Sid": "One"}, '"One"'),
        ({"Efect": "Allow"}, '"Efect": "Allow"'),
        ({"Condition": {"StringIs": {"aws:x": "1"}}}, '"StringIs": {\n          "aws:x": "1"\n        }'),
        ({"Condition": {"StringEquals": {"s3:nothing": "1"}}}, '"s3:nothing"'),
    ],
)
def test_the_faulty_part_is_marked(changes: dict[str, object], marked: str):
    text = policy(**changes)
    fault = find_fault(text, BUCKET_POLICY, "photos")
    assert fault is not None
    assert text[fault.start : fault.end] == marked
    line = text.splitlines()[fault.line - 1]
    assert line[fault.column - 1 :].startswith(marked.splitlines()[0])
    assert text.index(marked, text.index('"Two"') if '"Two"' in text else 0) == fault.start or marked == '"One"'


def test_missing_element_is_reported_at_its_statement():
    text = policy(Effect=None)
    fault = find_fault(text, BUCKET_POLICY, "photos")
    assert fault is not None
    assert fault.message == "Missing required field Effect"
    assert json.loads(text[fault.start : fault.end])["Sid"] == "Two"


@pytest.mark.parametrize(("text", "place"), [('{\n "Version": "x",\n}', (2, 17)), ("", (1, 1)), ('{"a" 1}', (1, 6))])
def test_invalid_json_is_marked_at_syntax_error(text: str, place: tuple[int, int]):
    fault = find_fault(text, IDENTITY_POLICY)
    assert fault is not None
    assert abs(fault.line - place[0]) <= 1
    assert "not JSON" in fault.message


def test_a_single_statement_needs_no_list():
    text = json.dumps({"Statement": {**GOOD, "Effect": "Perhaps"}})
    fault = find_fault(text, BUCKET_POLICY, "photos")
    assert fault is not None
    assert text[fault.start : fault.end] == '"Effect": "Perhaps"'


def test_a_valid_policy_has_no_fault():
    assert find_fault(policy(), BUCKET_POLICY, "photos") is None
