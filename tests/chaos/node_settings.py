"""Shared settings, certificates and the rotation of secrets in a cluster of `zapfs node`."""

import socket
import ssl
from base64 import b64decode
from pathlib import Path

import pymysql
import pytest

from app.adapters import node_tls
from app.core.cluster.machines import BLOB_PORT, DATABASE_PORT, GRPC_PORT, RAFT_PORT, S3_PORT
from app.core.limits import MEMBER_PORTS
from app.operations.node.node_directory import NodeRecord
from tests.chaos.node_cluster import WrittenCluster, interrupt, printed_command, refusal, say, written_cluster
from tests.support.certificates import Authority
from tests.support.cluster.node_machines import SECONDS_MAX, NodeMachine
from tests.support.waiting import wait_until

_NAMES = [f"10.9.0.{number}" for number in range(11, 30)]


def shared_settings(root: Path) -> None:
    """TLS and backups are turned on once, and reach a replacement. A bad change stops at the first machine."""
    with written_cluster(root) as cluster:
        authority = Authority(root)
        turn_on_tls(cluster, authority)
        renew_certificate(cluster, authority)
        undo_bad_change(cluster, 0, "No machine uses it")
        undo_bad_change(cluster, 1, "It is already in use on a.")
        replace_machine(cluster)


def _restarts(cluster: WrittenCluster) -> list[int]:
    return [machine.log.read_text(errors="replace").count("\nrestarting, as") for machine in cluster.machines]


def _served_certificate(machine: NodeMachine) -> str:
    return ssl.get_server_certificate((machine.address, S3_PORT))


def turn_on_tls(cluster: WrittenCluster, authority: Authority) -> None:
    a, b, _ = cluster.machines
    certificate, key = authority.write(cluster.root, "s3", *_NAMES)
    (cluster.root / "backups").mkdir(exist_ok=True)
    (cluster.root / "shared.toml").write_text(
        f'tls_certificates = ["{certificate}"]\ntls_keys = ["{key}"]\nserver_backup_to = "{cluster.root}/backups"\n'
    )
    words = ["node", "configure", str(cluster.root / "shared.toml")]
    interrupt(b, words, lambda: a.directory.read_record().shared.version)
    a.kill()
    a.boot()
    say(b.output(*words))
    for machine in cluster.machines:
        machine.authority = str(authority.path)
        assert _served_certificate(machine) == certificate.read_text()
    cluster.await_recovery()


def renew_certificate(cluster: WrittenCluster, authority: Authority) -> None:
    before = _restarts(cluster)
    certificate, _ = authority.write(cluster.root, "s3", *_NAMES)
    cluster.machines[2].output("node", "configure", str(cluster.root / "shared.toml"))
    wait_until(lambda: {*map(_served_certificate, cluster.machines)} == {certificate.read_text()}, SECONDS_MAX)
    assert _restarts(cluster) == before
    say("renewed the certificate without a restart")


def undo_bad_change(cluster: WrittenCluster, refusing: int, effect: str) -> None:
    """The setting is valid by itself, but contradicts the node.toml of one machine. Later ones must not restart."""
    b = cluster.machines[1]
    machine = cluster.machines[refusing]
    before = _restarts(cluster)
    own = machine.config.read_text()
    machine.config.write_text(f"{own}notification_targets = []\n")
    arn = "arn:aws:sqs:us-east-1:1:events"
    targets = f"notification_targets={arn} http://127.0.0.1:9/", f"notification_target_accounts={arn} root"
    printed = refusal(b, "node", "configure", "--set", targets[0], "--set", targets[1])
    assert f"the change has stopped at {machine.name}" in printed, printed
    assert effect in printed, printed
    assert _restarts(cluster)[refusing:] == before[refusing:]
    assert "notification" not in b.output(*printed_command(printed, "configure"))
    assert not any(
        "notification_targets" in one.directory.read_record().shared.current.values for one in cluster.machines
    )
    assert refusing or _restarts(cluster)[1:] == before[1:]
    machine.config.write_text(own)
    cluster.await_recovery()
    say(f"undid a change that stopped at {machine.name}")


def replace_machine(cluster: WrittenCluster) -> None:
    a, _, c = cluster.machines
    c.kill()
    wait_until(lambda: a.listing().get("must_not_fail") == ["a", "b"], SECONDS_MAX, interval_s=3)
    new = cluster.replace(2, 14)
    cluster.await_recovery()  # the gateways restart in turn, because a vote has moved
    assert _served_certificate(new) == _served_certificate(a)
    assert "http://" not in "".join(line for line in new.log.read_text().splitlines() if f":{S3_PORT}" in line)
    assert a.listing()["differing_settings"] == {}
    new.output("backup", "create")


