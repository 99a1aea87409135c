"""A plain HTTP client of the console, with its session and CSRF token."""

import re

import requests

from tests.support.server import DEVELOPMENT

FORM = {"access_key": DEVELOPMENT.access_key, "secret_key": DEVELOPMENT.secret_key}


class Client(requests.Session):
    """Speaks HTTP without a browser, and follows no redirects."""

    def __init__(self, address: str) -> None:
        super().__init__()
        self.address = address

    def request(self, method, url, **options):
        return super().request(method, self.address + url, **options | {"allow_redirects": False})


def csrf_of(client: Client) -> str:
    return re.search(r'<meta name="csrf" content="(\w+)">', client.get("/console/buckets").text)[1]
