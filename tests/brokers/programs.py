"""Message brokers for tests: processes of their own on loopback that are started, killed, started again and read.

redis-server and nats-server are Debian's and start at once. RabbitMQ is conda-forge's and Kafka is Maven Central's
(kafka-jars.txt), fetched once into the virtual environment; they take minutes and are started by `make brokers` only.
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, ClassVar

import amqp
import nats
import redis
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.certificates import Authority
from tests.support.fetched import fetch_from_conda_forge, fetched_once
from tests.support.ports import free_port

PASSWORD = 'pass "word" <%ü>'
START_SECONDS_MAX = 300.0
MAVEN = "https://repo.maven.apache.org/maven2"


class Broker:
    """A message broker process.

    `urls`: of the targets that it has, by name. Everything it keeps is in `directory`, with a file `password`.
    `certificates`: options of a URL with those that a client needs where it asks for one.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.directory = directory
        self.port = free_port()
        self.urls: Mapping[str, str] = {}
        self._process: subprocess.Popen[bytes] | None = None
        (directory / "password").write_text(f"{PASSWORD}\n")
        self.authority = authority = Authority(directory)
        certificate, key = authority.write(directory, "server", "localhost")
        client = directory / "client.pem"
        client.write_bytes(b"".join(authority.issue("client")))
        self.certificate, self.key = certificate, key
        self.certificates = f"ca={authority.path}&cert={client}"

    def command(self) -> Sequence[str]:
        raise NotImplementedError

    def records(self, name: str) -> list[dict[str, Any]]:
        """The records of every event that it has for a target."""
        raise NotImplementedError

    def start(self, environment: Mapping[str, str] | None = None, executable: str | None = None) -> None:
        """Returns when it accepts connections."""
        with (self.directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                self.command(),
                executable=executable,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env=os.environ | (environment or {}),
                process_group=0,
            )
        try:
            self.until(self._answers)
        except BaseException:
            self.kill()
            raise

    def until(self, ready: Callable[[], object]) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while not ready():
            assert self._process is not None
            assert self._process.poll() is None, (self.directory / "log").read_text()[-2000:]
            assert time.monotonic() < deadline, (self.directory / "log").read_text()[-2000:]
            time.sleep(0.05)

    def _answers(self) -> bool:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 1):
            return True
        return False

    def kill(self) -> None:
        """As a crash would; returns when it is gone."""
        if self._process is not None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None


class Redis(Broker):
    """A list by TLS, a stream and a channel."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.tls_port = free_port()
        self.urls = {
            "list": f"rediss://default@localhost:{self.tls_port}/2?list=to%20do&{self.certificates}",
            "stream": f"redis://127.0.0.1:{self.port}?stream=events&maxlen=1000",
            "channel": f"redis://127.0.0.1:{self.port}?channel=events",
            "doubted": f"rediss://localhost:{self.tls_port}?list=never",
        }
        self._heard = redis.Redis(port=self.port, password=PASSWORD).pubsub(ignore_subscribe_messages=True)
        (directory / "config").write_text(
            f"bind 127.0.0.1\nport {self.port}\nappendonly yes\nappendfsync always\n"
            f"requirepass {json.dumps(PASSWORD, ensure_ascii=False)}\n"
            f"tls-port {self.tls_port}\ntls-cert-file {self.certificate}\ntls-key-file {self.key}\n"
            f"tls-ca-cert-file {self.authority.path}\ntls-auth-clients yes\n"
        )

    def command(self) -> Sequence[str]:
        return ["redis-server", "config"]

    def start(self, environment: Mapping[str, str] | None = None, executable: str | None = None) -> None:
        """Debian's package of the server would start a service; the program is in the package of the tools as well."""
        super().start(environment, "/usr/bin/redis-check-rdb")
        self._heard.subscribe("events")

    def records(self, name: str) -> list[dict[str, Any]]:
        found: list[bytes] = []
        if name == "list":
            found = redis.Redis(port=self.port, password=PASSWORD, db=2).lrange("to do", 0, -1)
        elif name == "stream":
            entries = redis.Redis(port=self.port, password=PASSWORD).xrange("events")
            found = [fields[b"event"] for _, fields in entries]
        elif name == "channel":
            while message := self._heard.get_message(timeout=0.1):
                found.append(message["data"])
        return records_of(found)