def rotation(root: Path) -> None:
    """All secrets are replaced, while a storage-only machine is in the cluster. Each step is interrupted."""
    with written_cluster(root) as cluster:
        a, b, c = cluster.machines
        storage = cluster.new_machine("s", 21)
        storage.enrol("node", "join", a.output("node", "token", "--storage-only").strip())
        a.wait_highly_available("a", "b", "c", "s")
        old = a.directory.read_record()
        old_key = a.directory.master_key_file.read_text()
        for step, runner, victim in (1, a, a), (2, b, c), (3, c, b):
            _interrupt_rotation(runner, victim, old.shared.version + step)
            victim.boot()
            victim.wait_ready()
        say(c.output("node", "rotate"))
        new = a.directory.read_record()
        assert new.shared.version == old.shared.version + 3
        key = _assert_new_master_key(cluster, old_key)
        for machine in cluster.machines:
            _assert_locked_out(machine, old, new)
        for path in filter(Path.is_file, storage.directory.root.glob("*")):
            assert not any(secret in path.read_text() for secret in (key, new.database_password)), path
        a.output("admin", "node", "remove", "s", "--wait")
        cluster.await_recovery()


def single_rotations(root: Path) -> None:
    """Each secret is replaced by itself. During the second rotation, a machine is lost and replaced."""
    with written_cluster(root) as cluster:
        a, b, c = cluster.machines
        old = a.directory.read_record()
        old_key = a.directory.master_key_file.read_text()
        say(a.output("node", "rotate", "master-key"))
        _assert_new_master_key(cluster, old_key)
        assert a.directory.read_record().cluster_secret == old.cluster_secret
        _interrupt_rotation(a, b, old.shared.version + 5, "cluster-secret")
        assert "Finish it with `zapfs node rotate`" in refusal(c, "node", "rotate", "database")
        wait_until(lambda: a.listing().get("must_not_fail") == ["a", "c"], SECONDS_MAX, interval_s=3)
        cluster.replace(1, 14)
        say(c.output("node", "rotate"))
        assert a.directory.read_record().database_password == old.database_password
        say(c.output("node", "rotate", "database"))
        for machine in cluster.machines:
            _assert_locked_out(machine, old, a.directory.read_record())
        cluster.await_recovery()


def _interrupt_rotation(runner: NodeMachine, victim: NodeMachine, version: int, *secrets: str) -> None:
    """Kill the command and a machine, as soon as that machine has adopted a version."""
    interrupt(runner, ["node", "rotate", *secrets], lambda: victim.directory.read_record().shared.version >= version)
    victim.kill()
    say(f"killed {victim.name} at version {version}")


def _assert_new_master_key(cluster: WrittenCluster, old_key: str) -> str:
    (key,) = {machine.directory.master_key_file.read_text() for machine in cluster.machines}
    assert len(key.split()) == 1
    assert key != old_key
    assert cluster.machines[0].directory.retired_keys_file.read_text() == old_key
    return key.strip()


def _assert_locked_out(machine: NodeMachine, old: NodeRecord, new: NodeRecord) -> None:
    for port in (GRPC_PORT, RAFT_PORT, BLOB_PORT):
        assert _is_refused(machine, port, old.cluster_secret, new.cluster_secret), port
    assert not _is_refused(machine, BLOB_PORT, new.cluster_secret, new.cluster_secret)
    assert _is_refused(machine, DATABASE_PORT + MEMBER_PORTS - 1, old.database_secret, new.database_secret)
    identity = node_tls.create_identity(b64decode(new.database_secret), "gateway")
    login = {"host": machine.address, "port": DATABASE_PORT, "user": "zapfs"}
    context = node_tls.socket_context(identity, server=False)
    pymysql.connect(**login, ssl=context, password=new.database_password).close()
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        pymysql.connect(**login, ssl=context, password=old.database_password)


def _is_refused(machine: NodeMachine, port: int, secret: str, trusted: str) -> bool:
    """With TLS 1.3, the client learns that only after its handshake."""
    context = node_tls.socket_context(
        node_tls.create_identity(b64decode(secret), "x", b64decode(trusted)), server=False
    )
    with socket.create_connection((machine.address, port), 30) as plain:
        try:
            with context.wrap_socket(plain) as connection:
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return not connection.recv(1)
        except (ssl.SSLError, ConnectionError):
            return True
