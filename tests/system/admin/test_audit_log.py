"""The audit log alone shows who changed what, on a server and on a cluster."""

import json
from contextlib import contextmanager

import pytest
import requests

from tests.support.admin_api import ask
from tests.support.cluster import local_cluster
from tests.support.console_user import Person
from tests.support.identity.access_paths import Paths
from tests.support.identity.iam_users import web_sign_in
from tests.support.identity.oidc_issuer import Issuer
from tests.support.server import Server, sdk_client
from tests.support.shell import Shell
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

POLICY = "arn:aws:iam::aws:policy/AdministratorAccess"


@contextmanager
def started(kind, root):
    settings = {"ZAPFS_AUDIT_FILE": str(root / "audit"), "ZAPFS_AUDIT_S3": "true"}
    if kind == "server":
        with Server(root / "data", workers=1, dev=True, environment=settings) as server:
            yield server, server
        return
    with local_cluster.running(root / "data", environment=settings):
        kept = json.loads((root / "data/cluster.json").read_text())
        ports = {
            f"{name}_port": kept["ports"][f"gateway-1.{bind}_bind"] for name, bind in (("s3", "s3"), ("admin", "ops"))
        }
        console = Server(root / "data", admin_port=kept["ports"]["manager-1.admin_bind"])
        yield console, Server(root / "data", credentials=Credentials(kept["access_key"], kept["secret_key"]), **ports)


def client(service, server, access_key, secret_key, token=None):
    keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key, "aws_session_token": token}
    return sdk_client(service, endpoint_url=server.endpoint, region_name="us-east-1", **keys)


class Site:
    """An installation whose `server` and `s3` act as the administrator ann."""

    def __init__(self, console, server):
        self.console = console
        self.path = server.data_dir.parent / "audit"
        self.iam = client("iam", server, server.credentials.access_key, server.credentials.secret_key)
        self.arn = self.iam.create_user(UserName="ann")["User"]["Arn"]
        self.iam.attach_user_policy(UserName="ann", PolicyArn=POLICY)
        key = self.iam.create_access_key(UserName="ann")["AccessKey"]
        self.key = Credentials(key["AccessKeyId"], key["SecretAccessKey"])
        self.server = Server(
            server.data_dir, credentials=self.key, s3_port=server.s3_port, admin_port=server.admin_port
        )
        self.s3 = self.server.client()
        wait_until(lambda: ask(self.server, "GET", "/v1/jobs")[0] == 200)
        self.s3.create_bucket(Bucket="team")

    def lines(self, action, text=""):
        lines = self.path.read_text().split("\n")[:-1] if self.path.exists() else []
        return [json.loads(line) for line in lines if f'"action":"{action}"' in line and text in line]

    def line(self, action, text=""):
        wait_until(lambda: self.lines(action, text))
        return self.lines(action, text)[0]


@pytest.fixture(scope="module", params=["server", pytest.param("cluster", marks=pytest.mark.cluster)])
def site(request, tmp_path_factory):
    with started(request.param, tmp_path_factory.mktemp("audit")) as nodes:
        yield Site(*nodes)


def test_folder_deletions_name_their_person_and_prefix(site, tmp_path):
    for folder in ("console", "job", "cli"):
        site.s3.put_object(Bucket="team", Key=f"by-{folder}/a", Body=b"")
    person = Person(site.console, site.key)
    wait_until(lambda: person.get("buckets/team").ok)  # a manager learns from a heartbeat that the gateway is ready
    person.fill("team/delete/start", prefix="", folder="by-console/").raise_for_status()
    ask(site.server, "POST", "/v1/jobs", b'{"operation": "delete", "bucket": "team", "prefixes": ["by-job/"]}')
    Shell(site.server, tmp_path).aws("s3", "rm", "--recursive", "s3://team/by-cli/")
    assert site.line("DeleteObject", "team/by-cli/a")["person"] == "ann"
    for prefix in ("by-console/", "by-job/"):
        begun = site.line("admin:CreateJob", prefix)
        job = begun["result"]["id"]
        ended = site.line("admin:FinishJob", job)
        assert (begun["person"], ended["person"], begun["parameters"]["prefixes"]) == ("ann", "ann", [prefix])
        assert ended["result"] == {"id": job, "state": "succeeded", "counts": {"deleted": 1}}
        assert ask(site.server, "GET", f"/v1/jobs/{job}")[1]["prefixes"] == [prefix]
    assert len(ask(site.server, "GET", "/v1/audit?resource=by-job&caller=ann&action=Job")[1]["lines"]) == 2