class Nats(Broker):
    """A subject that a stream keeps, one that none keeps, and one that is forbidden; by TLS."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._context = self.authority.context()
        self._context.load_cert_chain(directory / "client.pem")
        own = f"natss://zapfs@localhost:{self.port}"
        self.urls = {
            "nats": f"{own}/store.events?{self.certificates}",
            "plain": f"{own}/store.plain?jetstream=false&{self.certificates}",
            "forbidden": f"{own}/secret?jetstream=false&{self.certificates}",
        }
        (directory / "config").write_text(
            f'listen: "127.0.0.1:{self.port}"\njetstream {{ store_dir: "{directory}/data" }}\n'
            f'tls {{ cert_file: "{self.certificate}", key_file: "{self.key}"\n'
            f' ca_file: "{self.authority.path}", verify: true }}\n'
            f"authorization {{ users: [ {{ user: zapfs, password: {json.dumps(PASSWORD, ensure_ascii=False)}\n"
            " permissions: { publish: { deny: [secret] } } } ] }\n"
        )

    def command(self) -> Sequence[str]:
        return ["nats-server", "--config", "config"]

    def add_stream(self) -> None:
        """Keep the events of one subject."""
        asyncio.run(self._do(lambda client: client.jetstream().add_stream(name="EVENTS", subjects=["store.events"])))

    def records(self, name: str) -> list[dict[str, Any]]:
        async def read(client: Any) -> list[bytes]:
            stream = client.jetstream()
            last = (await stream.stream_info("EVENTS")).state.last_seq
            return [(await stream.get_msg("EVENTS", number + 1)).data for number in range(last)]

        return records_of(asyncio.run(self._do(read))) if name == "nats" else []

    async def _do(self, act: Callable[[Any], Any]) -> Any:
        server = f"tls://localhost:{self.port}"
        client = await nats.connect(server, user="zapfs", password=PASSWORD, tls=self._context)
        try:
            return await act(client)
        finally:
            await client.close()


class RabbitMq(Broker):
    """A queue, also by TLS, and an undeclared exchange."""

    kept = ("queue", "safe")

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        safe = free_port()
        self._prefix = fetch_from_conda_forge("rabbitmq-server ==4.2.5")
        self.urls = {
            "queue": f"amqp://guest@localhost:{self.port}/?routing_key=events",
            "safe": f"amqps://guest@localhost:{safe}?routing_key=events&{self.certificates}",
            "nowhere": f"amqp://guest@localhost:{self.port}/%2F?exchange=none",
        }
        (directory / "password").write_text("guest")  # what RabbitMQ is made with
        (directory / "rabbitmq.conf").write_text(
            f"listeners.ssl.1 = 127.0.0.1:{safe}\nssl_options.cacertfile = {self.authority.path}\n"
            f"ssl_options.certfile = {self.certificate}\nssl_options.keyfile = {self.key}\n"
            "ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true\n"
        )
        (directory / "plugins").write_text("[].")

    def command(self) -> Sequence[str]:
        return ["sh", "-c", "epmd & exec rabbitmq-server"]  # or Erlang starts its port mapper permanently

    def start(self, environment: Mapping[str, str] | None = None, executable: str | None = None) -> None:
        """Returns when it has opened its queues too."""
        own = self.directory
        super().start(
            {
                "HOME": str(own),
                "PATH": f"{self._prefix}/bin:{os.environ['PATH']}",
                "RABBITMQ_CONFIG_FILE": str(own / "rabbitmq.conf"),
                "RABBITMQ_ENABLED_PLUGINS_FILE": str(own / "plugins"),
                "RABBITMQ_LOG_BASE": str(own),
                "RABBITMQ_MNESIA_BASE": str(own / "data"),
                "RABBITMQ_NODENAME": f"test{self.port}@localhost",
                "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
                "RABBITMQ_NODE_PORT": str(self.port),
                "RABBITMQ_DIST_PORT": str(free_port()),
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
                "ERL_EPMD_ADDRESS": "127.0.0.1",
                "ERL_EPMD_PORT": str(free_port()),
            }
        )

    def declare(self) -> None:
        """Add the queue."""
        with amqp.Connection(f"localhost:{self.port}") as connection:
            connection.channel().queue_declare("events", durable=True, auto_delete=False)

    def records(self, name: str) -> list[dict[str, Any]]:
        found: list[bytes] = []
        if name == "queue":
            with amqp.Connection(f"localhost:{self.port}") as connection:
                channel = connection.channel()
                while message := channel.basic_get("events"):
                    found.append(message.body)
        return records_of(found)


class Kafka(Broker):
    """A topic of two partitions, on one node in KRaft mode."""

    kept = ("topic", "safe")
    topic: ClassVar[str] = "events"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        controller, safe = free_port(), free_port()
        self._jars = fetch_kafka()
        (directory / "both.pem").write_bytes(self.certificate.read_bytes() + self.key.read_bytes())
        self.urls = {
            "topic": f"kafka://127.0.0.1:{self.port}/{self.topic}",
            "safe": f"kafkas://zapfs@localhost:{safe}/{self.topic}?sasl=PLAIN&{self.certificates}",
        }
        (directory / "password").write_text("a password\n")
        login = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_zapfs="a password";'
        about = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@127.0.0.1:{controller}",
            "listeners": f"PLAINTEXT://127.0.0.1:{self.port},SASL_SSL://localhost:{safe},"
            f"CONTROLLER://127.0.0.1:{controller}",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": login,
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": directory / "both.pem",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.authority.path,
            "listener.name.sasl_ssl.ssl.client.auth": "required",
            "controller.listener.names": "CONTROLLER",
            "log.dirs": directory / "data",
            "offsets.topic.replication.factor": 1,
            "auto.create.topics.enable": "false",
        }
        (directory / "properties").write_text("".join(f"{name}={value}\n" for name, value in about.items()))
        storage = ["kafka.tools.StorageTool", "format", "-t", "abcdefghijklmnopqrstuv", "-c", "properties"]
        subprocess.run([*self._java(), *storage], cwd=directory, check=True, capture_output=True)

    def _java(self) -> list[str]:
        return ["java", "-Xmx256m", "-cp", f"{self._jars}/*"]

    def command(self) -> Sequence[str]:
        return [*self._java(), "kafka.Kafka", "properties"]

    def declare(self) -> None:
        """Add the topic."""
        client = AdminClient({"bootstrap.servers": f"127.0.0.1:{self.port}"})
        client.create_topics([NewTopic(self.topic, 2)])[self.topic].result(30)

    def records(self, name: str) -> list[dict[str, Any]]:
        about = {"group.id": "test", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{self.port}", "enable.partition.eof": True, **about})
        consumer.subscribe([self.topic])
        found, ends = [], 0
        while ends < 2 and (message := consumer.poll(30)) is not None:
            if message.error():
                ends += 1
            else:
                found.append(message.value())
        consumer.close()
        return records_of(found)


class Vault(Broker):
    """HashiCorp Vault with a key of its transit engine, by TLS. It is no broker, but lives as one."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._program = fetch_from_conda_forge("vault ==2.0.1") / "bin" / "vault"
        self._environment = {"VAULT_ADDR": f"https://localhost:{self.port}", "VAULT_CACERT": str(self.authority.path)}
        self._key = ""
        self.setting = f"corp vault://localhost:{self.port}/transit?ca={self.authority.path} {directory / 'token'}"
        (directory / "config.hcl").write_text(
            f'storage "file" {{ path = "{directory}/data" }}\ndisable_mlock = true\n'
            f'listener "tcp" {{\n address = "127.0.0.1:{self.port}"\n'
            f' tls_cert_file = "{self.certificate}"\n tls_key_file = "{self.key}"\n}}\n'
        )

    def command(self) -> Sequence[str]:
        return [str(self._program), "server", "-config=config.hcl"]

    def run(self, *words: str, given: str = "") -> str:
        """The output of a command of Vault's."""
        done = subprocess.run(
            [self._program, *words],
            env=os.environ | self._environment,
            input=given,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def prepare(self) -> None:
        """Initialize it, and make a key that a token may use."""
        secrets = json.loads(self.run("operator", "init", "-key-shares=1", "-key-threshold=1", "-format=json"))
        self._key = secrets["unseal_keys_b64"][0]
        self._environment["VAULT_TOKEN"] = secrets["root_token"]
        self.unseal()
        self.run("secrets", "enable", "transit")
        self.run("write", "-f", "transit/keys/zapfs")
        paths = ("transit/datakey/wrapped/zapfs", "transit/decrypt/zapfs")
        policy = "".join(f'path "{path}" {{ capabilities = ["update"] }}\n' for path in paths)
        self.run("policy", "write", "zapfs", "-", given=policy)
        (self.directory / "token").write_text(self.run("token", "create", "-policy=zapfs", "-field=token"))

    def seal(self) -> None:
        self.run("operator", "seal")

    def unseal(self) -> None:
        self.run("operator", "unseal", self._key)


def records_of(messages: Sequence[bytes]) -> list[dict[str, Any]]:
    """The records in event messages."""
    return [record for message in messages for record in json.loads(message)["Records"]]


def fetch_kafka() -> Path:
    """Where the jars of Kafka are."""
    with fetched_once("kafka") as (place, complete):
        if not complete:
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(lambda name: _fetch_jar(name, place), _jars()))
    return place


def _jars() -> list[str]:
    return Path(__file__).with_name("kafka-jars.txt").read_text().split()


def _fetch_jar(name: str, place: Path) -> None:
    group, artifact, version = name.split(":")
    file = f"{artifact}-{version}.jar"
    url = f"{MAVEN}/{group.replace('.', '/')}/{artifact}/{version}/{file}"
    with urllib.request.urlopen(url, timeout=60) as response:
        (place / file).write_bytes(response.read())
