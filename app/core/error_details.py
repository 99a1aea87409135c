"""The field `detail` of an error of the admin API, which tells apart the causes that share a code."""

from typing import Final

NO_GATEWAY: Final = "NoGateway"  # Unavailable: the request needs a gateway, and none responds
NO_MANAGER: Final = "NoManager"  # Unavailable: likewise
FILE_HOST: Final = "FileHost"  # NoSuchPath: a file host has no admin API
SERVER_ONLY: Final = "ServerOnly"  # NoSuchPath: a cluster does not have it
