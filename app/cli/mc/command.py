"""Parses and runs an `mc` command. As in MinIO's client, flags can be anywhere, and every failure exits with 1."""

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from botocore.exceptions import BotoCoreError, ClientError
from urllib3.exceptions import HTTPError

from app.cli.mc import admin, aliases, buckets, objects
from app.cli.mc.call import Call, Failed, McCommand
from app.cli.mc.migrated_data import mark_script
from app.cli.output import print_error, print_lines
from app.core.errors import S3Error, Unavailable

_TABLE: Final = (*aliases.COMMANDS, *buckets.COMMANDS, *objects.COMMANDS, *admin.COMMANDS)
_COMMANDS: Final = {name: command for command in _TABLE for name in command.names.split("|")}
_SYNONYMS: Final = {"list": "ls", "remove": "rm"}
_GLOBAL_FLAGS: Final = "config-dir,config-folder,C= quiet,q no-color disable-pager,dp json debug insecure"
_LEGACY_GLOBAL_FLAGS: Final = ("--config-folder",)
_ALTERNATIVES: Final = {
    "admin config": "Set the server's MINIO_ or ZAPFS_ variables instead",
    "admin service": "Restart the server's container instead",
    "admin": "Use `zapfs admin`",
    "idp": "Use the server's MINIO_IDENTITY_ variables and `zapfs admin group map`",
    "replicate": "Use `zapfs admin replication`",
    "ilm tier": "Use `zapfs admin tier`",
    "": "Use the AWS CLI, rclone or MinIO's own client",
}
_ERRORS: Final = (Failed, Unavailable, S3Error, OSError, ValueError, BotoCoreError, ClientError, HTTPError)


def run(words: Sequence[str]) -> int:
    """Returns the exit code."""
    if not words or words[0] in ("--version", "-v") or words[-1] in ("--help", "-h"):
        print_lines(["ZapFS's subset of mc (docs/reference/minio.md):", *map(_usage, _TABLE)])
        return 0
    call, code = Call(), 0
    try:
        command = _parse(iter(words), call)
    except Failed as error:
        return _report(call, error)
    if os.path.exists(call.legacy_mark) and not call.name.startswith(("alias", "config")):
        call.legacy_forms.append(f"replace the older commands before this one and delete {call.legacy_mark}")
    for arguments in [[each] for each in call.arguments] if command.for_each else [call.arguments]:
        try:
            command.run(replace(call, arguments=arguments))
            mark_script(call)
        except _ERRORS as error:
            code = _report(replace(call, arguments=arguments), error)
    return code


def _usage(command: McCommand) -> str:
    flags = (
        f" [--{flag.rstrip('=').partition(',')[0]}{' VALUE' * (flag[-1] == '=')}]" for flag in command.flags.split()
    )
    return f"  mc {command.names.partition('|')[0]}{''.join(flags)}"


def _report(call: Call, error: Exception) -> int:
    code, message = getattr(error, "code", ""), str(error)
    if isinstance(error, ClientError):
        code = error.response["Error"].get("Code")
        message = f"{' '.join(call.arguments)}: {code}: {error.response['Error'].get('Message')}"
    if call.has("json"):
        call.say("", status="error", error={"message": message, "cause": {"error": {"Code": code}}})
    else:
        print_error(f"<ERROR> {message}", "mc")
    return 1


def _unsupported(text: str) -> Failed:
    alternative = next(advice for start, advice in _ALTERNATIVES.items() if text.startswith(start))
    return Failed(f"`mc {text}` is not in ZapFS's subset of mc, which `mc --help` lists. {alternative}.")


def _parse(words: Iterator[str], call: Call) -> McCommand:
    name = ""
    for word in words:
        longer = f"{name} {_SYNONYMS.get(word, word)}".lstrip()
        if word == "--":
            call.legacy_forms += ["put -- before all arguments"] if call.arguments else []
            call.arguments += words
        elif word.startswith("-") and word != "-":
            _parse_flag(name, word, words, call)
        elif not call.arguments and any(f"{known} ".startswith(f"{longer} ") for known in _COMMANDS):
            if not name and word in _SYNONYMS:
                call.legacy_forms.append(f"use `mc {longer}`")
            name = longer
        elif name in _COMMANDS:
            call.arguments.append(word)
        else:
            raise _unsupported(longer)
    if (command := _COMMANDS.get(name)) is None:
        raise _unsupported(name)
    call.name = name
    if name in command.legacy.split("|"):
        call.legacy_forms.append(f"use `mc {command.names.partition('|')[0]}`")
    if not command.least <= len(call.arguments) <= command.most:
        amount = f"at least {command.least}" if len(call.arguments) < command.least else f"at most {command.most}"
        raise Failed(f"`mc {name}` takes {amount} arguments, not {len(call.arguments)}")
    return command


def _parse_flag(name: str, word: str, words: Iterator[str], call: Call) -> None:
    given, equals, value = word.partition("=")
    flags, legacy = (_COMMANDS[name].flags, _COMMANDS[name].legacy) if name in _COMMANDS else ("", "")
    for flag in f"{_GLOBAL_FLAGS} {flags}".split():
        if given.lstrip("-") in (spellings := flag.rstrip("=").split(",")):
            found = value if equals else next(words, None) if flag[-1] == "=" else "true"
            if found is None or (flag[-1] != "=" and found not in ("true", "false")):
                raise Failed(f"{given} requires {'a value' if found is None else 'no value, true or false'}")
            if given.startswith("---"):
                call.legacy_forms.append(f"replace {given} with --{spellings[0]}")
            if spellings[0] in call.flags:
                call.legacy_forms.append(f"give --{spellings[0]} only once")
            call.flags[spellings[0]] = found
            if f"--{given.lstrip('-')}" in (*_LEGACY_GLOBAL_FLAGS, *legacy.split("|")):
                is_renamed = given.lstrip("-") != spellings[0]
                call.legacy_forms.append(f"replace {given} with --{spellings[0]}" if is_renamed else f"omit {given}")
            return
    raise _unsupported(f"{name} {given}".lstrip())
