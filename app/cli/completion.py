"""`zapfs completion SHELL` prints a script for bash, zsh or fish that completes commands, flags, choices and files.

The scripts are static: starting Python at every Tab, as argcomplete does, would take 0.4 s. shtab writes static scripts
too, but in zsh it offers the verbs of all subjects at once.
"""

import argparse
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from shlex import quote
from typing import Final

from app.cli.command_tree import Argument, Command, Value, list_commands


def completion_script(parser: argparse.ArgumentParser, shell: str) -> str:
    """The script for bash, zsh or fish."""
    return _PRINTERS[shell](list_commands(parser))


def _short(text: str) -> str:
    """The first sentence of an explanation, without its stop."""
    return re.split(r"\.(?:\s|$)", text, maxsplit=1)[0]


# --- bash


_BASH: Final = r"""# Completion of zapfs for bash. To install it for all users:
#   zapfs completion bash | sudo tee /etc/bash_completion.d/zapfs >/dev/null
# This needs the package bash-completion. Without it, put this line into ~/.bashrc:
#   source <(zapfs completion bash)

# Sets what can follow the command $1. A flag with a value is FLAG=KIND.
# Rare flags are offered when their first letter is typed.
_zapfs_command() {
    commands='' flags='' rare='' arguments=''
    case $1 in
@COMMANDS@
    esac
}

_zapfs() {
    local IFS=$' \t\n' commands flags rare arguments command='' kind='' joined='' word flag
    local -a words=()
    COMPREPLY=()
    # Readline splits words at = and : too.
    for word in "${COMP_WORDS[@]:1:COMP_CWORD}"; do
        if [[ ${#words[@]} -gt 0 && ($joined || $word == [:=]*) ]]; then
            words[${#words[@]} - 1]+=$word
        else
            words+=("$word")
        fi
        [[ $word == [:=]* ]] && joined=yes || joined=''
    done
    local current=${words[${#words[@]} - 1]}
    _zapfs_command ''
    for word in "${words[@]:0:${#words[@]} - 1}"; do
        if [[ $kind ]]; then
            kind=''
        elif [[ $word == -* ]]; then
            for flag in $flags $rare; do [[ $flag == "$word="* ]] && kind=${flag#*=}; done
        elif [[ " $commands " == *" $word "* ]]; then
            command+="${command:+ }$word"
            _zapfs_command "$command"
        elif [[ $commands ]]; then
            return
        elif [[ $arguments != *... ]]; then
            [[ $arguments == *' '* ]] && arguments=${arguments#* } || arguments=''
        fi
    done
    if [[ ! $kind && $current == -*=* ]]; then
        for flag in $flags $rare; do [[ $flag == "${current%%=*}="* ]] && kind=${flag#*=}; done
        current=${current#*=}
    elif [[ ! $kind && ($current == -* || ! $commands$arguments$current) ]]; then
        [[ $current == --?* ]] && flags+=" $rare"
        for flag in $flags; do kind+=" ${flag%%=*}"; done
    fi
    [[ $kind ]] || kind=${commands:-${arguments%% *}}
    case ${kind%...} in
    FILE) compopt -o default ;;
    DIRECTORY) compopt -o dirnames ;;
    TEXT) ;;
    *) COMPREPLY=($(compgen -W "${kind//|/ }" -- "$current")) ;;
    esac
}

complete -F _zapfs zapfs"""


def _bash(commands: Iterable[Command]) -> str:
    cases = []
    for command in commands:
        descriptions = {
            "commands": [name for name, _ in command.subcommands],
            "flags": [_bash_flag(flag) for flag in command.flags if not flag.rare],
            "rare": [_bash_flag(flag) for flag in command.flags if flag.rare],
            "arguments": [_kind(argument) + ("..." if argument.many else "") for argument in command.arguments],
        }
        sets = " ".join(f"{name}={quote(' '.join(words))}" for name, words in descriptions.items() if words)
        cases.append(f"    {quote(' '.join(command.words))}) {sets} ;;")
    return _BASH.replace("@COMMANDS@", "\n".join(cases))


def _bash_flag(flag: Argument) -> str:
    return flag.flag if flag.value is Value.NONE else f"{flag.flag}={_kind(flag)}"


def _kind(argument: Argument) -> str:
    return "|".join(argument.choices) or argument.value.name


# --- zsh


