"""The field `detail` of an error of the admin API, which tells apart the causes that share a code."""

from typing import Final

NO_GATEWAY: Final = "NoGateway"  # Unavailable: the request needs a gateway, and none responds
NO_MANAGER: Final = "NoManager"  # Unavailable: likewise
FILE_HOST: Final = "FileHost"  # NoSuchPath: a file host has no admin API
SERVER_ONLY: Final = "ServerOnly"  # NoSuchPath: a cluster does not have it


def detail_of_earlier_release(code: str, message: str) -> str:
    """The detail that release 0.6.0 and earlier give only in their message; "" if there is none."""
    if code == "NoSuchPath":
        return FILE_HOST if "file host" in message else SERVER_ONLY if "single server" in message else ""
    return NO_GATEWAY if code == "Unavailable" and message.startswith("This request needs a gateway") else ""
