"""A Kubernetes cluster to try something by hand, as root:

python -m tests.kubernetes up                  builds the images, and starts three nodes
python -m tests.kubernetes in COMMAND...       runs kubectl, helm or a client where Services are reachable
python -m tests.kubernetes add-node            starts another node
python -m tests.kubernetes stop-node node1     a power cut; also start-node, and destroy-node with its volumes
python -m tests.kubernetes down                removes all of it, but keeps the images

Install the chart with --set image.repository=localhost/zapfs. The tests use a cluster that is up, and leave it so.
"""

import argparse
import os
from pathlib import Path

from tests.kubernetes.cluster import Cluster


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="tests.kubernetes", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("verb", choices=["up", "in", "add-node", "stop-node", "start-node", "destroy-node", "down"])
    parser.add_argument("rest", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    cluster = Cluster()
    if cluster.exists() == (arguments.verb == "up"):
        parser.error("a cluster exists already; `down` removes it" if cluster.exists() else "no cluster is up")
    if arguments.verb == "in":
        keys = {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
        os.execvpe("env", cluster.in_hub(*arguments.rest, directory=Path.cwd()), keys | cluster.environment)
    getattr(cluster, arguments.verb.replace("-", "_"))(*arguments.rest)


if __name__ == "__main__":
    main()
