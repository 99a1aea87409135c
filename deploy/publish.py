"""Pushes the images and the chart of `make dist`: `python -m deploy.publish REGISTRY/OWNER`.

podman and helm must be logged in. See docs/CONTRIBUTING.md, section Releases.
"""

import argparse
import json
import re
import sys
import tarfile
import tempfile
import uuid
from pathlib import Path
from typing import Final

from deploy.deb import PROCESSORS, ROOT, project_version, run
from deploy.dist import IMAGES

_LOOPBACK: Final = re.compile(r"(localhost|127\.0\.0\.1)(:\d+)?/")
_DEFAULT_IMAGE: Final = "\n  repository: zapfs\n"


def image_archives(dist: Path, name: str, version: str) -> list[Path]:
    """One for each architecture. Exits if one is missing."""
    stems = (f"{name}-image", *(f"{name}-image-{architecture}" for architecture in PROCESSORS))
    archives = [path for stem in stems if (path := dist / f"{stem}-{version}.tar").exists()]
    if sorted(map(_architecture, archives)) != sorted(PROCESSORS):
        sys.exit(f"publish: {name} is not built for {' and '.join(PROCESSORS)}. Run `make dist` with --also")
    return archives


def _architecture(archive: Path) -> str:
    with tarfile.open(archive) as files:

        def read(name: str) -> bytes:
            member = files.extractfile(name)
            return member.read() if member else b""

        return str(json.loads(read(json.loads(read("manifest.json"))[0]["Config"]))["architecture"])


def push_image(archives: list[Path], reference: str) -> None:
    """Push one tag for all architectures, and check it in the registry."""
    manifest = f"localhost/zapfs-manifest-{uuid.uuid4().hex}"
    run("podman", "manifest", "create", manifest)
    try:
        for archive in archives:
            run("podman", "manifest", "add", manifest, f"docker-archive:{archive}")
        run("podman", "manifest", "push", "--all", "--quiet", manifest, f"docker://{reference}")
    finally:
        run("podman", "manifest", "rm", manifest)
    pushed = json.loads(run("podman", "manifest", "inspect", reference))["manifests"]
    if sorted(entry["platform"]["architecture"] for entry in pushed) != sorted(PROCESSORS):
        sys.exit(f"publish: the registry does not list {' and '.join(PROCESSORS)} for {reference}")


def push_chart(chart: Path, namespace: str, helm: str) -> None:
    """The pushed chart uses the pushed images by default."""
    options = ["--plain-http"] if _LOOPBACK.match(namespace) else []
    with tempfile.TemporaryDirectory() as work:
        run("tar", "--extract", "--file", chart, "--directory", work)
        values = Path(work, "zapfs/values.yaml")
        text = values.read_text()
        if text.count(_DEFAULT_IMAGE) != 1:
            sys.exit("publish: image.repository is not zapfs in the chart's values.yaml")
        values.write_text(text.replace(_DEFAULT_IMAGE, f"\n  repository: {namespace}/zapfs\n"))
        run(helm, "package", values.parent, "--destination", work)
        run(helm, "push", *options, Path(work, chart.name), f"oci://{namespace}/charts")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("namespace", metavar="REGISTRY/OWNER", type=str.lower)
    parser.add_argument("--helm", default="helm")
    parser.add_argument("--dist", type=Path, default=ROOT / "build/dist")
    options = parser.parse_args()
    dist = options.dist.absolute()
    version = project_version()
    run("sha256sum", "--check", "--quiet", "SHA256SUMS", cwd=dist)
    images = {name: image_archives(dist, name, version) for name in IMAGES.values()}
    for name, archives in images.items():
        push_image(archives, f"{options.namespace}/{name}:{version}")
        sys.stdout.write(f"{options.namespace}/{name}:{version}\n")
    push_chart(dist / f"zapfs-{version}.tgz", options.namespace, options.helm)
    sys.stdout.write(f"oci://{options.namespace}/charts/zapfs:{version}\n")


if __name__ == "__main__":
    main()
