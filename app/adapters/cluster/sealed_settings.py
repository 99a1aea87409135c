"""Encrypts the shared settings for the roster.

Any node can change the control state, and an access key can call the admin API. Neither has the master key, so neither
can make a version that a full machine accepts.
"""

import json
import zlib
from typing import Final

from app.adapters.kms.local import Sealer
from app.core.cluster.shared_settings import SharedSettings
from app.core.errors import Corrupt
from app.core.typed_json import from_json_reader, to_json

_PURPOSE: Final = "shared settings"


def seal_settings(sealer: Sealer, shared: SharedSettings) -> bytes:
    return sealer.box(_PURPOSE).seal(zlib.compress(json.dumps(to_json(shared)).encode()))


def open_settings(sealer: Sealer, sealed: bytes) -> SharedSettings:
    """Raises Corrupt."""
    plain = sealer.box(_PURPOSE).open(sealed, what="the record of the shared settings")
    try:
        shared: SharedSettings = from_json_reader(SharedSettings)(json.loads(zlib.decompress(plain)))
    except (zlib.error, LookupError, TypeError, ValueError) as error:
        raise Corrupt("the shared settings were written by a later release; install that release") from error
    return shared
