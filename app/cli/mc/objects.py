"""The `mc` commands that list, copy and delete objects."""

import mimetypes
import os
import re
import shutil
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlsplit

from app.cli.mc.call import ANY, AliasPath, Call, Failed, McCommand
from app.cli.mc.migrated_data import Withheld, check_removal
from app.cli.output import format_size, print_error
from app.core.auth import sigv4
from app.core.foreign_text import Verbatim
from app.runtime.presence import exists, is_dir, is_file, is_symlink

_DELETED_KEYS_MAX: Final = 1_000  # in one request
_SECONDS: Final = {"d": 86_400, "h": 3_600, "m": 60, "s": 1}
_HEADERS: Final = ("CacheControl", "ContentDisposition", "ContentEncoding", "ContentLanguage", "ContentType")


def _buckets(at: AliasPath) -> list[dict[str, Any]]:
    found = at.server.s3.list_buckets()["Buckets"]
    return [{"Key": f"{each['Name']}/", "LastModified": each["CreationDate"]} for each in found]


def _list_locally(call: Call, path: Path) -> None:
    """A name that matches nothing is no error. Some health checks depend on that by accident."""
    if not exists(path):
        print_error(f"warning: `{path}` is neither an alias nor a file", "mc")
    for each in sorted(path.iterdir()) if is_dir(path) else filter(exists, [path]):
        status = each.lstat()
        entry = {"Size": status.st_size, "LastModified": datetime.fromtimestamp(status.st_mtime, UTC)}
        _show(call, each.name + "/" * is_dir(each), entry)


def _list(call: Call) -> None:
    at = call.remote() if call.has("recursive") else call.destination(call.arguments[0])
    if isinstance(at, Path):
        _list_locally(call, at)
        return
    if not at.bucket:
        for bucket in _buckets(at):
            _show(call, bucket["Key"], bucket)
            for entry in at._replace(bucket=bucket["Key"][:-1]).entries() if call.has("recursive") else ():
                _show(call, bucket["Key"] + entry["Key"], entry)
        return
    if at.key and any(at.folder().entries(MaxKeys=1)):
        at = at.folder()
    for entry in at.entries() if call.has("recursive") else at.entries(Delimiter="/"):
        _show(call, entry["Key"][at.key.rfind("/") + 1 :] or "/", entry)


def _show(call: Call, name: str, entry: dict[str, Any]) -> None:
    moment, size = entry.get("LastModified") or datetime.now(UTC), entry.get("Size", 0)
    columns = f"{format_size(size).replace(' ', ''):>6}", entry.get("StorageClass"), name
    text = f"[{moment:%Y-%m-%d %H:%M:%S} UTC] {' '.join(filter(None, columns))}"
    call.say(text, type="folder" if name[-1] == "/" else "file", lastModified=moment.isoformat(), size=size, key=name)


def _find(call: Call) -> None:
    at = call.remote()
    for entry in at.entries():
        name = str(at._replace(key=entry["Key"]))
        call.say(name, key=name)


def _stat(call: Call) -> None:
    at = call.remote()
    head = at.head()
    if not at.bucket:
        _buckets(at)
    elif not head and not any(at.folder().entries(MaxKeys=1)) and at.key:
        raise Failed(f"`{at}` does not exist")
    fields = {"name": Path(str(at)).name, "size": head.get("ContentLength", 0), "type": "file" if head else "folder"}
    call.say(Verbatim.of_lines(f"{name.title():10}: {value}" for name, value in fields.items()), **fields)


def delete_entries(at: AliasPath, entries: Iterable[dict[str, Any]]) -> None:
    """Delete the objects or versions of a listing."""
    names = ({name: entry[name] for name in ("Key", "VersionId") if name in entry} for entry in entries)
    while batch := list(islice(names, _DELETED_KEYS_MAX)):
        for error in at.call("delete_objects", Delete={"Objects": batch, "Quiet": True}).get("Errors", ()):
            raise Failed(f"`{at._replace(key=error['Key'])}` was not removed: {error['Message']}", error["Code"])


