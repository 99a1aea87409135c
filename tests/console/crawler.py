"""Follows every link and presses every button that the console shows to a user."""

import re
from collections import Counter, deque
from html.parser import HTMLParser
from typing import NamedTuple
from urllib.parse import parse_qsl, urldefrag, urljoin, urlsplit

from tests.support.console_user import Person

REFUSAL = re.compile(r".{0,60}(not authorized|Access ?[Dd]enied|do not have (the \S+ )?permission).{0,160}")
TYPED = {"name": "crawl-typed", "tags": "a=b", "time": "2020-01-01T00:00:00Z"}
"""What is typed into empty fields."""


class Step(NamedTuple):
    url: str
    origin: str
    fields: tuple[tuple[str, str], ...] | None = None  # None for a link
    button: str = ""

    @property
    def kind(self) -> tuple:
        """Equal for steps that need the same permissions, so that only one of them is taken."""
        url = urlsplit(self.url)
        values = dict([*parse_qsl(url.query, keep_blank_values=True), *(self.fields or ())])
        place = (values.get(name, "") for name in ("prefix", "key", "folder"))
        options = (bool(values.get("version")), "deleted" in values, "new" in values)
        path = re.sub(r"(/(users|groups|roles|policies|built-in-policies|accounts|snapshots)/)[^/]+", r"\1", url.path)
        return path, self.fields is None, self.button, *place, *options


class _Page(HTMLParser):
    def __init__(self, url: str, text: str) -> None:
        super().__init__()
        self.url, self.links, self.buttons, self.forms, self.form = url, [], [], {}, None
        self.fields: list[tuple[object, str, str]] = []
        self.ticked = Counter()
        self.feed(text)

    def handle_starttag(self, tag, attrs):
        given = dict(attrs)
        form, name = given.get("form", self.form), given.get("name")
        if tag == "a" and "href" in given:
            self.links.append(urldefrag(urljoin(self.url, given["href"])).url)
        elif tag == "form":
            self.form = given.get("id", len(self.forms))
            self.forms[self.form] = given
        elif tag == "button" and given.get("type") != "button" and form is not None:
            self.buttons.append((form, given))
        elif given.get("type") == "checkbox" and "checked" not in given:
            if name == "key" and not self.ticked[form]:  # the first object of a list
                self.ticked[form] += 1
                self.fields.append((form, name, given["value"]))
        elif tag in ("input", "textarea") and name:
            value = given.get("value") or TYPED.get(name, "")
            self.fields.append((form, name, f"{value}.copy" if name == "to" else value))

    def handle_endtag(self, tag):
        if tag == "form":
            self.form = None

    def presses(self):
        for form, button in self.buttons:
            url = urljoin(self.url, button.get("formaction") or self.forms[form].get("action", ""))
            if self.forms[form].get("method") == "post" and not url.endswith("/sign-out"):
                own = [(button["name"], button.get("value", ""))] if "name" in button else []
                fields = [(name, value) for owner, name, value in self.fields if owner == form]
                yield Step(url, self.url, (*fields, *own), str(own))


def crawl(person: Person) -> tuple[set[str], list[str]]:
    """The paths that were reached, and the steps that were refused or failed. Deletions come last."""
    links, buttons = deque([Step(person.address, "")]), deque()
    seen, reached, failures, has_pressed = set(), set(), [], False
    while links or buttons:
        step = (links or buttons).popleft()
        if "/console/manual" in step.url:  # every user may read it, and it describes refusals
            continue
        if step.kind in seen or not step.url.startswith(person.address):
            continue
        seen.add(step.kind)
        reached.add(urlsplit(step.url).path.removeprefix("/console/"))
        has_pressed |= step.fields is not None
        response = person.get(step.url) if step.fields is None else person.post(step.url, data=step.fields)
        text = response.text if "text/html" in response.headers.get("content-type", "") else ""
        refusal = None if re.search("/live|/access", response.url) else REFUSAL.search(text)  # they report refusals
        if refusal or response.status_code == 403 or response.status_code >= (500 if has_pressed else 400):
            failures.append(
                f"{step.origin} > {step.url} {step.button}: {response.status_code} {refusal and refusal[0]}"
            )
            continue
        page = _Page(response.url, text)
        links += [Step(url, response.url) for url in page.links if not re.search(r"\.copy|crawl-typed", url)]
        for press in page.presses():
            if not re.search(r"\.copy|crawl-typed", str(press.kind)):
                is_deletion = re.search("delete|erase|move|drop|disable", press.url + press.button)
                (buttons.append if is_deletion else buttons.appendleft)(press)
    return reached, [each.replace(person.address, "/") for each in failures]
