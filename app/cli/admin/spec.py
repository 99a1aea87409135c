"""The definition of a `zapfs admin` command, and functions that build request bodies from its arguments."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

from app.cli.output import ProgressOf, ProgressReport
from app.core.harm import parse_kinds
from app.core.typed_text import parse_json

RequestBody = Mapping[str, Any]
Arguments = Mapping[str, Any]
SendRequest = Callable[[str, str, RequestBody | None], Any]
"""(method, path, body) -> the JSON of the response: `AdminClient.request`."""
_Content = TypeVar("_Content")


class RequestRefused(Exception):
    """The server responded with an error; the text is its code and message.

    `code`, `detail`: the fields `error` and `detail` of the response; "" without them."""

    def __init__(self, text: str, code: str = "", detail: str = "") -> None:
        super().__init__(text)
        self.code = code
        self.detail = detail


class ServerUnavailable(RequestRefused):
    """There was no response, or the server is busy: the same request may succeed later."""


class _PathArguments(dict[str, str]):
    """Arguments for a path. A missing optional argument, which is always the last, is left out."""

    def __missing__(self, _: str) -> str:
        return ""


@dataclass(frozen=True, slots=True)
class AdminCommand:
    """One command, such as `user create`.

    - `text`: what it does, for the help.
    - `path`: of the request, with {argument} for arguments.
    - `names`: positional arguments; "NAME?" is optional, "NAME*" takes any number.
    - `options`: long options without dashes; "tag*" can be repeated, "now!" has no value.
    - `content`: makes the body; raises ValueError for wrong arguments and OSError for a file that cannot be read.
    - `shown`: makes the lines to print; None prints fields, or a table for a list.
    - `account`: whether there is --account, for the operator to name another account.
    - `query`: options that go into the query string.
    - `columns`: of a list; () for all.
    - `sends`, `saves`: the argument that names the file to send as the body, or in which to save the response.
    - `reads`: reads the file to send; raises OSError and ValueError.
    - `settled`: progress of the work that continues after the response, for --wait.
    - `outcome`: for --wait, what remains to be done for the command with this response. Raises WorkFailed.
    - `check`: raises ValueError for arguments that do not go together.
    - `warnings`: about a change that has succeeded. It may raise RequestRefused, which is ignored: no gateway may be
      up, and the caller may lack the permission.
    - `warns_first`: a dry run precedes the change, and its `warnings` are printed.
    - `shows_warnings`: the `warnings` of the response are printed.
    - `failure`: why the response, which is printed anyway, means exit code 1; "" for success.
    - `pending`: for a response that is not final, the path to poll for the final one; otherwise "".
    - `progress`: a line about a pending response of a job. With it, polling survives a restart of the server.
    - `runs`: sends the requests and prints the output itself, for a command whose results arrive piece by piece.
      It may return an exit code. `exit_codes` then explains those, and `error_code` is that of every failure.
    - `fallback`: runs instead if the installation has no such path.
    - `helps`: the help of those arguments whose general help does not fit this command.
    """

    text: str
    method: str
    path: str
    names: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    content: Callable[[Arguments], RequestBody] | None = None
    shown: Callable[[Any], list[str]] | None = None
    account: bool = False
    query: tuple[str, ...] = ()
    columns: tuple[str, ...] = ()
    sends: str = ""
    saves: str = ""
    reads: Callable[[Path], bytes] = Path.read_bytes
    settled: ProgressOf | None = None
    outcome: Callable[[SendRequest, Any], ProgressReport] = lambda _send, _response: None
    check: Callable[[Arguments], object] = lambda _: None
    warnings: Callable[[SendRequest, Arguments], Iterable[str]] = lambda _send, _given: ()
    warns_first: bool = False
    shows_warnings: bool = False
    failure: Callable[[Any], str] = lambda _: ""
    pending: Callable[[Any], str] = lambda _: ""
    progress: Callable[[Any], str] | None = None
    runs: Callable[[SendRequest, Arguments], int | None] | None = None
    error_code: int = 0
    exit_codes: str = ""
    fallback: "AdminCommand | None" = None
    helps: Mapping[str, str] = field(default_factory=dict)

    def request_target(self, given: Arguments) -> str:
        """The path of the request with its query string."""
        named = {name: quote(str(value), ":") for name, value in given.items() if value and isinstance(value, str)}
        values = {name: given.get(name) for name in (*(("account",) if self.account else ()), *self.query)}
        values = {name: ",".join(value) if isinstance(value, list) else value for name, value in values.items()}
        query = "&".join(
            f"{name}={quote('true' if value is True else str(value), '')}" for name, value in values.items() if value
        )
        path = self.path.format_map(_PathArguments(named)).rstrip("/")
        return path + (f"{'&' if '?' in path else '?'}{query}" if query else "")


def unreachable_nodes(response: Mapping[str, Any]) -> str:
    """The `failure` of a command that asks all nodes of a cluster."""
    nodes = ", ".join(f"{node['node']} ({node['reason']})" for node in response.get("unreachable", ()))
    return nodes and f"the result is incomplete, because these nodes did not respond: {nodes}"


def given_fields(*names: str) -> Callable[[Arguments], RequestBody]:
    """Makes a body of those of the named arguments that were given."""
    return lambda given: {name: given[name] for name in names if given.get(name)}


def preview_fields(given: Arguments) -> RequestBody:
    """The fields of --dry-run and --allow, if they were given. Raises ValueError."""
    kinds = parse_kinds(given.get("allow") or ())
    return {**given_fields("dry_run")(given), **({"allow": list(kinds)} if kinds else {})}


def fixed_body(**content: Any) -> Callable[[Arguments], RequestBody]:
    """Makes the same body each time."""
    return lambda _: content


def number_field(given: Arguments, option: str, field: str) -> RequestBody:
    """A field with the option as a number; no field if it was not given. Raises ValueError."""
    text = given.get(option)
    if not text:
        return {}
    if not (str(text).isascii() and str(text).isdigit()):
        raise ValueError(f"--{option.replace('_', '-')} must be a whole number")
    return {field: int(text)}


# --- bodies from files and KEY=VALUE options


def policy_document(given: Arguments) -> RequestBody:
    """The policy in the named file. Raises OSError, ValueError."""
    return {"document": read_json_file(given["file"])}


def read_json_file(file: str) -> object:
    """The content of a JSON file. Raises OSError, ValueError."""
    return read_file(file, parse_json)


def read_file(file: str, parse: Callable[[bytes], _Content]) -> _Content:
    """A file as read by a function of app.core.typed_text. Raises OSError; ValueError, which names the file."""
    content = Path(file).read_bytes()
    try:
        return parse(content)
    except ValueError as error:
        raise ValueError(f"{file} {error}") from error


def key_value_options(given: Arguments, option: str) -> dict[str, str]:
    """The KEY=VALUE pairs of an option. Raises ValueError."""
    found = {}
    for one in given.get(option) or ():
        key, equals, value = one.partition("=")
        if not equals:
            raise ValueError(f"--{option} takes KEY=VALUE, not {one}")
        found[key] = value
    return found


def tags_field(given: Arguments) -> RequestBody:
    """The tags of a new entity; no field if there are none."""
    found = key_value_options(given, "tag")
    return {"tags": found} if found else {}
