"""An init job grants no more access to taken-over or migrated buckets than it did with MinIO and its current client,
and does not prevent the return to ZapFS after a rollback."""

import io
import json
import os
import re
import shlex
import subprocess
import urllib.error
import urllib.request
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from app.cli import main
from app.core.policy import minio_syntax
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer, mc_program
from tests.support.minio.minio_volume import NO_KMS, files_of, listed_versions
from tests.support.minio.takeover import delete_minio_files, refusal, server_on
from tests.support.remotes.migrating import Operator
from tests.support.server import clean_environment, sdk_client
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

BUCKETS = ("app", "empty", "history", "open")
LONG_KEY = "a-key-of-more-than-twenty-characters"
CALLERS = (
    *(Credentials(name, f"{name}-secret") for name in ("web", "reader", "limited", "off", "service", LONG_KEY)),
    Credentials("reader", "other-secret"),
)
JOB = f"""\
alias set s {{keys}}
policy set public s/app
policy set public s/empty
policy set download s/history
policy set upload s/open
policy set download s/open
policy download s/app/folder
policy --recursive set public s/app
policy set-json everyone.json s/app
anonymous set-json marked.json s/app
anonymous set-json acl.json s/app
admin policy create s narrow star.json
admin policy set s readwrite user=web
admin policy set s readwrite group=team
admin policy set s readwrite user=limited
admin policy add s fresh app.json
admin policy attach s fresh --user web
admin policy add s narrow app.json
admin policy create s narrow marked-app.json
admin user svcacct add s --access-key service --secret-key service-secret
admin user svcacct add s reader --access-key {LONG_KEY} --secret-key {LONG_KEY}-secret
admin accesskey create s reader --access-key service --secret-key service-secret --comment text
--config-folder {{config}} anonymous set public s/app
anonymous set public local/app
alias set second {{keys}} S3v4
anonymous set public second/app
alias set third {{keys}} --lookup auto
anonymous set public third/app
config host add old {{keys}}
anonymous set public old/app
anonymous set-json everyone.json old/app
admin policy attach old readwrite --user web
admin policy detach old denial --user limited
admin group add old readers web
admin group rm old denied reader
admin user enable old off
admin user add old off off-secret
admin user add old reader other-secret
admin user svcacct add old reader --access-key service --secret-key service-secret
"""
REPEATABLE_JOB = """\
mb -p s/app s/empty s/open s/history
version enable s/history
cp own.json s/open/folder/key
anonymous set download s/open
policy set public s/app
ilm rule add --expire-days 900 --prefix tmp/ s/open
admin user add s web web-secret
admin policy create s application app.json
admin group add s team web
admin policy attach s application --group team
"""


def policy(effect, bucket, **more):
    statement = {
        "Effect": effect,
        "Action": ["s3:*"],
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    made = tmp_path_factory.mktemp("job")
    files = {
        "app.json": policy("Allow", "app"),
        "marked-app.json": "\ufeff" + policy("Allow", "app"),
        "acl.json": policy(
            "Allow", "app", Principal="*", Action=["s3:GetObject", "s3:PutObjectAcl"], Resource="arn:aws:s3:::app/*"
        ),
        "star.json": policy("Allow", "app", Resource="*"),
        "own.json": policy("Allow", "own"),
        "denial.json": policy("Deny", "history"),
        "everyone.json": policy("Allow", "app", Principal={"AWS": ["*"]}),
        "marked.json": "\ufeff" + policy("Allow", "app", Principal={"AWS": ["*"]}),
    }
    for name, text in files.items():
        (made / name).write_text(text)
    return made


@pytest.fixture(autouse=True)
def _client_environment(directory, tmp_path, monkeypatch):
    monkeypatch.chdir(directory)
    monkeypatch.setenv("MC_CONFIG_DIR", str(tmp_path / "config"))


def fill(minio):
    s3 = minio.client()
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="history", VersioningConfiguration={"Status": "Enabled"})
    for bucket in ("app", "history", "open"):
        s3.put_object(Bucket=bucket, Key="folder/key", Body=b"private")
    s3.delete_object(Bucket="history", Key="folder/key")
    for line in (
        *(f"admin user add @ {name} {name}-secret" for name in ("web", "reader", "limited", "off")),
        "anonymous set download @/open",
        "admin policy create @ narrow own.json",
        "admin policy create @ denial denial.json",
        "admin policy attach @ narrow --user web",
        "admin policy attach @ readwrite denial --user limited",
        "admin group add @ team web",
        "admin group add @ readers reader off",
        "admin group add @ denied reader",
        "admin policy attach @ readwrite --group readers",
        "admin policy attach @ denial --group denied",
        "admin user disable @ off",
    ):
        minio.mc(*line.replace("@", ALIAS).split())


