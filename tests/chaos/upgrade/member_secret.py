"""Rotates the cluster secret of three database members: `python -m tests.chaos.upgrade.member_secret`.

Every restart must rejoin the running cluster. One member also loses its directory while the secrets differ, and
must get a full copy.
"""

import base64
import os
import shutil
import signal

from tests.support.cluster.galera import SECONDS_MAX, Galera, running_galera
from tests.support.server import temporary_directory


def restart(cluster: Galera, number: int, secrets: tuple[bytes, bytes], *, is_wiped: bool) -> None:
    """Restart a member with (secret, secondary secret). Another member accepts a write meanwhile."""
    process, config = cluster.processes[number], cluster.config(number)
    process.send_signal(signal.SIGTERM)
    assert process.wait(SECONDS_MAX) == 0, cluster.logs()
    cluster.sql((number + 1) % 3, "INSERT INTO restarts VALUES (NULL)")
    if is_wiped:
        shutil.rmtree(cluster.directory(number))
    lines = [line for line in config.read_text().splitlines() if not line.startswith("cluster_secret")]
    for name, secret in zip(("cluster_secret", "cluster_secret_secondary"), secrets, strict=True):
        lines.append(f'{name} = "{base64.b64encode(secret).decode()}"')
    config.write_text("\n".join(lines))
    cluster.start(number)
    members = cluster.command(number, "members", "--wait", str(int(SECONDS_MAX)))
    assert members.returncode == 0, members.stdout + members.stderr + cluster.logs()


def main() -> None:
    with temporary_directory() as root, running_galera(root) as cluster:
        cluster.sql(0, "CREATE TABLE restarts (id INT AUTO_INCREMENT PRIMARY KEY)")
        old, new = cluster.secret, os.urandom(32)
        for step, secrets in enumerate(((old, new), (new, old), (new, b"")), 1):
            for number in range(3):
                restart(cluster, number, secrets, is_wiped=(step, number) == (2, 0))
                print(f"step {step}: member {number} has rejoined", flush=True)
        assert [cluster.sql(number, "SELECT count(*) FROM restarts") for number in range(3)] == [((9,),)] * 3
    print("all members have all writes")


if __name__ == "__main__":
    main()
