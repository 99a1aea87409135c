"""IAM users on a real server."""

import json
import re
from typing import Any
from urllib.parse import urlencode

import urllib3

from tests.support.server import DEVELOPMENT, Server, sdk_client
from tests.support.wire.signer import Credentials

_FORM = {"content-type": "application/x-www-form-urlencoded"}


def iam_client(server: Server) -> Any:
    keys = {"aws_access_key_id": DEVELOPMENT.access_key, "aws_secret_access_key": DEVELOPMENT.secret_key}
    return sdk_client("iam", endpoint_url=server.endpoint, region_name="us-east-1", **keys)


def user_with_policy(server: Server, name: str, *allowed: dict) -> Credentials:
    """The key of a new user with these Allow statements."""
    iam = iam_client(server)
    iam.create_user(UserName=name)
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement} for statement in allowed]}
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return Credentials(key["AccessKeyId"], key["SecretAccessKey"])


def web_sign_in(server: Server, token: str) -> tuple[str, ...]:
    """The access key, secret and session token of an external user; empty if the sign-in fails."""
    form = {"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15", "WebIdentityToken": token}
    response = urllib3.request("POST", server.endpoint, body=urlencode(form), headers=_FORM, timeout=30, retries=False)
    return tuple(re.findall("<(?:AccessKeyId|SecretAccessKey|SessionToken)>([^<]+)", response.data.decode()))
