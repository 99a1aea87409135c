"""The single MariaDB server of `zapfs cluster`, in the cluster's directory and on loopback."""

from pathlib import Path

from app.adapters.galera import programs
from app.core.errors import Unavailable
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists


def database_command(root: Path, port: int, password: str) -> list[str]:
    """Create the database in `root` if there is none yet. Returns the command that runs the server. Raises CannotStart,
    OSError."""
    if not exists(root / "data" / "mysql"):
        make_directory(root, parents=True)
        try:
            programs.install_database(root / "data", "--auth-root-authentication-method=normal")
        except Unavailable as error:
            raise CannotStart(str(error)) from error
    users = (
        "CREATE DATABASE IF NOT EXISTS zapfs;\n"
        f"CREATE OR REPLACE USER zapfs@'127.0.0.1' IDENTIFIED BY '{password}';\n"
        "GRANT ALL ON zapfs.* TO zapfs@'127.0.0.1';\n"
        f"ALTER USER root@localhost IDENTIFIED BY '{password}';\n"
    )
    write_durably(root / "users.sql", users.encode())
    return [
        programs.find_program(programs.SERVER),
        "--no-defaults",
        f"--datadir={root / 'data'}",
        *programs.user_options(),
        "--bind-address=127.0.0.1",
        f"--port={port}",
        "--socket=../socket",  # seen from its data: a whole path may be too long for a socket
        f"--pid-file={root / 'pid'}",
        f"--init-file={root / 'users.sql'}",
        "--skip-name-resolve",
        "--innodb-buffer-pool-size=64M",
        "--innodb-log-file-size=32M",
        "--max-connections=500",
    ]
