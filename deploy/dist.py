"""Builds the files of a release in build/dist: `make dist`. See docs/CONTRIBUTING.md, section Releases."""

import argparse
import hashlib
import json
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import quote

from deploy import tls_libraries
from deploy.deb import PROCESSORS, ROOT, SITE, build_packages, native_architecture, project_version, run

IMAGES: Final = {"zapfs": "zapfs", "minio": "zapfs-minio", "database": "zapfs-database", "node": "zapfs-node"}
"""By the Dockerfile's target."""
_LIST_PYTHON: Final = "import importlib.metadata as m; print(*(f'{d.name}=={d.version}' for d in m.distributions()))"


def write_bill(out: Path, name: str, version: str, packages: dict[str, Iterable[str]]) -> None:
    """Write a CycloneDX bill of materials. `packages`: NAME==VERSION or NAME, by the type of their package URLs."""
    components = [
        _component(kind, package, pin)
        for kind, pins in packages.items()
        for package, _, pin in sorted({each.lower().replace("_", "-").partition("==") for each in pins})
    ]
    subject = {"type": "application", "name": name, "version": version}
    bill = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "metadata": {"component": subject},
        "components": components,
    }
    (out / f"{name}-{version}.cdx.json").write_text(json.dumps(bill, indent=1) + "\n")


def _component(kind: str, name: str, version: str) -> dict[str, str]:
    component = {"type": "library", "name": name, "purl": f"pkg:{kind}/{quote(name)}"}
    if version:
        component |= {"version": version, "purl": f"{component['purl']}@{quote(version, ':')}"}
    return component


def build_package(out: Path, version: str) -> None:
    """The wheel and the source archive."""
    run(sys.executable, "-m", "hatchling", "build", "--directory", out)
    pins = [line for line in (ROOT / "requirements.txt").read_text().splitlines() if "==" in line]
    write_bill(out, "zapfs", version, {"pypi": pins})


def build_debian_packages(out: Path, version: str) -> None:
    """For both architectures. A bill lists what a package includes, and not what it depends on."""
    for build, _ in build_packages(out, sorted(PROCESSORS)):
        included: dict[str, Iterable[str]] = {
            "pypi": build.libraries(),
            "deb/debian": [f"python3.11=={build.python_version}"],
            "generic": tls_libraries.find(build.payload / SITE),
        }
        write_bill(out, f"zapfs-deb-{build.architecture}", version, included)


def build_images(out: Path, version: str, engine: str, options: list[str], foreign: str = "") -> None:
    """Each image as an archive for `docker load`. Its bill lists what is installed in it.

    `foreign`: the architecture, if it is not this machine's. It is then part of the names of the files.
    """
    if Path(engine).name == "podman":
        options = ["--format=docker", "--ignorefile=deploy/docker/Dockerfile.dockerignore", *options]
    architecture = foreign or native_architecture()
    chosen = f"--platform=linux/{architecture}"  # without it, podman takes the base image that it pulled last
    for target, name in IMAGES.items():
        tag = f"{name}:{version}"
        stem = f"{name}-image-{foreign}" if foreign else f"{name}-image"
        source = ("--file=deploy/docker/Dockerfile", f"--target={target}", f"--tag={tag}", ".")
        run(engine, "build", chosen, *options, *source)
        run(engine, "save", "--output", out / f"{stem}-{version}.tar", tag)
        inside = (engine, "run", chosen, "--rm", "--network=none", "--entrypoint")
        machine = run(*inside, "dpkg", tag, "--print-architecture").strip()
        if machine != architecture:
            sys.exit(f"make: {tag} was built for {machine}, not for {architecture}. Use a base image that has both")
        python = (*inside, "/opt/zapfs/.venv/bin/python", tag, "-c")
        pypi = run(*python, _LIST_PYTHON)
        tls = run(*python, Path(tls_libraries.__file__).read_text())
        debian = run(*inside, "dpkg-query", tag, "--show", "--showformat=${Package}==${Version} ")
        write_bill(out, stem, version, {"pypi": pypi.split(), "deb/debian": debian.split(), "generic": tls.split()})


def write_checksums(out: Path) -> None:
    """In the format of `sha256sum --check`. It is written last, so its presence means that the build is complete."""
    lines = []
    for path in sorted(out.iterdir()):
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name}\n")
    (out / "SHA256SUMS").write_text("".join(lines))


def main() -> None:
    """Unknown options are passed to the image builds."""
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--helm", default="helm")
    parser.add_argument("--engine", default=shutil.which("docker") or shutil.which("podman"))
    parser.add_argument("--also", choices=sorted(PROCESSORS), help="a further architecture; needs QEMU")
    options, build_options = parser.parse_known_args()
    if not options.engine:
        sys.exit("make: the images cannot be built without Docker or Podman. Install one of them")
    version = project_version()
    out = ROOT / "build/dist"
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    build_package(out, version)
    build_debian_packages(out, version)
    run(options.helm, "package", "deploy/helm/zapfs", "--destination", out)
    if options.also and options.also != native_architecture():
        build_images(out, version, options.engine, build_options, options.also)  # first, so that the tags stay native
    build_images(out, version, options.engine, build_options)
    write_checksums(out)
    sys.stdout.write((out / "SHA256SUMS").read_text())


if __name__ == "__main__":
    main()