def _remove(call: Call) -> None:
    at, is_recursive = call.remote(), call.has("recursive")
    if (is_recursive or call.has("versions")) and not call.has("force"):
        raise Failed("--recursive and --versions require --force")
    if not at.bucket or not (is_recursive or at.key):
        raise Failed(f"`{at}` is not an object; use --recursive --force with ALIAS/BUCKET, or `mc rb`")
    if not (call.has("force") or at.unless("404", "head_object", Key=at.key)):
        raise Failed(f"`{at}` does not exist")
    check_removal(call, at)
    entries = at.entries("list_object_versions") if call.has("versions") else at.entries()
    delete_entries(at, (entry for entry in entries if is_recursive or entry["Key"] == at.key))
    call.say(f"Removed `{at}`.", key=str(at))


def _size(at: AliasPath | Path) -> int | None:
    """None unless it is a file or an object."""
    if isinstance(at, Path):
        return at.stat().st_size if exists(at) and not is_dir(at) else None
    size: int | None = at.head().get("ContentLength")
    return size


def _below(at: AliasPath | Path, name: str) -> AliasPath | Path:
    if isinstance(at, Path):
        if name.startswith("/") or ".." in name.split("/"):
            raise Failed(f"the key {name!r} would be written outside {at}; copy it by name")
        return at / name
    if at.bucket:
        return at._replace(key=at.folder().key + name)
    bucket, _, key = name.partition("/")
    return at._replace(bucket=bucket, key=key)


def _names(at: AliasPath | Path) -> Iterator[str]:
    """The relative names of all files or objects in a folder."""
    if isinstance(at, AliasPath):
        folder = at.folder()
        yield from (entry["Key"][len(folder.key) :] for entry in folder.entries() if entry["Key"][-1] != "/")
        return
    for path in sorted(at.iterdir()):
        if is_file(path):
            yield path.name
        elif is_dir(path) and not is_symlink(path):
            yield from (f"{path.name}/{name}" for name in _names(path))


def _upload(call: Call, body: Any, target: AliasPath, options: dict[str, Any]) -> None:
    from boto3.s3.transfer import TransferConfig

    for pair in filter(None, call.flags.get("attr", "").split(";")):
        name, _, value = pair.strip().partition("=")
        if (header := name.title().replace("-", "")) in _HEADERS:
            options[header] = value
        else:
            options.setdefault("Metadata", {})[name.lower().removeprefix("x-amz-meta-")] = value
    if "tags" in call.flags:
        options["Tagging"] = call.flags["tags"]
    config = TransferConfig(use_threads=False, preferred_transfer_client="classic")
    target.call("upload_fileobj", Fileobj=body, Key=target.key, ExtraArgs=options, Config=config)


def _may_replace(call: Call, target: AliasPath) -> bool:
    """False for an existing object of a migrated bucket. That is no failure, so that a job can seed a bucket again."""
    try:
        check_removal(call, target)
    except Withheld as withheld:
        if target.head():
            print_error(f"warning: {withheld}", "mc")
            return False
    return True


def _content_type(name: str) -> dict[str, Any]:
    kind, encoding = mimetypes.guess_type(name)
    return {"ContentType": kind if kind and not encoding else "application/octet-stream"}


def _open(source: AliasPath | Path) -> tuple[Any, dict[str, Any]]:
    """The content, and the properties that a copy gets."""
    if isinstance(source, Path):
        return source.open("rb"), _content_type(source.name)
    found = source.call("get_object", Key=source.key)
    return found["Body"], {name: found[name] for name in (*_HEADERS, "Metadata") if name in found}


def _transfer(call: Call, source: AliasPath | Path, target: AliasPath | Path) -> None:
    if isinstance(target, AliasPath) and not _may_replace(call, target):
        return
    body, options = _open(source)
    with closing(body):
        if isinstance(target, AliasPath):
            _upload(call, body, target, options)
        elif exists(target) and not is_file(target):
            raise Failed(f"{target} is not a regular file; use `mc cat`")
        else:
            target.parent.mkdir(parents=True, exist_ok=True)
            part = target.with_name(f".mc-{os.getpid()}.part")
            try:
                with part.open("wb") as file:
                    shutil.copyfileobj(body, file)
                part.replace(target)
            finally:
                part.unlink(missing_ok=True)
    call.say(f"`{source}` -> `{target}`", source=str(source), target=str(target))


def _check_separate(source: AliasPath | Path, target: AliasPath | Path) -> None:
    if f"{target}/".startswith(f"{str(source).rstrip('/')}/"):
        raise Failed(f"`{source}` cannot be copied into itself")


