"""CPU time of sign-ins and GET requests on two servers with different numbers of external users.

    python -m tests.bench.external_users [--users 1000 10000]

The users are created by OIDC sign-ins. The servers take turns, so other load on the machine affects both alike.
"""

import argparse
import itertools
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from tests.bench.machine import cpu_seconds, load_average, processor
from tests.support.identity.iam_users import iam_client, web_sign_in
from tests.support.identity.identities import allow
from tests.support.identity.oidc_issuer import Issuer
from tests.support.server import Server, sdk_client

ROUNDS = 5
REQUESTS = {"GET": 500, "sign-in": 300, "first sign-in": 40}
"""In each round."""


def prepare(server: Server, issuer: Issuer, users: int) -> dict[str, Callable[[], object]]:
    """Create the users, and return a function for each kind of request."""
    iam, root, numbers, known = iam_client(server), server.client(), itertools.count(), itertools.cycle(range(users))
    iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=["app"])
    iam.create_group(GroupName="staff")
    iam.put_group_policy(GroupName="staff", PolicyName="read", PolicyDocument=allow("s3:GetObject"))
    server.admin("group", "map", "staff", f"{issuer.name}:groups=staff")
    root.create_bucket(Bucket="files")
    root.put_object(Bucket="files", Key="small", Body=bytes(4096))

    def sign_in(number: int) -> dict[str, str]:
        keys = web_sign_in(server, issuer.token(sub=f"user-{number}", groups=["staff"]))
        return dict(zip(("aws_access_key_id", "aws_secret_access_key", "aws_session_token"), keys, strict=True))

    for number in itertools.islice(numbers, users):
        sign_in(number)
    s3 = sdk_client("s3", endpoint_url=server.endpoint, region_name="us-east-1", **sign_in(users - 1))
    return {
        "GET": lambda: s3.get_object(Bucket="files", Key="small")["Body"].read(),
        "sign-in": lambda: sign_in(next(known)),
        "first sign-in": lambda: sign_in(next(numbers)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, nargs=2, default=(1_000, 10_000))
    sizes, spent = parser.parse_args().users, Counter()
    with tempfile.TemporaryDirectory() as root, Issuer() as issuer, ExitStack() as stack:
        servers = {size: stack.enter_context(Server(Path(root, str(size)), workers=1, dev=True)) for size in sizes}
        requests = {size: prepare(server, issuer, size) for size, server in servers.items()}
        for kind, _, size in itertools.product(REQUESTS, range(ROUNDS), sizes):
            pids = servers[size].pids()
            before = cpu_seconds(pids)
            for _ in range(REQUESTS[kind]):
                requests[size][kind]()
            spent[kind, size] += cpu_seconds(pids) - before
    print(f"{processor()}, load {load_average()}; CPU time of all server processes with {sizes} users")
    for kind, count in REQUESTS.items():
        few, many = (1000 * spent[kind, size] / (ROUNDS * count) for size in sizes)
        print(f"{kind}: {few:.2f} ms, {many:.2f} ms, ratio {many / few:.2f}")


if __name__ == "__main__":
    main()
