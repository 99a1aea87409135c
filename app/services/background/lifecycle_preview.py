"""Previews lifecycle rules before they are stored, with the same code that applies them."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from app.core import limits
from app.core.errors import S3Error
from app.core.model import Bucket, Versioning
from app.core.s3 import lifecycle
from app.core.s3.compatibility import Extensions
from app.core.s3.lifecycle import document_of_json, normalize_lifecycle
from app.services.background.lifecycle import (
    MINIMUM_SIZE_CONFIG_KIND,
    MINIMUM_SIZE_VARIES,
    LifecycleSweeper,
    PlannedAction,
)
from app.services.background.lifecycle_pass import CONFIG_KIND
from app.services.context import ClockAndIds

_MINIMUM: Final = "TransitionDefaultMinimumObjectSize"


@dataclass(slots=True)
class LifecycleEffect:
    """What one rule does in one way. `action`: as in DueAction; "hide" for an expiration that adds a delete marker and
    keeps the version. `count`: of versions, delete markers or uploads. `bytes`: of the versions."""

    rule: str
    action: str
    storage_class: str
    count: int = 0
    bytes: int = 0
    examples: list[str] = field(default_factory=list)


@dataclass(slots=True)
class LifecyclePreview:
    """The effects that lifecycle rules would have now.

    `checked`: versions and uploads that the rules were applied to. `complete`: these were all that the rules select;
    otherwise the counts are lower bounds.
    """

    effects: list[LifecycleEffect]
    checked: int
    complete: bool


class LifecyclePreviewer:
    """Counts for PREVIEW_SECONDS_MAX at most."""

    def __init__(self, sweeper: LifecycleSweeper, sources: ClockAndIds) -> None:
        self._sweeper = sweeper
        self._sources = sources

    def preview(self, bucket: Bucket, configuration: Mapping[str, object] | str | None) -> LifecyclePreview:
        """What the rules would do now. `configuration`: XML, or the JSON of aws-cli; None for the rules that the bucket
        has. Raises S3Error as PutBucketLifecycleConfiguration does."""
        if configuration is not None:
            bucket = self._with_rules(bucket, configuration)
        if CONFIG_KIND not in bucket.configs:
            return LifecyclePreview([], 0, True)
        return self._count(bucket)

    def _with_rules(self, bucket: Bucket, configuration: Mapping[str, object] | str) -> Bucket:
        given = {} if isinstance(configuration, str) else configuration
        configs = {name: value for name, value in bucket.configs.items() if name != CONFIG_KIND}
        try:
            if isinstance(configuration, str):
                configs[CONFIG_KIND] = normalize_lifecycle(
                    configuration.encode(), self._sweeper.knows_class, Extensions.ON
                )
            elif given.get("Rules"):
                configs[CONFIG_KIND] = normalize_lifecycle(
                    document_of_json(given), self._sweeper.knows_class, Extensions.ON
                )
        except S3Error as error:
            if error.code == "MalformedXML" and error.reason:
                raise S3Error("MalformedXML", f"The rules are not valid: {error.reason}.") from error
            raise
        if given.get(_MINIMUM) == MINIMUM_SIZE_VARIES.decode():
            configs[MINIMUM_SIZE_CONFIG_KIND] = MINIMUM_SIZE_VARIES
        return replace(bucket, configs=configs)

    def _count(self, bucket: Bucket) -> LifecyclePreview:
        effects: dict[tuple[str, str, str], LifecycleEffect] = {}
        until_ms = self._sources.now_ms() + limits.PREVIEW_SECONDS_MAX * 1000
        checked = 0
        for page in self._sweeper.plan(bucket):
            checked += page.checked
            for planned in page.actions:
                _add(effects, planned, bucket.versioning is not Versioning.OFF)
            self._sweeper.yield_to_others()
            if self._sources.now_ms() >= until_ms:
                return LifecyclePreview(list(effects.values()), checked, False)
        return LifecyclePreview(list(effects.values()), checked, True)


def _add(effects: dict[tuple[str, str, str], LifecycleEffect], planned: PlannedAction, keeps_versions: bool) -> None:
    due = planned.action
    action = "hide" if due.kind == lifecycle.EXPIRE and keeps_versions else due.kind
    action = lifecycle.EXPIRE if action == lifecycle.EXPIRE_ALL else action
    effect = effects.setdefault(
        (due.rule_id, action, due.storage_class), LifecycleEffect(due.rule_id, action, due.storage_class)
    )
    effect.count += 1
    effect.bytes += planned.size
    if len(effect.examples) < limits.PREVIEW_EXAMPLES:
        effect.examples.append(planned.key.decode("utf-8", "replace"))
