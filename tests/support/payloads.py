"""Object payloads, and the error code of a rejected boto3 call."""

import random

import pytest
from botocore.exceptions import ClientError

MIB = 1024 * 1024


def noise(size: int, seed: int = 1) -> bytes:
    """Reproducible bytes that neither compress nor repeat."""
    return random.Random(seed).randbytes(size)


def code_of(error: pytest.ExceptionInfo[ClientError]) -> tuple[str, int]:
    """S3 error code and HTTP status of a refused call."""
    response = error.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]
