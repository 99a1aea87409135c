"""Stores an object, reads it back and deletes it: `try_s3.py URL REGION`, with root's keys in CREDENTIALS_DIRECTORY.

It is what `helm test` runs. It needs nothing but Python.
"""

import hashlib
import hmac
import os
import secrets
import ssl
import sys
import time
import urllib.request
from pathlib import Path
from urllib.parse import urlsplit


def main(url: str, region: str) -> int:
    """Returns the exit code."""
    bucket = f"{url}/helm-test-{secrets.token_hex(8)}"
    body = os.urandom(100_000)  # too large for the database: it has to reach the devices
    send("PUT", bucket, region)
    try:
        send("PUT", f"{bucket}/object", region, body)
        same = send("GET", f"{bucket}/object", region) == body
        send("DELETE", f"{bucket}/object", region)
    finally:
        send("DELETE", bucket, region)
    sys.stdout.write(f"an object was stored and {'read back' if same else 'came back with other bytes'}\n")
    return 0 if same else 1


def send(method: str, url: str, region: str, body: bytes = b"") -> bytes:
    """Send a request, signed with root's keys, and return what the response has."""
    moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = f"{moment[:8]}/{region}/s3/aws4_request"
    digest = hashlib.sha256(body).hexdigest()
    _, host, path, _, _ = urlsplit(url)
    names = "host;x-amz-content-sha256;x-amz-date"
    headers = f"host:{host}\nx-amz-content-sha256:{digest}\nx-amz-date:{moment}\n"
    request = hashlib.sha256(f"{method}\n{path}\n\n{headers}\n{names}\n{digest}".encode()).hexdigest()
    key = f"AWS4{credential('root_secret_key')}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{request}"]:
        key = hmac.digest(key, part.encode(), "sha256")
    signature = f"Credential={credential('root_access_key')}/{scope},SignedHeaders={names},Signature={key.hex()}"
    signed = {
        "x-amz-content-sha256": digest,
        "x-amz-date": moment,
        "Authorization": f"AWS4-HMAC-SHA256 {signature}",
    }
    # The certificate may have the public names only.
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    sent = urllib.request.Request(url, body or None, signed, method=method)  # noqa: S310 -- the chart's own URL
    with urllib.request.urlopen(sent, timeout=60, context=context) as response:  # noqa: S310
        content: bytes = response.read()
        return content


def credential(name: str) -> str:
    """One of the secrets."""
    return Path(os.environ["CREDENTIALS_DIRECTORY"], name).read_text().strip()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2]))
