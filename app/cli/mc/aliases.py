"""The commands `mc alias`, `ready` and `ping`."""

import json
import re
import sys
import time
from typing import Final

from app.cli.mc.call import LEGACY_ALIAS, POLL_SECONDS, Call, Failed, McCommand, Server
from app.cli.output import print_error
from app.core.errors import Unavailable
from app.core.foreign_text import Verbatim
from app.runtime.durable_files import make_directory, write_durably


def key_pair(given: list[str]) -> tuple[str, str]:
    """An access key and its secret. Those that are not given are read from standard input."""
    access_key, secret = given + [sys.stdin.readline().strip() for _ in range(2 - len(given))]
    return access_key, secret


def _save(call: Call, aliases: dict[str, dict[str, str]]) -> None:
    make_directory(call.config.parent, 0o700, parents=True)
    write_durably(call.config, json.dumps({"version": "10", "aliases": aliases}).encode())


def why_rejected(server: Server) -> str:
    """Why the server does not accept its credentials; "" if it does."""
    status, body = server.request("GET", "/")
    if status == 200 or b"<Code>AccessDenied<" in body:
        return ""
    message = re.search("<Message>(.*?)<", body.decode(errors="replace"))
    return message[1] if message else f"{server.url} returned HTTP {status}"


def _is_legacy(call: Call) -> bool:
    """Whether MinIO's current client rejects this definition of an alias."""
    api = call.flags.get("api", "").lower()
    path = call.flags.get("path", "").lower()
    has_known_values = api in ("", "s3v4", "s3v2") and path in ("", "auto", "on", "off")
    return bool(call.legacy_forms) or len(call.arguments) > 4 or not has_known_values


def _set(call: Call) -> None:
    """Scripts wait for the server with this command, so it checks the credentials unless --api is given."""
    alias, url = (word.rstrip("/") for word in call.arguments[:2])
    if not (re.fullmatch(r"[A-Za-z][\w-]*", alias) and re.fullmatch(r"https?://[^/@\s]+", url)):
        raise Failed("expected ALIAS http(s)://HOST:PORT ACCESS_KEY SECRET_KEY")
    access_key, secret = key_pair(call.arguments[2:4])
    entry = {"url": url, "accessKey": access_key, "secretKey": secret, "api": "s3v4", "path": "auto"}
    if "api" not in call.flags and (reason := why_rejected(Server(entry, call))):
        raise Failed(f"the alias was not added: {reason}")
    saved = call.saved_aliases()
    if _is_legacy(call) and saved.get(alias) != entry:
        entry[LEGACY_ALIAS] = "true"
    _save(call, saved | {alias: entry})
    if _is_legacy(call):  # a script stops here with MinIO's client; the server need not be running yet
        call.legacy_mark.touch()
    call.say(f"Added `{alias}` successfully.", alias=alias, URL=url)


def _remove(call: Call) -> None:
    alias = call.remote().alias
    _save(call, {name: entry for name, entry in call.saved_aliases().items() if name != alias})
    call.say(f"Removed `{alias}` successfully.", alias=alias)


def _list(call: Call) -> None:
    for alias in call.arguments or sorted({"local", *call.saved_aliases()}):
        url = call.remote(alias).server.url
        call.say(Verbatim.of_lines([alias, f"  URL : {url}"]), alias=alias, URL=url)


def _ready(call: Call) -> None:
    """Waits without a limit, as scripts expect. Each new reason is printed."""
    server, printed = call.remote().server, ""
    while True:
        try:
            status, _ = server.request("GET", "/minio/health/cluster" + "/read" * call.has("cluster-read"))
            if status == 200:
                break
            reason = f"HTTP {status}"
        except (Failed, Unavailable, OSError) as error:
            reason = str(error)
        if reason != printed:
            print_error(f"waiting: {reason}", "mc")
        printed = reason
        time.sleep(POLL_SECONDS)
    call.say(f"The cluster '{call.arguments[0]}' is ready", healthy=True)


def _ping(call: Call) -> None:
    server = call.remote().server
    if (status := server.request("GET", "/minio/health/live")[0]) != 200:
        raise Failed(f"{server.url} returned HTTP {status}")
    call.say(f"1: {server.url} status=ok")


COMMANDS: Final = (
    McCommand("alias set|alias s|config host add", _set, 2, 5, "api= path,lookup=", legacy="config host add|--lookup"),
    McCommand("alias rm|config host rm", _remove),
    McCommand("alias ls|config host ls", _list, 0),
    McCommand("ready", _ready, flags="cluster-read"),
    McCommand("ping", _ping, flags="count,c= error-count,e= interval,i= exit,x"),
)
