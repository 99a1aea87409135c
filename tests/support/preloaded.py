"""Runs `aws` and `zapfs admin` without importing them for every command, which takes most of their time.

A server process imports the program once and forks for each command. A tiny client passes it the arguments,
environment, working directory and standard streams, and exits with the command's code. Signals are not forwarded.
"""

import atexit
import json
import os
import select
import shlex
import socket
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

Main = Callable[[list[str]], int | None]

_MESSAGE_BYTES_MAX = 1 << 20
_CLIENT = """import json, os, socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.connect(sys.argv[1])
socket.send_fds(connection, [json.dumps([sys.argv[2:], os.getcwd(), dict(os.environ)]).encode() + b"\\n"], [0, 1, 2])
sys.exit(int(connection.recv(16) or b"255"))
"""


@cache
def preloaded(program: str) -> tuple[str, ...]:
    """The start of a command line that runs "aws" or "zapfs". The server exits with this process."""
    directory = tempfile.TemporaryDirectory(prefix="zapfs-test-")
    address = f"{directory.name}/socket"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        listener.listen(64)
        process = subprocess.Popen(
            [sys.executable, "-m", __name__, program, str(listener.fileno())],
            cwd=Path(__file__).parents[2],
            env=os.environ | {"HOME": directory.name},
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
        )
    atexit.register(directory.cleanup)
    atexit.register(process.communicate)  # closes its standard input
    return (sys.executable, "-ISE", "-c", _CLIENT, address)


def install_aws(directory: Path) -> None:
    """Write a program `aws` into the directory, for shell scripts."""
    (directory / "aws").write_text(f'#!/bin/sh\nexec {shlex.join(preloaded("aws"))} "$@"\n')
    (directory / "aws").chmod(0o755)


def _load_aws() -> Main:
    from awscli.clidriver import create_clidriver

    driver, data_path = create_clidriver(), os.environ["AWS_DATA_PATH"]  # set when awscli is imported
    for service in ("s3", "iam", "sts"):  # the session caches botocore's service models
        driver.session.create_client(service, "us-east-1", aws_access_key_id="-", aws_secret_access_key="-")

    def main(arguments: list[str]) -> int | None:
        os.environ["AWS_DATA_PATH"] = data_path
        return driver.main(arguments)

    return main


def _load_zapfs() -> Main:
    import app.cli.admin.client

    app.cli.command.build_parser()
    return app.cli.main


def _run(program: str, main: Main, connection: socket.socket) -> int:
    """Runs one command in a forked process."""
    text, streams, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES_MAX, 3)
    while not text.endswith(b"\n"):
        text += connection.recv(_MESSAGE_BYTES_MAX)
    arguments, directory, environment = json.loads(text)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = [program, *arguments]
    try:
        return main(arguments) or 0
    except SystemExit as end:
        return int(end.code or 0)
    except Exception:  # noqa: BLE001 -- as the interpreter would
        traceback.print_exc()
        return 1
    finally:
        with suppress(OSError):
            sys.stdout.flush()


def _serve(program: str, listener: socket.socket) -> None:
    """Forks for each command, until standard input is closed."""
    main = {"aws": _load_aws, "zapfs": _load_zapfs}[program]()
    waiting = select.poll()  # select() fails for descriptors above 1023
    for source in (listener, sys.stdin):
        waiting.register(source, select.POLLIN)
    while sys.stdin.fileno() not in dict(waiting.poll()):
        connection, _ = listener.accept()
        if os.fork() == 0:
            try:
                connection.sendall(b"%d" % _run(program, main, connection))
            finally:
                os._exit(0)
        connection.close()
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


if __name__ == "__main__":
    _serve(sys.argv[1], socket.socket(fileno=int(sys.argv[2])))
