"""Generates the code in app/proto: `python -m tests.support.generated_proto`."""

import re
from pathlib import Path

from tests.support.server import ROOT

# protoc rejects every runtime older than itself, which would force its version on each project that installs the wheel.
# The code calls only functions that the lowest declared runtime has, and `make qualify` tests that runtime.
_VERSION_CHECK = re.compile(r"^from .* as _runtime_version\n|^_runtime_version\.Validate\w+\([^)]*\)\n", re.MULTILINE)


def generate(root: Path) -> None:
    """Compile app/proto/control.proto below `root`."""
    from grpc_tools import protoc  # not installed for `make test`

    arguments = ["protoc", f"-I{root}", f"--python_out={root}", f"--pyi_out={root}"]
    assert protoc.main([*arguments, "app/proto/control.proto"]) == 0
    module = root / "app/proto/control_pb2.py"
    module.write_text(_VERSION_CHECK.sub("", module.read_text()))


if __name__ == "__main__":
    generate(ROOT)
