"""The pushes of a release, against a registry on loopback. The images are tiny stand-ins for those of `make dist`."""

import json
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy import dist
from deploy.deb import project_version
from deploy.needs import PATH
from tests.rollout.engine import Engine, until
from tests.rollout.hosts import Run
from tests.support import helm
from tests.support.server import ROOT

pytestmark = pytest.mark.timeout(900)
REGISTRY = "127.0.0.1:5000"


@pytest.fixture
def engine(run: Run) -> Iterator[Engine]:
    engine = Engine(run)
    settings = {"version": 0.1, "storage": {"inmemory": {}}, "http": {"addr": REGISTRY}, "log": {"level": "error"}}
    (engine.folder / "registry.yml").write_text(json.dumps(settings))
    serve = [*run.inside, "env", f"PATH={PATH}", "docker-registry", "serve", engine.folder / "registry.yml"]
    with subprocess.Popen(serve, stdout=subprocess.DEVNULL) as registry:
        try:
            until(lambda: engine.call("curl", "-s", f"http://{REGISTRY}/v2/", check=False) == "{}", "no registry")
            yield engine
        finally:
            registry.kill()
            engine.remove()


def save_image(engine: Engine, out: Path, name: str, architecture: str) -> None:
    """With the names that `make dist` gives on amd64."""
    content = engine.folder / "content"
    content.write_text(f"{name} {architecture}")
    with tarfile.open(engine.folder / "layer.tar", "w") as layer:
        layer.add(content, "content")
    tag = f"{name}:{project_version()}"
    engine.podman("import", f"--arch={architecture}", engine.folder / "layer.tar", tag)
    stem = f"{name}-image" if architecture == "amd64" else f"{name}-image-{architecture}"
    engine.podman("save", "--output", out / f"{stem}-{project_version()}.tar", tag)
    engine.podman("rmi", tag)


def publish(engine: Engine, out: Path) -> str:
    (out / "SHA256SUMS").unlink(missing_ok=True)
    dist.write_checksums(out)
    registries = engine.folder / "registries.conf"
    registries.write_text(f'[[registry]]\nlocation = "{REGISTRY}"\ninsecure = true\n')
    variables = (f"HOME={engine.folder}", f"CONTAINERS_REGISTRIES_CONF={registries}")
    program = ("env", "-C", ROOT, *variables, sys.executable, "-m", "deploy.publish")
    return engine.call(*program, f"--helm={helm.program()}", f"--dist={out}", f"{REGISTRY}/Owner", check=False)


def test_images_of_both_architectures_and_the_chart_can_be_pulled(engine: Engine, tmp_path: Path) -> None:
    version = project_version()
    assert helm.run("package", str(helm.CHART), "--destination", str(tmp_path)).returncode == 0
    *wanted, last = [(name, architecture) for name in dist.IMAGES.values() for architecture in ("amd64", "arm64")]
    for name, architecture in wanted:
        save_image(engine, tmp_path, name, architecture)
    assert f"{last[0]} is not built for amd64 and arm64" in publish(engine, tmp_path)
    assert json.loads(engine.call("curl", "-s", f"http://{REGISTRY}/v2/_catalog")) == {"repositories": []}

    save_image(engine, tmp_path, *last)
    printed = publish(engine, tmp_path)
    assert printed.endswith(f"oci://{REGISTRY}/owner/charts/zapfs:{version}\n"), printed
    for name, architecture in (*wanted, last):
        reference = f"{REGISTRY}/owner/{name}:{version}"
        engine.podman("pull", "--quiet", "--tls-verify=false", f"--arch={architecture}", reference)
        root = engine.call("podman", "image", "mount", reference, inside=False).splitlines()[-1]
        assert Path(root, "content").read_text() == f"{name} {architecture}"
        engine.call("podman", "image", "unmount", reference, inside=False)
    chart = (f"oci://{REGISTRY}/owner/charts/zapfs", f"--version={version}", "--plain-http")
    rendered = engine.call("env", f"HOME={engine.folder}", helm.program(), "template", "zapfs", *chart)
    assert f"{REGISTRY}/owner/zapfs:{version}" in rendered
