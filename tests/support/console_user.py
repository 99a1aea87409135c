"""A user of the console without a browser, and forms as a browser would submit them."""

import re
from html.parser import HTMLParser
from time import sleep
from typing import Any
from urllib.parse import quote, urljoin

import requests

from tests.support.server import DEVELOPMENT, Server
from tests.support.wire.signer import Credentials


class Person(requests.Session):
    """Signed in to the console."""

    def __init__(self, server: Server, keys: Credentials = DEVELOPMENT) -> None:
        super().__init__()
        self.address = server.console + "/console/"
        self.server = server
        self.first_page = self.post("sign-in", data={"access_key": keys.access_key, "secret_key": keys.secret_key})
        self.csrf = re.search(r'<meta name="csrf" content="(\w+)">', self.first_page.text)[1]

    def request(self, method, url, **options):
        return super().request(method, urljoin(self.address, url), **options)

    def fill(self, path: str, **fields: Any) -> requests.Response:
        """Send a form. Names of objects are percent-encoded in forms."""
        names = {name: _sent(value) for name, value in fields.items() if name in ("key", "folder", "prefix")}
        page = self.post(f"buckets/{path}", data={"csrf": self.csrf, **fields, **names})
        while 'id="progress"' in page.text:  # a job that has not ended yet
            sleep(0.1)
            page = self.get(page.url)
        return page

    def ask(self, path: str, content: object) -> requests.Response:
        """Ask as a script of a page does."""
        headers = {"x-csrf": self.csrf, "accept": "application/json"}
        return self.post(f"buckets/{path}", json=content, headers=headers)

    def open_form(self, path: str, action: str = "") -> "Form | None":
        """The last form of a page that has a main button and whose action ends with `action`."""
        page = self.get(path)
        assert page.status_code == 200, page.text
        return form_in(page, action)

    def submit(self, form: "Form", **changes: Any) -> requests.Response:
        """Submit a form; a change to None clears a check box."""
        return self.post(form.action, data=form.fields | changes)


def _sent(value):
    return quote(value) if isinstance(value, str) else [quote(each) for each in value]


class Form:
    """A parsed HTML form. `fields`: name -> the values that a browser would send."""

    def __init__(self, action: str) -> None:
        self.action, self.has_main_button = action, False
        self.fields: dict[str, list[str]] = {}

    def add(self, name: str, value: str) -> None:
        self.fields.setdefault(name, []).append(re.sub(r"\r\n|\r|\n", "\r\n", value))


def form_in(page: requests.Response, action: str = "") -> Form | None:
    parser = _Forms(page.url)
    parser.feed(page.text)
    return next((form for form in parser.forms[::-1] if form.has_main_button and form.action.endswith(action)), None)


class _Forms(HTMLParser):
    """Follows the HTML standard's rules for the value of each kind of control."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self.forms: list[Form] = []
        self._url, self._form, self._name, self._text = url, Form(""), "", ""

    def handle_starttag(self, tag, attrs):
        given, form = dict(attrs), self._form
        name, value, kind = given.get("name"), given.get("value") or "", given.get("type")
        if tag == "form":
            self._form = Form(urljoin(self._url, given.get("action") or ""))
            self.forms.append(self._form)
        elif tag == "button" and "main" in (given.get("class") or ""):
            form.has_main_button = True
        elif tag == "input" and name and (kind not in ("checkbox", "radio") or "checked" in given):
            form.add(name, value if kind == "hidden" else re.sub(r"[\r\n]", "", value))
        elif tag in ("select", "textarea"):
            self._name, self._text = name, ""
        elif tag == "option" and self._name and (self._name not in form.fields or "selected" in given):
            form.fields[self._name] = [value]

    def handle_data(self, data):
        self._text += data

    def handle_endtag(self, tag):
        if tag == "textarea":
            self._form.add(self._name, self._text.removeprefix("\n"))
        if tag == "form":
            self._form = Form("")
        if tag in ("select", "textarea"):
            self._name = ""
