"""The policies below were rejected by MinIO 2025-01-20 or its client, unless no part is expected."""

import pytest

from app.core.policy.minio_syntax import doubtful_parts

READ = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::app/*"]}


@pytest.mark.parametrize(
    ("changes", "of_bucket", "expected"),
    [
        ({}, True, ""),
        ({"Action": "s3:Get*"}, True, ""),
        ({"Action": ["s3:GetObject", "s3:ListBucket"]}, False, ""),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.1"}}}, True, ""),
        ({"Action": ["s3:GetObject", "s3:ListBucket"]}, True, "s3:ListBucket without a resource"),
        ({"Action": ["s3:GetObject", "s3:PutObjectAcl"]}, False, "the action s3:PutObjectAcl"),
        ({"Principal": {"AWS": ["*"]}}, True, ""),
        ({"Principal": {"Service": "cloudfront.amazonaws.com"}}, True, "a Principal other than"),
        ({"Action": "s3:getobject"}, False, "the action s3:getobject"),
        ({"Action": ["s3:GetObject", "admin:ServerInfo"]}, False, "the action admin:ServerInfo"),
        ({"Resource": "*"}, False, 'the resource "*"'),
        ({"Condition": {}}, False, "a Condition without"),
        ({"Condition": {"StringEqualsIfExists": {"aws:Referer": "x"}}}, False, "StringEqualsIfExists"),
        ({"Condition": {"StringNotLike": {"aws:referer": "x"}}}, False, "aws:referer"),
        ({"Condition": {"StringNotEquals": {"s3:prefix": "x"}}}, False, "s3:prefix"),
    ],
)
def test_statements_that_minio_rejects_are_described(changes, of_bucket, expected):
    parts = list(doubtful_parts({"Version": "2012-10-17", "Statement": [READ | changes]}, of_bucket=of_bucket))
    assert [expected in part for part in parts] == ([True] if expected else [])


@pytest.mark.parametrize("document", [{"Statement": [READ]}, {"Version": "2012-10-17", "Statement": READ}])
def test_a_version_and_a_list_of_statements_are_required(document):
    assert len(list(doubtful_parts(document, of_bucket=False))) == 1