def check_known_syntax(minio):
    """MinIO accepts everything that the tables list."""
    s3_actions = sorted(minio_syntax.OBJECT_ACTIONS | minio_syntax.BUCKET_ACTIONS)
    allowed = {"Effect": "Allow", "Resource": ["arn:aws:s3:::own", "arn:aws:s3:::own/*"]}
    statements = [allowed | {"Action": s3_actions}, {"Effect": "Allow", "Action": sorted(minio_syntax.ADMIN_ACTIONS)}]
    for key, actions in minio_syntax.ACTIONS_BY_KEY.items():
        condition = {"Null": {f"{key}/name" if key.endswith("Tag") else key: "true"}}
        statements.append(allowed | {"Action": sorted(actions), "Condition": condition})
    (minio.directory / "known.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    minio.mc("admin", "policy", "create", ALIAS, "known", "known.json")
    minio.mc("admin", "policy", "rm", ALIAS, "known")


def job_lines(server, config):
    return JOB.format(keys=keys_of(server), config=config).splitlines()


def keys_of(server):
    return f"{server.endpoint} {ROOT_KEYS.access_key} {ROOT_KEYS.secret_key}"


def anonymous(server, method, path):
    request = urllib.request.Request(f"{server.endpoint}/{path}", b"x" if method == "PUT" else None, method=method)
    try:
        with urllib.request.urlopen(request):
            return True
    except urllib.error.HTTPError as error:
        return error.code != 403


def may_list(client, bucket):
    try:
        client.list_objects_v2(Bucket=bucket)
    except ClientError:
        return False
    return True


def access(server):
    """The requests that are allowed."""
    probes = (("GET", ""), ("GET", "/folder/key"), ("DELETE", "/folder/absent"))
    allowed = {(name, *probe) for name in BUCKETS for probe in probes if anonymous(server, probe[0], name + probe[1])}
    clients = {keys: server.client(keys) for keys in CALLERS}
    return allowed | {(name, keys) for name in BUCKETS for keys in CALLERS if may_list(clients[keys], name)}


def mc(line):
    return main(["mc", *shlex.split(line)])


@pytest.fixture(scope="module")
def with_minio(directory):
    """The exit codes of the job with MinIO's programs, and the access afterwards."""
    with MinioServer(directory, **NO_KMS) as minio:
        fill(minio)
        check_known_syntax(minio)
        environment = clean_environment(MC_CONFIG_DIR=str(directory / "real"), MC_UPDATE="off")
        environment["MC_HOST_local"] = minio.endpoint  # as by default, it has no credentials
        codes = [
            subprocess.run(
                [mc_program(), *shlex.split(line)], cwd=directory, env=environment, capture_output=True, check=False
            ).returncode
            for line in job_lines(minio, directory / "real")
        ]
        return codes, access(minio)


@pytest.fixture(scope="module")
def server(directory, with_minio):
    declared = {"ZAPFS_BUCKETS": "app,empty", "ZAPFS_ANONYMOUS_ACCESS": "app:public,empty:public"}  # Bitnami's
    with server_on(directory / "drive", **declared) as started:
        yield started


def test_repeated_job_has_the_effect_that_it_had_with_minio(server, with_minio, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("MINIO_ROOT_USER", ROOT_KEYS.access_key)
    monkeypatch.setenv("MINIO_ROOT_PASSWORD", ROOT_KEYS.secret_key)
    monkeypatch.setenv("MINIO_API_PORT_NUMBER", str(server.s3_port))
    wait_until(lambda: Operator(server).request("GET", "/v1/migrations/minio")["state"] == "finished")
    codes, allowed = with_minio
    for line, code in zip(job_lines(server, tmp_path / "config"), codes, strict=True):
        defines_alias = line.startswith(("alias", "config"))
        assert mc(line) == (0 if defines_alias else code), line
        is_harmless = defines_alias or line in ("policy set download s/open", "admin policy attach s fresh --user web")
        assert ("was taken over or migrated" in capsys.readouterr().err) != is_harmless, line
    assert access(server) == allowed


def test_job_with_an_alias_that_minio_rejects_destroys_no_data(server, tmp_path, capsys):
    assert mc(f"config host add old {keys_of(server)}") == 0
    refused = (
        "rm -r --force old/app",
        "rb --force old/app",
        "ilm add --expire-days 1 old/app",
        "version suspend old/history",
    )
    for line in (*refused, "cp own.json old/app/folder/key"):
        assert mc(line) == (line in refused), line
        assert "mc alias set old" in capsys.readouterr().err, line
    s3 = server.client(ROOT_KEYS)
    assert s3.get_object(Bucket="app", Key="folder/key")["Body"].read() == b"private"
    assert mc("cp own.json old/app/seed") == mc(f"alias set s {keys_of(server)}") == 0
    assert mc("rm s/app/seed") == 1
    (tmp_path / "config/zapfs-older-command").unlink()
    assert mc("rm s/app/seed") == 0
    assert mc("mb old/scratch") == mc("cp own.json old/scratch") == mc("rb --force old/scratch") == 0


@pytest.mark.parametrize(
    ("job", "code"),
    [
        ("ilm add --id x --expiry-days 1 s/app", 1),
        ("ilm import s/app", 1),
        ("remove --recursive --force s/app", 1),
        ("rm ---recursive ---force s/app", 1),
        ("mirror --overwrite seed s/app/folder", 0),
        ("put --attr a=b seed/key s/app/folder/key", 0),
        ("get seed/key s/app/folder/key", 0),
        ("anonymous set-json service.json s/app", 1),
        ("admin bucket quota s/app --hard 1GB && anonymous set download s/app", 1),
        ("admin policy add s elsewhere own.json && anonymous set public s/app", 1),
        ("admin policy add s elsewhere own.json && alias set s {keys} && anonymous set public s/app", 1),
        ("config host add old {keys} && anonymous set public s/app", 1),
        ("admin policy add s elsewhere own.json && rm s/app/folder/key", 1),
    ],
)
def test_job_that_failed_or_stopped_with_minio_changes_neither_access_nor_data(
    server, directory, monkeypatch, job, code
):
    (directory / "seed").mkdir(exist_ok=True)
    (directory / "seed/key").write_text("initial")  # as long as the object
    os.utime(directory / "seed/key", (1e9, 1e9))
    document = json.loads((directory / "everyone.json").read_text())
    document["Statement"].append(document["Statement"][0] | {"Principal": {"Service": "cloudfront.amazonaws.com"}})
    (directory / "service.json").write_text(json.dumps(document))
    rule = {"ID": "due", "Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01"}}
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(json.dumps({"Rules": [rule]}).encode())))
    *earlier, last = (f"alias set s {keys_of(server)}", *job.format(keys=keys_of(server)).split(" && "))
    assert [mc(line) for line in (*earlier, last)] == [0] * len(earlier) + [code]
    assert server.client(ROOT_KEYS).get_object(Bucket="app", Key="folder/key")["Body"].read() == b"private"
    assert not anonymous(server, "GET", "app/folder/key")


