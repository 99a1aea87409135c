"""Validates the configured notification targets at start-up, and loads them in the process that sends events."""

from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from app.config.settings import Settings
from app.core.s3.event_targets import AMQP, KAFKA, NATS, REDIS, broker_kind, parse_broker_url
from app.core.typed_text import parse_secret
from app.operations.node.data_dir import InvalidSetting
from app.services.events import EventTarget

_MODULES: Final[Mapping[str, str]] = {AMQP: "amqp", KAFKA: "confluent_kafka", NATS: "nats", REDIS: "redis"}
"""Kind of broker, which is also the name of an extra of the package -> the module that the extra brings."""


def event_targets(settings: Settings) -> dict[str, EventTarget]:
    """The notification targets by ARN. Raises OSError for a token file that cannot be read."""
    found = {}
    for text in settings.notification_targets:
        arn, url, *files = text.split(" ")
        found[arn] = EventTarget(url, parse_secret(Path(files[0]).read_bytes()) if files else "")
    return found


def check_targets(settings: Settings) -> None:
    """Raises InvalidSetting unless every target has its files and its package."""
    try:
        targets = event_targets(settings)
    except (OSError, UnicodeDecodeError) as error:
        raise InvalidSetting(f"notification_targets: {error}") from error
    for arn in (entry.split()[0] for entry in settings.notification_target_accounts):
        if arn not in targets:
            raise InvalidSetting(f"notification_target_accounts: {arn} is not in notification_targets")
    for arn, target in targets.items():
        kind = broker_kind(target.url)
        if kind and find_spec(_MODULES[kind]) is None:
            raise InvalidSetting(
                f"notification_targets: {arn} needs a package that is not installed: pip install 'zapfs[{kind}]'"
            )
        if kind:
            _check_certificate_files(arn, target)


def _check_certificate_files(arn: str, target: EventTarget) -> None:
    address = parse_broker_url(target.url)
    for option in ("ca", "cert"):
        if option in address.options:
            try:
                Path(address.options[option]).read_bytes()
            except OSError as error:
                raise InvalidSetting(
                    f"notification_targets: the {option} file of {arn} cannot be read: {error}"
                ) from error
