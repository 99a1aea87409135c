"""deploy/docker without an engine: its files name settings, commands, secrets and services that exist."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from app.cli.command import build_parser
from app.config.settings import ACCEPTED_NAMES, ROLES, resolve_settings, variable_of
from tests.support.server import ROOT

FOLDER = ROOT / "deploy" / "docker"


def with_defaults(text: object) -> str:
    """As podman-compose 1.0 reads it when no variable is set. It does not substitute an empty default."""
    return re.sub(r"\$\{\w+:-([^}]+)}", r"\1", str(text))


OVERLAYS = {"apply.yaml": "compose.yaml", "cluster-apply.yaml": "cluster.yaml"}
COMPOSE = {name: yaml.safe_load((FOLDER / name).read_text()) for name in (*OVERLAYS.values(), *OVERLAYS)}
SECRET_FILES = {name: Path(with_defaults(one["file"])) for name, one in COMPOSE["cluster.yaml"]["secrets"].items()}
SERVICES = [
    pytest.param(file, name, id=f"{file}-{name}")
    for file, content in COMPOSE.items()
    for name, service in content["services"].items()
    if "ZAPFS_IMAGE" in service.get("image", "")  # the database's services extend other files
]
SECRETS_OF = {
    "manager": {"cluster_secret", "cluster_secret_secondary", "iam_master_key", "root_access_key", "root_secret_key"},
    "file": {"cluster_secret", "cluster_secret_secondary"},
    "metadata": {"backup_secret_key", "cluster_secret", "cluster_secret_secondary", "iam_master_key", "metadata_url"},
    "migrate": {"cluster_secret", "cluster_secret_secondary", "metadata_url"},
}


def image_environment() -> dict[str, str]:
    """The variables that the image sets."""
    text = (FOLDER / "Dockerfile").read_text().replace("\\\n", " ")
    return dict(pair.split("=", 1) for line in re.findall(r"^ENV (.*)$", text, re.MULTILINE) for pair in line.split())


@pytest.fixture(scope="module")
def secrets(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder that make-secrets makes."""
    made = tmp_path_factory.mktemp("docker") / "make-secrets"
    shutil.copy(FOLDER / "make-secrets", made)
    shutil.copy(FOLDER / "no-secret", made.parent)
    subprocess.run([made], check=True, capture_output=True)
    return made.with_name("secrets")


@pytest.mark.parametrize(("overlay", "base"), OVERLAYS.items())
def test_declared_state_is_sent_to_a_port_on_which_its_service_listens(overlay: str, base: str) -> None:
    service = COMPOSE[overlay]["services"]["apply"]
    host, port = service["command"].rpartition("http://")[2].split(":")
    assert list(service["depends_on"]) == [host]
    bind = "ZAPFS_OPS_BIND" if host.startswith("gateway") else "ZAPFS_ADMIN_BIND"
    assert COMPOSE[base]["services"][host]["environment"][bind] == f"0.0.0.0:{port}"


def test_the_image_sets_variables_that_are_settings() -> None:
    found = {name for name in image_environment() if name.startswith("ZAPFS_")}
    assert found
    assert found <= {variable_of(name) for name in ACCEPTED_NAMES}


@pytest.mark.parametrize(("file", "name"), SERVICES)
def test_services_start_with_commands_and_settings_that_exist(
    file: str, name: str, secrets: Path, tmp_path: Path
) -> None:
    service = COMPOSE[file]["services"][name]
    given = vars(build_parser().parse_args(shlex.split(service.get("command", "server"))))
    own = tmp_path / "secrets"
    own.mkdir()
    for secret in service.get("secrets", []):
        shutil.copy(secrets.parent / SECRET_FILES[secret], own / secret)
    variables = service.get("environment", {})
    assert {name for name in variables if name.startswith("ZAPFS_")} <= {variable_of(name) for name in ACCEPTED_NAMES}
    # `podman-compose exec` passes a variable without a value as the text "None".
    environment = image_environment() | {name: with_defaults(value) for name, value in variables.items()}
    flags = {name: value for name, value in given.items() if name in ACCEPTED_NAMES and value is not None}
    settings = resolve_settings(flags, environment | {"CREDENTIALS_DIRECTORY": str(own)})
    assert settings.server_backup_to == ""
    if given["command"] in ROLES and given["command"] != "server":
        assert settings.node_id == name
        assert given["command"] != "metadata" or environment["ZAPFS_NODE_ID"] == name, "a restore needs it"
        assert settings.advertise.startswith(f"{name}:")
        assert settings.cluster_secret
    assert {*service.get("secrets", [])} == SECRETS_OF.get(given["command"], {*service.get("secrets", [])})


@pytest.mark.parametrize(("file", "name"), SERVICES)
def test_services_have_no_more_rights_than_they_need(file: str, name: str) -> None:
    service = COMPOSE[file]["services"][name]
    assert service["read_only"] is True
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    published = [port for port in service.get("ports", ()) if not port.startswith("${CONSOLE_ADDRESS:-127.0.0.1}:")]
    assert file == "compose.yaml" or not published, "only the balancer is reachable from other machines"


def test_the_console_is_published_on_loopback_by_default() -> None:
    service = COMPOSE["compose.yaml"]["services"]["zapfs"]
    assert service["environment"]["ZAPFS_ADMIN_BIND"] == "0.0.0.0:8060"
    assert [with_defaults(port) for port in service["ports"]] == [
        "8082:8082",
        "127.0.0.1:8060:8060",
    ]


def test_a_stop_has_the_time_that_requests_are_given() -> None:
    for content in COMPOSE.values():
        for service in content["services"].values():
            wanted = service.get("environment", {}).get("ZAPFS_SHUTDOWN_TIMEOUT_S")
            if wanted is not None:
                assert int(service["stop_grace_period"].removesuffix("s")) >= wanted + 10


def test_secrets_are_made_once_and_closed_to_other_users(secrets: Path) -> None:
    before = {path.name: path.read_text() for path in secrets.iterdir()}
    assert before.keys() == {path.name for path in SECRET_FILES.values() if path.parent.name == "secrets"}
    assert secrets.stat().st_mode & 0o777 == 0o700
    subprocess.run([secrets.with_name("make-secrets")], check=True, capture_output=True)
    assert {path.name: path.read_text() for path in secrets.iterdir()} == before


def test_the_cluster_knows_all_its_nodes() -> None:
    services: dict[str, Any] = COMPOSE["cluster.yaml"]["services"]
    of = {
        kind: [name for name in services if re.fullmatch(rf"{kind}-\d", name)]
        for kind in ("manager", "file", "gateway")
    }
    managers = services["gateway-1"]["environment"]["ZAPFS_MANAGERS"].split(",")
    assert managers == [f"{name}:8050" for name in of["manager"]]
    devices = shlex.split(services["devices"]["command"])
    assert [word for word in devices if word.startswith("file-")] == of["file"]
    balanced = re.findall(r"^    server (\S+) (\S+):8082$", (FOLDER / "haproxy.cfg").read_text(), re.MULTILINE)
    assert balanced == [(name, name) for name in of["gateway"]]


def test_the_compose_file_in_the_root_differs_only_in_relative_paths():
    moved = (FOLDER / "compose.yaml").read_text().replace(": ../..", ": .").replace(":-./", ":-./deploy/docker/")
    assert yaml.safe_load((ROOT / "compose.yaml").read_text()) == yaml.safe_load(moved)
