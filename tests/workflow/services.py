"""Substitutes, on loopback, for what the release job uses: GitHub's registry, Docker Hub and `gh`."""

import base64
import json
import socket
import subprocess
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from deploy.deb import PROCESSORS, native_architecture, project_version
from deploy.dist import IMAGES
from tests.rollout.engine import Engine, Place, until
from tests.support.certificates import Authority
from tests.support.ports import free_port
from tests.workflow.jobs import OWNER, TOKEN, Job
from tests.workflow.machine import AUTHORITIES, WORKSPACE, import_debian

_HOST = "registry.test"  # deploy.publish would use no TLS for a loopback address
_TOKEN_HASH = "$2b$05$abcdefghijklmnopqrstuuTYZ4IKoV/JIXC/uluHFMHMKgj.SMh9C"  # bcrypt
_ATTACHED = "build/attached"
_GH = f"""\
#!/bin/bash
# Accepts `release create` with options that the installed gh has, and files below GitHub's limit of 2 GiB.
set -eu
[[ "$1 $2 $3" == "release create $GITHUB_REF_NAME" && $GH_TOKEN == {TOKEN} && $GH_REPO == */* ]]
shift 3
manual=$(GH_NO_UPDATE_NOTIFIER=1 /usr/bin/gh release create --help)
while (($#)); do
    if [[ $1 == --* ]]; then
        grep -q -e " $1 " <<<"$manual" || {{ echo "gh: unknown flag: $1" >&2; exit 1; }}
        if grep -q -E -e " $1 [a-z]" <<<"$manual"; then shift; fi
    else
        (($(stat --format=%s "$1") < 2 ** 31)) || {{ echo "gh: cannot attach $1" >&2; exit 1; }}
        stat --format='%s %n' "$1" | tee --append {WORKSPACE}/{_ATTACHED}
    fi
    shift
done
"""


class Services:
    def __init__(self, folder: Path) -> None:
        self.authority = Authority(folder)
        self.hub_port, self.port = free_port(), free_port()

    def files(self) -> dict[str, str]:
        """Those that lead the container to the substitutes."""
        hub = f'[[registry]]\nprefix = "docker.io"\nlocation = "127.0.0.1:{self.hub_port}"\ninsecure = true\n'
        return {
            "/usr/local/bin/gh": _GH,
            "/etc/containers/registries.conf.d/hub.conf": hub,
            f"{AUTHORITIES}/registry.crt": self.authority.path.read_text(),
        }

    def redirect(self, job: Job) -> Job:
        """The job for the tag of this version."""
        tag = {"GITHUB_ACTOR": OWNER, "GITHUB_REPOSITORY_OWNER": OWNER, "GITHUB_REF_NAME": f"v{project_version()}"}
        variables = job.variables | tag | {"REGISTRY": f"{_HOST}:{self.port}"}
        return replace(job, variables=variables, options=[*job.options, f"--add-host={_HOST}:127.0.0.1"])

    def missing(self, workspace: Path) -> list[str]:
        """What the job should have published, and has not."""
        request = urllib.request.Request(f"https://127.0.0.1:{self.port}/v2/_catalog")
        request.add_header("Authorization", f"Basic {base64.b64encode(f'{OWNER}:{TOKEN}'.encode()).decode()}")
        direct = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.authority.context())
        with urllib.request.build_opener(*direct).open(request, timeout=60) as response:
            published = set(json.load(response)["repositories"])
        if (workspace / _ATTACHED).exists():
            published |= {Path(line).name for line in (workspace / _ATTACHED).read_text().splitlines()}
        files = {"SHA256SUMS", *(path.name for path in workspace.glob("build/dist/*"))}
        return sorted({*files, *(f"{OWNER.lower()}/{name}" for name in (*IMAGES.values(), "charts/zapfs"))} - published)


@contextmanager
def release_services(folder: Path) -> Iterator[Services]:
    services = Services(folder)
    certificate, key = services.authority.write(folder, "registry", _HOST, "127.0.0.1")
    (folder / "users").write_text(f"{OWNER}:{_TOKEN_HASH}\n")
    tls = {"tls": {"certificate": str(certificate), "key": str(key)}}
    login = {"auth": {"htpasswd": {"realm": _HOST, "path": str(folder / "users")}}}
    with _registry(folder / "hub", services.hub_port, {}, {}), _registry(folder / "own", services.port, tls, login):
        _push_base_image(folder, f"127.0.0.1:{services.hub_port}/library/debian:12-slim")
        yield services


@contextmanager
def _registry(folder: Path, port: int, http: Mapping[str, Any], more: Mapping[str, Any]) -> Iterator[None]:
    folder.mkdir()
    storage = {"filesystem": {"rootdirectory": str(folder / "data")}}
    settings = {"version": 0.1, "storage": storage, "http": {"addr": f"127.0.0.1:{port}", **http}, **more}
    (folder / "settings.yml").write_text(json.dumps(settings))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with ExitStack() as running:
        log = running.enter_context((folder / "log").open("w"))
        serve = ["docker-registry", "serve", folder / "settings.yml"]
        running.callback(running.enter_context(subprocess.Popen(serve, stdout=log, stderr=log)).kill)
        until(is_listening, f"the registry does not listen on port {port}", 60)
        yield


def _push_base_image(folder: Path, reference: str) -> None:
    """One tag for both architectures, as on Docker Hub."""
    engine = Engine(Place(folder))
    try:
        engine.podman("manifest", "create", "localhost/base")
        for architecture in PROCESSORS:
            name = f"localhost/{architecture}"
            import_debian(engine, name, "" if architecture == native_architecture() else architecture)
            engine.podman("manifest", "add", "localhost/base", f"containers-storage:{name}")
        engine.podman("manifest", "push", "--all", "--tls-verify=false", "localhost/base", f"docker://{reference}")
    finally:
        engine.remove()