_ZSH: Final = r"""#compdef zapfs
# Completion of zapfs for zsh. To install it for all users:
#   zapfs completion zsh | sudo tee /usr/local/share/zsh/site-functions/_zapfs >/dev/null
# Or put this line into ~/.zshrc, after compinit:
#   source <(zapfs completion zsh)

# Sets what can follow the command $1. Rare flags are hidden until their first letter is typed.
_zapfs_command() {
    subcommands=() arguments=()
    case $1 in
@COMMANDS@
    esac
}

_zapfs() {
    local command='' rare=''
    local -a subcommands arguments
    [[ $PREFIX == (|-|--) ]] && rare='!'
    _zapfs_command ''
    while (( CURRENT > 2 )) && [[ -n ${(M)subcommands:#${(b)words[2]}:*} ]]; do
        command+="${command:+ }$words[2]"
        shift words
        (( CURRENT-- ))
        _zapfs_command $command
    done
    if (( $#subcommands && CURRENT == 2 )) && [[ $PREFIX != -* ]]; then
        _describe -t commands command subcommands
    else
        _arguments $arguments
    fi
}

if [[ $funcstack[1] == _zapfs ]]; then
    _zapfs "$@"
else
    compdef _zapfs zapfs
fi"""
_ZSH_ACTIONS: Final[Mapping[Value, str]] = {Value.TEXT: " ", Value.FILE: "_files", Value.DIRECTORY: "_files -/"}


def _zsh(commands: Iterable[Command]) -> str:
    cases = []
    for command in commands:
        subcommands = [quote(f"{name}:{_short(text)}") for name, text in command.subcommands]
        arguments = [_zsh_argument(one) for one in (*command.flags, *command.arguments)]
        sets = [f"{name}=({' '.join(words)})" for name, words in _named(subcommands, arguments) if words]
        cases.append(f"    {quote(' '.join(command.words))}) {' '.join(sets)} ;;")
    return _ZSH.replace("@COMMANDS@", "\n".join(cases))


def _named(subcommands: list[str], arguments: list[str]) -> Iterable[tuple[str, list[str]]]:
    return ("subcommands", subcommands), ("arguments", arguments)


def _zsh_argument(argument: Argument) -> str:
    """As _arguments takes it: --flag=[text]:value:action, or :value:action."""
    action = f"({' '.join(argument.choices)})" if argument.choices else _ZSH_ACTIONS.get(argument.value, "")
    name = argument.metavar.replace(":", "\\:")
    if not argument.flag and argument.value is Value.TEXT and not argument.choices:
        action = f"_guard '^-*' {quote(name)}"  # else zsh waits for this argument where a flag is begun
    value = f":{name}:{action}"
    if not argument.flag:
        return quote(("*" if argument.many else ":" if argument.optional else "") + value)
    text = re.sub(r"([][\\])", r"\\\1", _short(argument.text))
    spec = f"{argument.flag}[{text}]" if argument.value is Value.NONE else f"{argument.flag}=[{text}]{value}"
    return ("$rare" if argument.rare else "") + quote(("*" if argument.many else "") + spec)


# --- fish


_FISH: Final = r"""# Completion of zapfs for fish. To install it:
#   zapfs completion fish > ~/.config/fish/completions/zapfs.fish

function __zapfs_at --description 'Whether the words before the cursor match one of these patterns'
    set -l words (commandline -opc)[2..]
    for pattern in $argv
        string match -q -- $pattern "$words " && return 0
    end
    return 1
end

function __zapfs_rare --description 'As __zapfs_at, but not before the first letter of a flag is typed'
    string match -q -r '^--?$' -- (commandline -ct) && return 1
    __zapfs_at $argv
end

complete -c zapfs -f
@COMMANDS@"""
_FISH_VALUES: Final[Mapping[Value, str]] = {
    Value.NONE: "",
    Value.TEXT: " -x",
    Value.FILE: " -r -F",
    Value.DIRECTORY: " -x -a '(__fish_complete_directories)'",
}


def _fish(commands: Iterable[Command]) -> str:
    """Commands that share a flag share its line, as fish looks at the condition of every line at each Tab."""
    lines, places = [], defaultdict[Argument, list[str]](list)
    for command in commands:
        at = " ".join((*command.words, "")) or " "
        for name, text in command.subcommands:
            lines.append(f"complete -c zapfs -n \"__zapfs_at '{at}'\" -a {name} -d {quote(_short(text))}")
        for flag in command.flags:
            places[flag].append(f"'{at}'" if command.subcommands else f"'{at}*'")
        for before, argument in enumerate(command.arguments):
            if argument.choices:
                values = quote(" ".join(argument.choices))
                lines.append(f"complete -c zapfs -n \"__zapfs_at '{at}{'* ' * before}'\" -a {values}")
            elif argument.value is Value.FILE:
                lines.append(f"complete -c zapfs -n \"__zapfs_at '{at}{'* ' * before}*'\" -F")
    for flag, patterns in places.items():
        when = "__zapfs_rare" if flag.rare else "__zapfs_at"
        value = f" -x -a {quote(' '.join(flag.choices))}" if flag.choices else _FISH_VALUES[flag.value]
        name = f"-l {flag.flag.removeprefix('--')}{value} -d {quote(_short(flag.text))}"
        lines.append(f'complete -c zapfs -n "{when} {" ".join(patterns)}" {name}')
    return _FISH.replace("@COMMANDS@", "\n".join(lines))


_PRINTERS: Final[Mapping[str, Callable[[Iterable[Command]], str]]] = {"bash": _bash, "zsh": _zsh, "fish": _fish}
