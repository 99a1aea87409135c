"""AWS KMS, by its JSON protocol. botocore signs the requests.

https://docs.aws.amazon.com/kms/latest/APIReference/Welcome.html
"""

import base64
import binascii
import json
from collections.abc import Mapping
from configparser import ConfigParser, Error
from typing import Any

from app.adapters.kms.service_http import ServiceHttp, read_secret
from app.core.errors import Unavailable
from app.core.key_services import ServiceAddress
from app.core.limits import KMS_MATERIAL_BYTES
from app.ports.key_services import CredentialsRefused, KeyRefused

_BUSY = ("ThrottlingException", "KMSInternalException", "DependencyTimeoutException", "LimitExceededException")
_WRONG_CREDENTIALS = ("ExpiredTokenException", "InvalidSignatureException", "UnrecognizedClientException")


class AwsKms:
    """See KeyService. Access keys are in a file in the form of ~/.aws/credentials, which is read for each request."""

    def __init__(self, address: ServiceAddress, credentials_file: str) -> None:
        self._address = address
        self._credentials_file = credentials_file
        self._http = ServiceHttp(address.url, address.options.get("ca", ""))

    def create(self, key: str) -> str:
        """See KeyService."""
        about = {"KeyId": key, "NumberOfBytes": KMS_MATERIAL_BYTES}
        return str(self._call("GenerateDataKeyWithoutPlaintext", about).get("CiphertextBlob", ""))

    def decrypt(self, key: str, ciphertext: str) -> bytes:
        """See KeyService."""
        # An alias may point to another key by now. The ciphertext names the key that encrypted it.
        named = {} if key.startswith("alias/") or ":alias/" in key else {"KeyId": key}
        try:
            return base64.b64decode(self._call("Decrypt", {**named, "CiphertextBlob": ciphertext})["Plaintext"])
        except (KeyError, binascii.Error) as error:
            raise Unavailable(f"{self._address.url} did not return a valid AWS KMS response") from error

    def keep_access(self) -> None:
        """Access keys do not end by themselves."""

    def _call(self, operation: str, about: Mapping[str, Any]) -> dict[str, Any]:
        from botocore.auth import SigV4Auth
        from botocore.awsrequest import AWSRequest

        headers = {"Content-Type": "application/x-amz-json-1.1", "X-Amz-Target": f"TrentService.{operation}"}
        request = AWSRequest("POST", f"{self._address.url}/", headers, json.dumps(about).encode())
        SigV4Auth(self._credentials(), "kms", self._address.place).add_auth(request)
        status, response = self._http.send("/", request.data, dict(request.headers.items()))
        if status == 200:
            return response
        code = str(response.get("__type", "")).rpartition("#")[2]
        reason = f"{operation}: {status} {code} {response.get('message') or response.get('Message') or ''}".strip()
        if 400 <= status < 500 and code not in _BUSY:
            raise CredentialsRefused(reason) if code in _WRONG_CREDENTIALS else KeyRefused(reason)
        raise Unavailable(f"{self._address.url}: {reason}")

    def _credentials(self) -> Any:
        from botocore.credentials import Credentials

        profile, found = self._address.options.get("profile", "default"), ConfigParser(interpolation=None)
        try:
            found.read_string(read_secret(self._credentials_file))
            section = found[profile]
            return Credentials(
                section["aws_access_key_id"], section["aws_secret_access_key"], section.get("aws_session_token")
            )
        except (Error, KeyError):
            text = f"{self._credentials_file} has no access key for the profile {profile}"
            raise Unavailable(text) from None
