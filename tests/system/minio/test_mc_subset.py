"""The subset of `mc` has the exit codes and effects of MinIO's client. Each runs the same script on its own server."""

import json
import shlex
import subprocess
import urllib.request

import pytest
from botocore.exceptions import ClientError

from app.cli import main
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer, mc_program
from tests.support.server import Server, clean_environment

SCRIPT = """\
alias set s {url} {user} wrong-secret
alias set s {url} {user} {secret}
ready s
mb s/one s/two/folder
mb s/one s/three
mb s/one --ignore-existing --region us-east-1
mb s/Bad_Name
mb --with-lock s/locked
retention set --default governance 1d s/locked
ls s/absent
ls s unknown
ls unknown/one
ls s/one/absent
stat s/one
stat s/absent
stat s/one/absent
cp seed/a.json s/one
cp seed/a.json s/one/renamed --attr 'Cache-Control=no-cache;color=red'
cp seed/a.json s/two/folder
cp seed s/one
cp absent s/one
cp -r seed s/one/x
cp --recursive seed/ s/one/xy
cp -r s/one/x/ s/two/copy/
cp s/one/renamed fetched
cp fetched s/two/
mirror seed s/three
mirror s/three/absent saved
rm s/one/absent
rm -r s/one/x
rm -r --force s/one/x/
rm -r --force s/one/xy/su
rm -r --force s/absent
rm s/one/a.json
version enable s/three
rm s/three/a.json
rb s/three
rb --force s/three
rb --force s/absent
rb s/absent
version enable s/two
anonymous set public s/one
anonymous set download s/one
anonymous set download s/two/a
anonymous set public s/two/b
anonymous set download s/two/c
anonymous set none s/two/c
anonymous set public s/locked
anonymous set private s/locked
anonymous set open s/one
share download s/one/absent
ilm rule ls s/one
ilm rule add --expire-days 7 --prefix tmp/ s/one
ilm rule ls s/one
tag set s/one a=b&c=d
quota set s/one --size 1GB
admin info s
admin user info s app
admin user add s app app-secret-1
admin user add s other short
admin user list s
admin policy create s reader policy.json
admin policy attach s reader --user app
admin policy attach s reader --user=app
admin policy attach s absent --user app
admin group add s team app
admin user svcacct add s app --access-key service --secret-key service-secret
admin user svcacct info s service
alias set app {url} service service-secret
cat app/two/fetched
mb app/denied
admin user disable s app
"""
ALLOWED = {"Effect": "Allow", "Action": ["s3:Get*", "s3:ListBucket"], "Resource": ["arn:aws:s3:::two*"]}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with Server(
        tmp_path_factory.mktemp("mc") / "data", credentials=ROOT_KEYS, arguments=["--minio-compatibility=true"]
    ) as up:
        yield up


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    (tmp_path / "seed/sub").mkdir(parents=True)
    for name in ("policy.json", "seed/a.json", "seed/sub/b c+é.png"):
        (tmp_path / name).write_text(json.dumps({"Version": "2012-10-17", "Statement": [ALLOWED]}))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MC_CONFIG_DIR", str(tmp_path / "config"))


def mc(line):
    return main(["mc", *shlex.split(line)])


def exit_codes(run, url):
    values = {"url": url, "user": ROOT_KEYS.access_key, "secret": ROOT_KEYS.secret_key}
    return {(number, line): run(line.format(**values)) for number, line in enumerate(SCRIPT.splitlines())}


def contents(client):
    found = set()
    for bucket in (each["Name"] for each in client.list_buckets()["Buckets"]):
        found.add((bucket, client.get_bucket_versioning(Bucket=bucket).get("Status")))
        for entry in client.list_objects_v2(Bucket=bucket).get("Contents", ()):
            head = client.head_object(Bucket=bucket, Key=entry["Key"]) if entry["Size"] else {}
            metadata = str(head.get("Metadata")).lower()
            found.add((bucket, entry["Key"], metadata, *map(head.get, ("ETag", "ContentType", "CacheControl"))))
        found |= grants(client, bucket)
    return found


def grants(client, bucket):
    try:
        statements = json.loads(client.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]
    except ClientError as error:
        return {(bucket, error.response["Error"]["Code"])}
    return {
        (action, resource, prefix)
        for each in statements
        for action in each["Action"]
        for resource in each["Resource"]
        for prefix in each.get("Condition", {}).get("StringEquals", {}).get("s3:prefix", [None])
    }


def test_script_has_the_exit_codes_and_effects_of_minios_client(store, tmp_path):
    def real(line):
        environment = clean_environment(MC_CONFIG_DIR=str(tmp_path / "real"), MC_UPDATE="off")
        return subprocess.run(
            [mc_program(), *shlex.split(line)], env=environment, capture_output=True, check=False
        ).returncode

    codes = exit_codes(mc, store.endpoint)
    with MinioServer(tmp_path / "minio") as minio:
        assert codes == exit_codes(real, minio.endpoint)
        assert contents(store.client()) == contents(minio.client())


def test_commands_of_older_releases_work_and_links_open(store, capsys):
    for line in (
        f"--quiet config host add --api s3v4 s {store.endpoint} {ROOT_KEYS.access_key} {ROOT_KEYS.secret_key}",
        "mb -p s/older",
        "policy download s/older/open",
        "admin user add s older older-secret",
        "admin policy set s readwrite user=older",
        "cp -r seed/sub/ policy.json s/older/",
        "cp policy.json s/older/open/",
        "share download --expire 1h30m 's/older/b c+é.png'",
    ):
        assert mc(line) == 0, line
    for url in (capsys.readouterr().out.split()[-1], f"{store.endpoint}/older/open/policy.json"):
        with urllib.request.urlopen(url) as response:
            assert json.load(response)["Statement"] == [ALLOWED]
    store.client().put_object(Bucket="older", Key="a/../../outside")
    assert mc("mirror s/older seed") == 1
    assert "would be written outside" in capsys.readouterr().err
    assert mc("rb --force s/older") == 0


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("admin config set s api", "variables"),
        ("admin heal s", "zapfs admin"),
        ("rm -r --force --older-than 7d s/one", "`mc rm --older-than` is not"),
        ("mb unknown/one", "mc alias set"),
        ("cp policy.json unknown/one/", "mc alias set"),
    ],
)
def test_anything_else_fails_and_names_the_alternative(line, advice, capsys):
    assert mc(line) == 1
    assert advice in capsys.readouterr().err