def test_final_asterisk_grants_no_listing_as_with_minio(server):
    assert mc(f"alias set s {keys_of(server)}") == mc("anonymous set download s/empty/*") == 0
    assert (anonymous(server, "GET", "empty"), mc("anonymous set none s/empty/*")) == (False, 0)


def test_new_buckets_and_grants_that_exist_already_work_as_before(server, capsys):
    for line in 2 * (
        f"config host add old {keys_of(server)}",
        "mb -p old/own",
        "cp own.json old/own/seed",
        "policy set public old/own",
        "admin user add old owner owner-secret",
        "admin policy add old owner own.json",
        "admin policy set old owner user=owner",
        "admin user add old reader reader-secret",
        "admin policy set old readwrite group=readers",
        "admin group add old readers reader",
        "anonymous set download old/open",
    ):
        assert (mc(line), capsys.readouterr().err) == (0, ""), line
    assert anonymous(server, "PUT", "own/written")
    assert may_list(server.client(Credentials("owner", "owner-secret")), "own")


def test_migration_protects_uncopied_objects_and_only_current_commands_publish_them(server, tmp_path, capsys):
    operator = Operator(server)
    with MinioServer(tmp_path / "source") as source:
        source.client().create_bucket(Bucket="moved")
        source.client().put_object(Bucket="moved", Key="key", Body=b"private")
        assert mc(f"alias set source {keys_of(source)}") == mc("policy set public source/moved") == 0
        assert "does not report" in capsys.readouterr().err
        assert not anonymous(source, "GET", "moved/key")

        operator.add_remote("old", source.endpoint, ROOT_KEYS)
        operator.start("moved", paused=True)
        assert mc(f"alias set s {keys_of(server)}") == mc("policy set public s/moved") == 0
        assert "use `mc anonymous set`" in capsys.readouterr().err
        assert mc("anonymous set download s/moved//") == 1
        assert not anonymous(server, "GET", "moved/key")
        assert mc("anonymous set download s/moved") == 0
        assert anonymous(server, "GET", "moved/key")
        assert mc("policy set none s/moved") == 0
        assert not anonymous(server, "GET", "moved/key")


