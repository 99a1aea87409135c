"""boto3 clients for S3 servers, over pooled connections (node_http.py)."""

import hashlib
import os
import re
from base64 import b64encode
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from app.ports.nodes import NodeAddress, NodeHttp

_CLIENTS_KEPT: Final = 16  # each takes about 0.2 MiB
_BOTOCORE_REGION: Final = re.compile(r"(?![0-9]+$)(?!-)[a-zA-Z0-9-]{1,63}(?<!-)")  # it rejects others, such as eu.1

MoreHeaders = Callable[[], Mapping[str, str]]


def _isolated_session() -> Any:
    """A boto3 session that ignores ~/.aws and variables such as AWS_PROFILE. They are meant for the operator's own
    tools, and must not break the server."""
    import boto3  # here, because of its memory
    from botocore.session import Session

    defaults = {name: default for name, (_, _, default, _) in Session.SESSION_VARIABLES.items()}
    defaults |= {"config_file": os.devnull, "credentials_file": os.devnull}
    # Each entry is (key in the file, environment variable, default, converter).
    variables = {name: (None, None, default, None) for name, default in defaults.items()}
    session = Session(variables)
    session.register_component("data_loader", _model_loader())
    return boto3.Session(botocore_session=session)


def _model_loader() -> Any:
    """Adds MinIO's ExpiredObjectAllVersions to the description of S3. boto3 silently drops elements that it does not
    know, so rules that are read and put again would lose it."""
    from botocore.loaders import Loader

    loader = Loader()
    load = loader.load_service_model

    def load_service_model(service_name: str, type_name: str, api_version: str | None = None) -> Any:
        model = load(service_name, type_name, api_version)
        if (service_name, type_name) == ("s3", "service-2"):
            members = model["shapes"]["LifecycleExpiration"]["members"]
            members["ExpiredObjectAllVersions"] = members["ExpiredObjectDeleteMarker"]  # also a flag
        return model

    loader.load_service_model = load_service_model
    return loader


def _use_content_md5(model: Any, params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    """Send Content-MD5 with a request that requires a checksum. boto3 sends a CRC32 instead, which MinIO before
    2025-01-20 and other servers reject with MissingContentMD5. Every server accepts the MD5."""
    if model.http_checksum_required or model.http_checksum.get("requestChecksumRequired"):
        digest = hashlib.md5(params["body"], usedforsecurity=False).digest()
        params["headers"].setdefault("Content-MD5", b64encode(digest).decode())
        checksum = context.get("checksum", {})
        if "request_algorithm_header" in checksum:  # boto3 has chosen the algorithm, not the caller
            del checksum["request_algorithm"]


class S3Clients:
    """boto3 clients by server and access key. The first takes 45 MiB of memory and half a second of CPU: boto3 reads
    the description of S3."""

    def __init__(
        self, http: NodeHttp, region: str, more_headers: MoreHeaders = dict, *, signs_bodies: bool = True
    ) -> None:
        """Set the options of all clients.

        `more_headers()`: sent with each request, unsigned. `signs_bodies`: a body is read twice, first for its
        digest.
        """
        self._http = http
        self._region = region
        self._more_headers = more_headers
        self._body_options: dict[str, Any] = {} if signs_bodies else {"payload_signing_enabled": False}
        self._session: Any = None
        self._clients: OrderedDict[tuple[NodeAddress, str, str, str, str], Any] = OrderedDict()

    def client(self, address: NodeAddress, access_key: str, secret: str, token: str = "", region: str = "") -> Any:
        """A boto3 client that signs with these credentials. It raises botocore's ClientError, and Unavailable when the
        server does not respond."""
        key = address, access_key, secret, token, region or self._region
        found = self._clients.get(key)
        if found is None:
            found = self._clients[key] = self._create(address, (access_key, secret, token or None), key[-1])
            while len(self._clients) > _CLIENTS_KEPT:
                self._clients.popitem(last=False)
        return found

    def _create(self, address: NodeAddress, credentials: tuple[str, str, str | None], region: str) -> Any:
        from botocore.awsrequest import AWSResponse
        from botocore.config import Config

        def send(request: Any, **_: Any) -> Any:
            parts = urlsplit(request.url)
            headers = {
                name.lower(): value.decode("latin-1") if isinstance(value, bytes) else str(value)
                for name, value in request.headers.items()
            }
            target = request.url[len(f"{parts.scheme}://{parts.netloc}") :]
            headers |= self._more_headers()
            response = self._http.send(address, request.method, target, headers, request.body or b"")
            return AWSResponse(request.url, response.status, dict(response.headers), response)

        def set_host(request: Any, **_: Any) -> None:
            request.headers["Host"] = urlsplit(address.url).netloc

        def set_region(request: Any, **_: Any) -> None:
            request.context.setdefault("signing", {})["region"] = region

        is_usual_region = _BOTOCORE_REGION.fullmatch(region)
        if self._session is None:
            self._session = _isolated_session()
        client = self._session.client(
            "s3",
            region_name=region if is_usual_region else "us-east-1",
            endpoint_url=address.url.replace("_", "-"),
            aws_access_key_id=credentials[0],
            aws_secret_access_key=credentials[1],
            aws_session_token=credentials[2],
            config=Config(
                s3={"addressing_style": "path", **self._body_options},
                retries={"total_max_attempts": 1},
                request_checksum_calculation="when_required",
                response_checksum_validation="when_required",
            ),
        )
        client.meta.events.register("before-call.s3", _use_content_md5)
        client.meta.events.register("before-send.s3", send)
        if "_" in address.url:  # botocore rejects such host names, which are common among containers
            client.meta.events.register("before-sign.s3", set_host)
        if not is_usual_region:
            client.meta.events.register("before-sign.s3", set_region)
        return client
