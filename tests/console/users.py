"""Creates users for console tests, and checks what they may do."""

import json

import boto3
import pytest
from botocore.exceptions import ClientError

from tests.support.server import DEVELOPMENT, Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials


def new_user(server: Server, name: str, *actions: str) -> Credentials:
    """A user who may do these actions on everything."""
    keys = {"aws_access_key_id": DEVELOPMENT.access_key, "aws_secret_access_key": DEVELOPMENT.secret_key}
    iam = boto3.client("iam", endpoint_url=server.endpoint, region_name="us-east-1", **keys)
    iam.create_user(UserName=name)
    if actions:
        document = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
        iam.put_user_policy(UserName=name, PolicyName="all", PolicyDocument=json.dumps(document))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return Credentials(key["AccessKeyId"], key["SecretAccessKey"])


def allowed(act, **parameters) -> bool:
    """Whether S3 allows a call; any other error is raised."""
    try:
        act(**parameters)
    except ClientError as error:
        if error.response["Error"]["Code"] not in ("AccessDenied", "InvalidAccessKeyId"):
            raise
        return False
    return True


def denial(act, **parameters) -> dict:
    """The AccessDenied response to a call with a new key. Fails the test if S3 allows the call.

    S3 workers learn of a new key independently, so the call is repeated while it reaches one that lacks the key.
    """

    def response() -> dict | None:
        with pytest.raises(ClientError) as caught:
            act(**parameters)
        found = caught.value.response
        return None if found["Error"]["Code"] == "InvalidAccessKeyId" else found

    found = wait_until(response)
    assert found["Error"]["Code"] == "AccessDenied"
    return found