def _copy(call: Call) -> None:
    *words, last = call.arguments
    target = call.destination(last)
    is_extended_put = call.name == "put" and bool({"recursive", "attr", "tags"} & call.flags.keys())
    if is_extended_put or (call.name == "get" and isinstance(target, AliasPath)):
        call.legacy_forms.append("use `mc cp`")
    is_folder = len(words) > 1 or last.endswith("/")
    if not is_folder:
        is_folder = is_dir(target) if isinstance(target, Path) else not target.key or _has_entries(target)
    for word in words:
        source = call.locate(word)
        if _size(source) is not None:
            _transfer(call, source, _below(target, Path(word).name) if is_folder else target)
            continue
        if not call.has("recursive") or (isinstance(source, AliasPath) and source.key and not _has_entries(source)):
            raise Failed(f"`{word}` does not exist, or is a folder and requires --recursive")
        _check_separate(source, target)
        parent = "" if word.endswith("/") or word == "." else f"{os.path.basename(os.path.abspath(word))}/"
        for name in _names(source):
            _transfer(call, _below(source, name), _below(target, parent + name))


def _has_entries(at: AliasPath) -> bool:
    """False also for a caller who may not list."""
    return bool(at.unless("AccessDenied", "list_objects_v2", Prefix=at.folder().key, MaxKeys=1).get("Contents"))


def _is_newer_with_same_size(copy: AliasPath | Path, original: AliasPath | Path) -> bool:
    head = copy.head() if isinstance(copy, AliasPath) else {}
    if not head or head["ContentLength"] != _size(original):
        return False
    modified = original.stat().st_mtime if isinstance(original, Path) else original.head()["LastModified"].timestamp()
    return bool(head["LastModified"].timestamp() >= int(modified))


def _mirror(call: Call) -> None:
    source, target = call.locate(call.arguments[0]), call.destination(call.arguments[1])
    _check_separate(source, target)
    if isinstance(source, AliasPath) and source.key and not any(source.folder().entries(MaxKeys=1)):
        raise Failed(f"`{source}` does not exist, or is not a folder")
    for name in _names(source):
        original, copy = _below(source, name), _below(target, name)
        if call.has("overwrite") and _is_newer_with_same_size(copy, original):  # MinIO's client keeps such a copy
            _transfer(replace(call, legacy_forms=[*call.legacy_forms, "use `mc cp`"]), original, copy)
        elif call.has("overwrite") or (size := _size(copy)) is None:
            _transfer(call, original, copy)
        elif size != _size(original):
            print_error(f"`{copy}` differs and was kept; use --overwrite to replace it", "mc")


def _cat(call: Call) -> None:
    with closing(_open(call.locate(call.arguments[0]))[0]) as body:
        shutil.copyfileobj(body, sys.stdout.buffer)
    sys.stdout.buffer.flush()


def _pipe(call: Call) -> None:
    target = call.remote()
    if _may_replace(call, target):
        _upload(call, sys.stdin.buffer, target, _content_type(call.arguments[0]))


def _share(call: Call) -> None:
    at, text = call.remote(), call.flags.get("expire", "7d")
    seconds = sum(int(count) * _SECONDS[unit] for count, unit in re.findall(r"(\d+)([dhms])", text))
    if not (re.fullmatch(r"(\d+[dhms])+", text) and 0 < seconds <= 7 * _SECONDS["d"]):
        raise Failed("--expire must be from 1s to 7d, such as 2h30m")
    if not at.head():
        raise Failed(f"`{at}` is not an object")
    url, path = at.server.url, quote(f"/{at.bucket}/{at.key}")
    link = url + sigv4.presign(at.server.keys, "GET", path, {"host": urlsplit(url).netloc}, time.time(), seconds)
    call.say(Verbatim.of_lines([f"URL: {url}{path}", f"Expire: {text}", f"Share: {link}"]), url=url + path, share=link)


COMMANDS: Final = (
    McCommand("ls", _list, 1, ANY, "recursive,r", for_each=True),
    McCommand("find", _find),
    McCommand("stat", _stat, 1, ANY, for_each=True),
    McCommand("rm", _remove, 1, ANY, "recursive,r force versions dangerous", for_each=True),
    McCommand("cp|put|get", _copy, 2, ANY, "recursive,r attr= tags="),
    McCommand("mirror", _mirror, 2, 2, "overwrite attr="),
    McCommand("cat", _cat, 1, ANY, for_each=True),
    McCommand("pipe", _pipe, flags="attr= tags="),
    McCommand("share download", _share, 1, ANY, "expire,E=", for_each=True),
)
