"""Each process loads only what it needs: there are many of them, and each takes its memory."""

import subprocess
import sys

import pytest

from tests.tidy.source import ROOT

pytestmark = pytest.mark.system

UNUSED = ("app.api.admin", "app.services.cluster", "boto3", "flask", "grpc", "jwt", "ldap3", "pydantic", "pymysql")

BROKERS = ("amqp", "confluent_kafka", "nats", "redis")

NOT_ON_FILE_HOSTS = (
    *("app.adapters.metadata", "app.api.admin.app", "app.api.s3", "app.core.s3.xml", "app.ports.metadata"),
    *("boto3", "botocore", "flask", "jinja2", "jwt", "ldap3", "pydantic", "pymysql", "urllib3"),
)
FILE_HOST = "app.cli.command, app.cli.serve.cluster_file_host, app.runtime.http1.worker, roles.file"
GATEWAY = "app.cli.command, app.cli.serve.cluster_gateway, app.runtime.http1.worker, roles.metadata"


@pytest.mark.parametrize(
    ("modules", "unused"),
    [
        (FILE_HOST, (*NOT_ON_FILE_HOSTS, "app.services.healing", "cryptography", "grpc")),
        (f"{FILE_HOST}, roles.file_agent", NOT_ON_FILE_HOSTS),
        (
            GATEWAY,
            ("app.api.admin", "app.services.cluster.admin", "boto3", "flask", "grpc", "jwt", "ldap3", "pydantic"),
        ),
        (f"{GATEWAY}, roles.metadata_agent", ("app.api.console", "boto3", "jwt", "ldap3", "pysyncobj")),
        ("app.cli.serve.cluster_manager, roles.manager_core", ("app.api.s3", "boto3", "flask", "pydantic", "pymysql")),
        ("app.backup.stores.file_worker", ("app.core.cluster", "gevent")),
    ],
    ids=["file host worker", "file host agent", "gateway worker", "gateway agent", "manager core", "backup files"],
)
def test_cluster_process_does_not_import_modules_of_other_roles(modules, unused):
    """A process inherits the modules of its front process."""
    code = f"import sys, {modules}; print([name for name in {unused} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.parametrize("role", ["roles.server_agent", "roles.metadata_agent"])
def test_clients_of_brokers_are_loaded_with_the_first_event_only(role):
    code = f"import sys, {role}; print([name for name in {BROKERS} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_an_s3_worker_does_without_the_packages_of_other_processes():
    code = f"import sys, roles.s3; print([name for name in {UNUSED} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.parametrize("role", ["roles.s3", "roles.server_agent", "roles.file"])
def test_the_library_for_crcs_does_not_delay_the_start(role):
    code = f"import sys, {role}; print('_awscrt' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


READER_OF_A_REMOTE = """
import sys, time
from app.adapters.remotes import RemoteClients, RemoteClocks
from app.core.cluster.remotes import Remote
clients = RemoteClients(dict, lambda *_: "secret", RemoteClocks(int, time.monotonic, time.sleep, time.time))
assert clients.of(Remote("there", "http://127.0.0.1:9", "us-east-1", "key", b"", 0)).open
print("boto3" in sys.modules)
"""


def test_reading_remote_does_not_import_boto3():
    done = subprocess.run([sys.executable, "-c", READER_OF_A_REMOTE], cwd=ROOT, capture_output=True, text=True)
    assert done.stdout == "False\n", done.stderr


def test_single_server_does_not_import_the_modules_of_a_replicated_database():
    unused = ("app.core.database_members", "app.core.sick_members")
    code = f"import sys, roles.server_agent; print([name for name in {unused} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"
