"""OpenTofu and the AWS provider, from conda-forge, with the configuration in docs/reference/compatibility.md."""

import re
import subprocess

import pytest

from tests.support.fetched import fetch_from_conda_forge
from tests.support.server import ROOT, Server, clean_environment

pytestmark = pytest.mark.timeout(1200)
RESOURCES = """
terraform {
  required_providers { aws = { source = "registry.terraform.io/hashicorp/aws" } }
}
resource "aws_s3_bucket" "photos" {
  bucket        = "photos"
  force_destroy = true
  tags          = { team = "design" }
}
resource "aws_s3_bucket_versioning" "photos" {
  bucket = aws_s3_bucket.photos.id
  versioning_configuration { status = "Enabled" }
}
resource "aws_iam_user" "app" {
  name          = "app"
  force_destroy = true
}
resource "aws_iam_access_key" "app" { user = aws_iam_user.app.name }
resource "aws_iam_user_policy" "app" {
  user   = aws_iam_user.app.name
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "s3:*", Resource = "${aws_s3_bucket.photos.arn}/*" }]
  })
}
"""


def test_buckets_and_users_are_created_without_drift_and_destroyed(tmp_path):
    program = fetch_from_conda_forge("opentofu ==1.11.5") / "bin/tofu"
    plugins = fetch_from_conda_forge("terraform-provider-aws ==6.46.0") / "plugins"
    (documented,) = re.findall(r"```hcl\n(.*?)```", (ROOT / "docs/reference/compatibility.md").read_text(), re.DOTALL)
    with Server(tmp_path / "data", dev=True) as server:
        s3, keys = server.client(), server.credentials
        environment = clean_environment(
            HOME=str(tmp_path),
            AWS_ACCESS_KEY_ID=keys.access_key,
            AWS_SECRET_ACCESS_KEY=keys.secret_key,
            AWS_MAX_ATTEMPTS="1",
        )

        def tofu(*arguments):
            command = [program, *arguments, "-no-color", "-input=false"]
            subprocess.run(command, cwd=tmp_path, env=environment, check=True, timeout=180)

        s3.create_bucket(Bucket="state")
        (tmp_path / "main.tf").write_text(documented.replace("http://127.0.0.1:8082", server.endpoint) + RESOURCES)
        tofu("init", f"-plugin-dir={plugins}")
        tofu("apply", "-auto-approve")
        assert s3.get_bucket_tagging(Bucket="photos")["TagSet"] == [{"Key": "team", "Value": "design"}]
        tofu("plan", "-detailed-exitcode")
        s3.put_object(Bucket="photos", Key="unmanaged")
        server.admin("key", "create", "app")
        tofu("destroy", "-auto-approve")
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["state"]
        assert '"users": []' in server.admin("user", "list", "--json")
