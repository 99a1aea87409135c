"""A form changes only what was edited in it, and does not overwrite somebody else's change.

Raise SEEDS for a longer run.
"""

import json
from contextlib import suppress
from random import Random
from time import time
from urllib.parse import quote

import pytest
from botocore.exceptions import ClientError, ParamValidationError

from app.api.console.buckets.bucket_kinds import BY_NAME, SETTINGS
from app.core.auth import sigv4
from app.core.sizes import parse_size
from tests.console.configurations import KINDS, tags
from tests.support.console_user import Person, form_in
from tests.support.identity.iam_users import iam_client
from tests.support.server import DEVELOPMENT

SEEDS = 12


@pytest.fixture(scope="module")
def person(server):
    with Person(server) as person:
        yield person


@pytest.fixture(scope="module")
def s3(server):
    s3 = server.client()
    s3.create_bucket(Bucket="forms-logs")
    return s3


def new_bucket(s3, name: str) -> str:
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    return name


def stored(s3, bucket: str, kind: str) -> dict | None:
    with suppress(ClientError):
        return getattr(s3, f"get_{KINDS[kind][0]}")(Bucket=bucket) | {"ResponseMetadata": None}
    return None


def configure(s3, bucket: str, kind: str, seeds: range):
    """Stores the valid ones of random configurations in turn; yields each as S3 returns it."""
    operation, generate = KINDS[kind]
    for seed in seeds:
        try:
            getattr(s3, f"put_{operation}")(Bucket=bucket, **generate(Random(seed)))
        except (ClientError, ParamValidationError):
            continue
        yield stored(s3, bucket, kind)


def path_of(bucket: str, kind: str, document: dict | None) -> str:
    rule = f"?rule={quote(document['Rules'][0]['ID'])}" if kind == "lifecycle" and document else ""
    return f"buckets/{bucket}/settings/{kind}{rule}"


def test_every_form_of_an_s3_document_has_a_generator():
    adders = {"events", "inventory"}  # their forms add an entry and show none
    assert {one.name for one in SETTINGS if one.subresource} - adders == set(KINDS)


@pytest.mark.parametrize("kind", KINDS)
def test_opening_and_saving_leaves_any_configuration_unchanged(person, s3, kind):
    bucket, saved = new_bucket(s3, f"forms-same-{kind}"), 0
    editor = f"buckets/{bucket}/settings/xml/{BY_NAME[kind].subresource}"
    for before in configure(s3, bucket, kind, range(SEEDS * (3 if kind == "lifecycle" else 1))):
        page = person.get(path_of(bucket, kind, before))
        if form := form_in(page):
            assert "done=" in person.submit(form).url, before
            saved += 1
        else:
            assert "cannot show the stored configuration" in page.text
            assert editor in page.text
        assert stored(s3, bucket, kind) == before
        # A comment makes the editor write the document that it shows.
        form = person.open_form(editor)
        assert "done=" in person.submit(form, document=form.fields["document"][0] + "<!-- -->").url, before
        assert stored(s3, bucket, kind) == before
    assert saved >= SEEDS // 4


EDITS = {
    "cors": ("exposed", "x-edited"),
    "website": ("error", "edited.html"),
    "lifecycle": ("name", "edited"),
    "logging": ("target", "forms-edit-logging"),
    "tags": ("tags", "edited = 1"),
    "encryption": ("key", "alias/edited"),
}