def test_setup_keeps_its_access_and_data_through_takeover_rollback_and_return(tmp_path, directory):
    minio = MinioServer(tmp_path, **NO_KMS)
    volume = tmp_path / "drive"
    server = server_on(tmp_path / "other-disk", ZAPFS_MINIO_TAKEOVER="false", ZAPFS_MINIO_TAKEOVER_FROM=str(volume))

    def job_with_minio():
        for line in REPEATABLE_JOB.splitlines():
            words = [re.sub("^s(?=/|$)", ALIAS, word) for word in line.split()]
            minio.mc(*(str(directory / word) if word.endswith(".json") else word for word in words))
        return access(minio)

    def job_with_zapfs():
        for line in (f"alias set s {keys_of(server)}", *REPEATABLE_JOB.splitlines()):
            assert mc(line) == 0, line
        return access(server)

    with minio:
        allowed = job_with_minio()
        assert {("open", "GET", "/folder/key"), ("app", CALLERS[0])} <= allowed
        assert ("app", "GET", "/folder/key") not in allowed
        for body in (b"A", b"B", b"C"):
            minio.client().put_object(Bucket="history", Key="key", Body=body)
        minio.client().delete_object(Bucket="history", Key="key")
        versions = listed_versions(minio.client(), "history")
        keys = {"aws_access_key_id": "web", "aws_secret_access_key": "web-secret"}
        sts = sdk_client("sts", endpoint_url=minio.endpoint, region_name="us-east-1", **keys)
        sts.assume_role(RoleArn="arn:minio:iam:::role/any", RoleSessionName="console")
        check = server.launch_raw([*server.command()[len(server.zapfs) :], "--check-takeover"], 120)
        assert (check.returncode, "4 buckets, 5 versions" in check.stdout) == (0, True), check
        assert "temporary credentials" in check.stdout
        assert not server.data_dir.exists()
    before = files_of(volume)

    with closing(server):
        server.start()
        assert job_with_zapfs() == allowed
        server.client().put_object(Bucket="app", Key="written", Body=b"only in ZapFS")
        server.stop()
        assert files_of(volume) == before
        with minio:
            assert job_with_minio() == allowed
        operator = Operator(server.start())
        assert job_with_zapfs() == allowed
        assert listed_versions(operator.s3, "history") == versions
        older = operator.s3.list_object_versions(Bucket="history", KeyMarker="key", VersionIdMarker=versions[0][4])
        assert [row["VersionId"] for row in older["Versions"]] == [row[4] for row in versions[1:3]]
        wait_until(lambda: operator.request("GET", "/v1/migrations/minio")["state"] == "finished")
        assert "incomplete" not in str(operator.request("GET", "/v1/migrations/minio")["remarks"])
        server.stop()

        with minio:
            minio.mc("anonymous", "set", "public", f"{ALIAS}/app")
            minio.mc("admin", "user", "add", ALIAS, "web", "another-secret")
        output = refusal(server)
        assert re.findall("^  (.*)", output, re.MULTILINE) == [
            "iam/users/web/identity was changed",
            "the Policy setting of bucket app was added",
        ]
        server.environment["ZAPFS_MINIO_TAKEOVER_ACCEPT"] = re.search(r"_ACCEPT=(\w+)", output)[1]
        server.start()
        assert (delete_minio_files(server, "--force")[0], files_of(volume)) == (0, {})
        assert access(server) == allowed
        assert Operator(server).read("app", "written") == b"only in ZapFS"