def test_bulk_deletion_has_every_key_with_its_outcome(site):
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::team/kept"}
    policy = json.dumps({"Statement": [denial]})
    site.s3.put_bucket_policy(Bucket="team", Policy=policy)
    assert site.line("PutBucketPolicy")["parameters"] == {"document": policy}
    outcomes = {f"bulk/{number}": "deleted" for number in range(999)} | {"kept": "AccessDenied"}
    site.s3.delete_objects(Bucket="team", Delete={"Objects": [{"Key": key} for key in outcomes], "Quiet": True})
    site.line("DeleteObjects", "kept")
    logged = [each for line in site.lines("DeleteObjects") for each in line["parameters"]["objects"]]
    assert {each["key"]: each["outcome"] for each in logged} == outcomes


def test_forms_copies_and_renames(site):
    form = site.s3.generate_presigned_post("team", "a ü")
    assert requests.post(form["url"], form["fields"], files={"file": b"x"}, timeout=30).status_code == 204
    site.s3.copy_object(Bucket="team", Key="copy", CopySource="team/a ü")
    site.s3.rename_object(Bucket="team", Key="renamed", RenameSource="copy")
    posted = site.line("PostObject")
    assert (posted["arn"], posted["resource"], posted["parameters"]) == (site.arn, "arn:aws:s3:::team/a ü", {})
    assert site.line("CopyObject")["parameters"] == {"x-amz-copy-source": "team/a ü"}
    assert site.line("RenameObject")["parameters"] == {"x-amz-rename-source": "copy"}


def test_chained_sessions_lead_to_their_user_and_reveal_no_secret(site):
    trusted = {"Effect": "Allow", "Principal": {"AWS": site.arn.split(":")[4]}, "Action": "sts:AssumeRole"}
    trust = json.dumps({"Version": "2012-10-17", "Statement": [trusted]})
    role = site.iam.create_role(RoleName="ops", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    site.iam.attach_role_policy(RoleName="ops", PolicyArn=POLICY)
    keys, secrets = [site.key.access_key, site.key.secret_key], [site.key.secret_key]
    for _ in range(2):
        issued = client("sts", site.server, *keys).assume_role(RoleArn=role, RoleSessionName="bob")["Credentials"]
        keys = [issued[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
        secrets += keys[1:]
    client("s3", site.server, *keys).put_object(Bucket="team", Key="chained", Body=b"")
    assert site.line("PutObject", "chained")["person"] == "ann"
    assert site.line("sts:AssumeRole", keys[0])["parameters"]["RoleArn"] == role
    assert site.line("iam:AttachUserPolicy")["parameters"] == {"UserName": "ann", "PolicyArn": POLICY}
    assert site.line("iam:CreateAccessKey", site.key.access_key)["person"] == "root"
    assert [secret for secret in secrets if secret in site.path.read_text()] == []


def test_failed_sign_in_names_only_an_existing_key(site):
    for typed in ("misplaced-secret", site.key.access_key):
        form = {"access_key": typed, "secret_key": "wrong-secret"}
        requests.post(f"{site.console.console}/console/sign-in", form, timeout=30)
    assert site.line("admin:SignIn", "SignatureDoesNotMatch")["parameters"] == {"access_key": site.key.access_key}
    assert "-secret" not in site.path.read_text()


@pytest.mark.parametrize("site", ["server"], indirect=True)
def test_sign_ins_and_keys_of_an_external_person(site):
    with Issuer() as issuer:
        provider = issuer.url.partition("//")[2]
        site.iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=["app"])
        group = {"name": "staff", "external": [f"{provider}:groups=staff"]}
        ask(site.server, "POST", "/v1/iam/groups", json.dumps(group).encode())
        site.iam.attach_group_policy(GroupName="staff", PolicyArn=POLICY)
        assert web_sign_in(site.server, issuer.token(sub="stranger", groups=[])) == ()
        session = web_sign_in(site.server, token := issuer.token(sub="member", groups=["staff"]))
    key = Paths(site.server, None, "", session).admin("iam/own-keys", {"name": "rclone", "days": 1})
    client("s3", site.server, key["access_key"], key["secret_key"]).delete_object(Bucket="team", Key="by-key")
    refused, admitted = (site.line("sts:AssumeRoleWithWebIdentity", text) for text in ("stranger", session[0]))
    assert (refused["status"], refused["person_subject"]) == (403, "stranger")
    for line in (admitted, site.line("DeleteObject", "by-key")):
        assert (line["person_provider"], line["person_subject"]) == (provider, "member")
    assert [secret for secret in (token, *session[1:], key["secret_key"]) if secret in site.path.read_text()] == []