@pytest.mark.parametrize("kind", EDITS)
def test_editing_a_field_and_undoing_it_restores_any_configuration(person, s3, kind):
    """Unlike an unedited form, this one is written, so it shows whether the parts without a field are kept."""
    bucket, (field, value), edited = new_bucket(s3, f"forms-edit-{kind}"), EDITS[kind], 0

    def meaning(document: dict) -> dict:
        for rule in document.get("CORSRules", ()):
            rule["AllowedMethods"].sort()
        for rule in document.get("Rules", ()):
            conditions = rule.pop("Filter", None) or {"Prefix": rule.pop("Prefix", "")}
            conditions = conditions.get("And", conditions)
            rule["Tags"] = conditions.pop("Tags", None) or [conditions.pop("Tag", None)]
            rule |= {"Prefix": "", **conditions}
        return document

    for before in configure(s3, bucket, kind, range(100, 100 + SEEDS * (3 if kind == "lifecycle" else 1))):
        form = person.open_form(path_of(bucket, kind, before))
        if form is None:
            continue
        person.submit(form, **{field: value})
        between = stored(s3, bucket, kind)
        edited += between != before
        person.submit(person.open_form(path_of(bucket, kind, between)), **{field: form.fields[field]})
        assert meaning(stored(s3, bucket, kind)) == meaning(before)
    assert edited >= 2


@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"lifecycle"}))
def test_saving_the_form_of_an_absent_configuration_creates_none(person, s3, kind):
    bucket = new_bucket(s3, f"forms-absent-{kind}")
    before = stored(s3, bucket, kind)
    assert "done=" in person.submit(person.open_form(path_of(bucket, kind, None))).url
    assert stored(s3, bucket, kind) == before


@pytest.mark.parametrize("kind", KINDS)
def test_change_made_while_a_form_is_open_is_not_overwritten(person, s3, kind):
    bucket = new_bucket(s3, f"forms-conflict-{kind}")
    editor = f"buckets/{bucket}/settings/xml/{BY_NAME[kind].subresource}"
    documents = configure(s3, bucket, kind, range(200))
    first, form = next((one, form) for one in documents if (form := person.open_form(path_of(bucket, kind, one))))
    xml_form = person.open_form(editor)
    second = next(one for one in documents if one != first and person.open_form(path_of(bucket, kind, one)))
    for stale in (form, xml_form):
        page = person.submit(stale)
        assert (page.status_code, "changed by someone else" in page.text) == (409, True)
        assert stored(s3, bucket, kind) == second
    person.submit(form_in(page))  # the second attempt is deliberate
    assert stored(s3, bucket, kind) == first


def policy(effect: str, **more: object) -> str:
    statement = {"Effect": effect, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::forms-policy/*", **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_policies_keep_their_meaning_and_are_not_overwritten(server, person, s3):
    iam, bucket = iam_client(server), new_bucket(s3, "forms-policy")
    root = {"Principal": {"AWS": f"arn:aws:iam::{iam.create_user(UserName='forms')['User']['Arn'].split(':')[4]}:root"}}
    arn = iam.create_policy(PolicyName="forms", PolicyDocument=policy("Allow"))["Policy"]["Arn"]

    def trust(effect: str) -> str:
        return json.dumps(
            {"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": "sts:AssumeRole", **root}]}
        )

    iam.create_role(RoleName="forms", AssumeRolePolicyDocument=trust("Allow"), MaxSessionDuration=5400)
    writers = {
        f"buckets/{bucket}/settings/policy": lambda effect: s3.put_bucket_policy(
            Bucket=bucket, Policy=policy(effect, **root)
        ),
        "people/users/forms/policy?policy=p": lambda effect: iam.put_user_policy(
            UserName="forms", PolicyName="p", PolicyDocument=policy(effect)
        ),
        "people/policies/forms": lambda effect: iam.create_policy_version(
            PolicyArn=arn, PolicyDocument=policy(effect), SetAsDefault=True
        ),
        "people/roles/forms/trust": lambda effect: iam.update_assume_role_policy(
            RoleName="forms", PolicyDocument=trust(effect)
        ),
    }
    for path, write in writers.items():
        write("Allow")
        form = person.open_form(path)
        assert "done=" in person.submit(form, do="save").url
        assert person.open_form(path).fields == form.fields
        write("Deny")
        denying = person.open_form(path).fields
        assert person.submit(form, do="save").status_code == 409, path
        assert person.open_form(path).fields == denying
    assert iam.get_role(RoleName="forms")["Role"]["MaxSessionDuration"] == 5400
    new_policy = person.open_form("people/users/forms/policy")
    assert person.submit(new_policy, policy="p").status_code == 409


HEADERS = {
    "content-type": ("text/plain; charset=utf-8", "a/b;  c=d"),
    "content-disposition": ('attachment; filename="Größe.txt"'.encode().decode("latin-1"), "inline; filename=\xe9"),
    "content-encoding": ("gzip", "identity"),
    "expires": ("0", "Thu, 01 Jan 2099 00:00:00 GMT"),
    "x-amz-website-redirect-location": ("/other",),
    "x-amz-storage-class": ("STANDARD_IA",),
    "x-amz-server-side-encryption": ("AES256", "aws:kms", "aws:kms:dsse"),
    "x-amz-meta-subject": ("=?windows-874?B?ysfRyrTV?=", "=?UTF-8?B?YQ==?=", "=?utf-8?q?=C3=A9?=", "", "a\tb"),
    "x-amz-meta-name": ("Zoë 人事".encode().decode("latin-1"), "caf\xe9", '<&">'),
    "x-amz-meta-cache-control": ("user's",),
    "x-amz-meta-x-amz-meta-twice": ("1",),
}


@pytest.mark.parametrize("seed", range(SEEDS))
def test_object_forms_change_only_edited_fields(server, person, s3, seed):
    rng, raw, key = Random(seed), server.raw(), f"k{seed}"
    headers = {name: rng.choice(values) for name, values in HEADERS.items() if rng.random() < 0.6}
    with raw.connect() as connection:  # the signers of boto3 and RawClient do not sign arbitrary bytes
        keys = sigv4.Credentials(DEVELOPMENT.access_key, DEVELOPMENT.secret_key, "us-east-1")
        target, named = f"/forms-logs/{key}", {"host": f"{raw.host}:{raw.port}", **headers}
        signed = sigv4.sign(keys, "PUT", target, named, time(), sigv4.UNSIGNED_PAYLOAD)
        connection.send_head("PUT", target, {**signed, "content-length": "0"})
        assert connection.answer().status == 200
    s3.put_object_tagging(Bucket="forms-logs", Key=key, Tagging={"TagSet": tags(rng)})

    def state() -> dict:
        found = raw.call("HEAD", f"/forms-logs/{key}").headers
        listed = s3.get_object_tagging(Bucket="forms-logs", Key=key)["TagSet"]
        return {name: found[name] for name in found if name in HEADERS or "-meta-" in name} | {
            f"tag {tag['Key']}": tag["Value"] for tag in listed
        }

    expected = state()
    for part, added in (("/metadata", "x-amz-meta-added"), ("/tags", "tag added")):
        form = person.open_form(f"buckets/forms-logs/object?key={key}", part)
        assert "done=" in person.submit(form).url
        assert state() == expected
        rows = {"name": [*form.fields["name"], "added"], "value": [*form.fields["value"], "1"]}
        assert "done=" in person.submit(form, **rows).url
        expected[added] = "1"
        assert state() == expected
        assert person.submit(form).status_code == 409
        assert state() == expected


def test_invalid_tag_is_reported_in_its_form(person, s3):
    s3.put_object(Bucket="forms-logs", Key="tagged")
    form = person.open_form("buckets/forms-logs/object?key=tagged", "/tags")
    page = person.submit(form, name=["aws:reserved"], value=["typed"])
    assert page.status_code == 400
    assert form_in(page, "/tags").fields["value"][0] == "typed"


def test_editing_one_limit_keeps_the_others_exactly(server, person, s3):
    path, rng = f"buckets/{new_bucket(s3, 'forms-limits')}/settings/limits", Random(1)
    for _ in range(SEEDS):
        size = rng.randrange(1, 1 << 12) << rng.randrange(30)
        stale = person.open_form(path)
        assert "done=" in person.submit(stale, bytes=str(size), objects="").url
        assert "done=" in person.submit(person.open_form(path), objects="7").url
        assert parse_size(person.open_form(path).fields["bytes"][0]) == size
        assert person.submit(stale).status_code == 409
