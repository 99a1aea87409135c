"""docs/reference/s3-coverage.md says which operations of S3's service model work; it is generated and may not go stale.

To regenerate it: `.venv/bin/python -m tests.unit.test_s3_coverage`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import cast

import botocore.session

from app.api.s3.app import S3UseCases, operation_handlers
from app.core.s3 import operations as table
from app.core.s3.parameters import refuse_unimplemented
from tests.support import s3_parameters as parameters
from tests.support.server import ROOT

PAGE = ROOT / "docs/reference/s3-coverage.md"
NAMES = botocore.session.get_session().get_service_model("s3").operation_names

HEAD = """# S3 operations

This page is generated from `app/core/s3/operations.py` and botocore's service model. A test checks that it is current.

- **supported**: the operation behaves as on AWS.
- stored only: the configuration is validated, stored and returned as on AWS, but has no effect.
- rejected: the operation returns 501 NotImplemented, with a message that names it.

No operation is silently ignored. Unknown query parameters are ignored, except in a write request where the parameter
looks like a subresource. Such a request is rejected.

| operation | state |
|---|---|
"""
CONTROL = """
S3 Control is served on the same port. The following operations are supported for buckets, and all others are rejected:
"""

PARAMETERS = """
## Parameters

Every header, query parameter and XML element of the supported operations is implemented, except for the
following. A write is also rejected for any unknown header that begins with `x-amz-object-lock-`,
`x-amz-server-side-encryption` or `x-amz-if-`.

| rejected with 501 NotImplemented | feature |
|---|---|
{rejected}
| accepted but not used | reason |
|---|---|
{harmless}
Some values are also rejected. Inventories in ORC or Parquet format return 501. The following return 400:

- the inventory fields for event holds, and `IntelligentTieringReferenceDate`;
- the events `MultipartUpload:*`, `ObjectRetention:Put` and `ObjectAnnotation:*`;
- storage classes that are not configured.
"""

NOTES = {
    "GetBucketAccelerateConfiguration": "ZapFS has no accelerated endpoint",
    "ListDirectoryBuckets": "ZapFS has no directory buckets",
    "WriteGetObjectResponse": "ZapFS has no Object Lambda",
}


def state(name: str) -> str:
    """What becomes of an operation. KeyError for an unclassified one."""
    if name in table.OLDER_NAMES:
        return f"{state(table.OLDER_NAMES[name])}, as {table.OLDER_NAMES[name]}"
    if name in table.STORED_ONLY:
        return "stored only"
    if name in table.SUPPORTED:
        return "**supported**"
    if name in table.UNSUPPORTED or name in table.OTHER_KINDS:
        return "rejected"
    raise KeyError(name)


def page() -> str:
    """The whole page."""
    rows = [f"| {name} | {': '.join(filter(None, (state(name), NOTES.get(name))))} |" for name in sorted(NAMES)]
    counts = Counter(state(name).partition(",")[0] for name in NAMES)
    description = f"{counts['**supported**']} of {len(NAMES)} are supported, {counts['stored only']} are stored only"
    return (
        HEAD
        + "\n".join(rows)
        + f"\n\n{description}, and {counts['rejected']} are rejected.\n"
        + f"{CONTROL}{', '.join(sorted(table.CONTROL_OPERATIONS))}.\n"
        + parameter_section()
    )


def _names(names: Iterable[str]) -> str:
    owners: dict[str, list[str]] = {}
    for name in names:
        owner, _, member = name.partition(".")
        owners.setdefault(f"`{member}`", []).append(owner)
    return "; ".join(f"{member} of {', '.join(found)}" for member, found in owners.items())


def parameter_section() -> str:
    """The parameters that are not implemented."""
    rejected = "".join(f"| {_names(entry.requests)} | {entry.feature} |\n" for entry in parameters.REJECTED)
    harmless = "".join(f"| {_names(entry.names)} | {entry.reason} |\n" for entry in parameters.HARMLESS)
    return PARAMETERS.format(rejected=rejected, harmless=harmless)


def test_every_parameter_of_the_service_model_is_classified_once() -> None:
    """Implement a new parameter, reject it, or explain in tests/support/s3_parameters.py why it is harmless."""
    classified = [*parameters.IMPLEMENTED, *parameters.HARMLESS_NAMES, *parameters.REJECTED_REQUESTS]
    assert sorted(parameters.parameters_of_model() - set(classified)) == []
    assert sorted(classified) == sorted(parameters.parameters_of_model())


def test_no_implemented_header_is_rejected() -> None:
    for name in parameters.IMPLEMENTED:
        owner, _, member = name.partition(".")
        if owner in NAMES:
            wire = parameters.MODEL.operation_model(owner).input_shape.members[member].serialization
            if wire.get("location") == "header":
                refuse_unimplemented({wire["name"].lower(): "value"})


def test_every_operation_of_the_service_model_is_classified_once() -> None:
    assert len(NAMES) == 119
    assert all(state(name) for name in NAMES)
    assert not table.SUPPORTED & table.UNSUPPORTED
    assert table.STORED_ONLY <= table.SUPPORTED
    assert set(table.OLDER_NAMES.values()) <= table.SUPPORTED


def test_iam_coverage_page_is_current() -> None:
    assert PAGE.read_text() == page()


def test_nothing_works_that_the_service_model_does_not_know() -> None:
    beside = table.PREFLIGHTS | {"PostObject"}
    control = botocore.session.get_session().get_service_model("s3control").operation_names
    assert set(control) >= table.CONTROL_OPERATIONS
    assert set(NAMES) | beside | table.CONTROL_OPERATIONS >= table.SUPPORTED


class Anything:
    """Stands for every use case while nothing is asked of it: only names are looked at."""

    def __getattr__(self, name: str) -> "Anything":
        return self

    def __iter__(self) -> Iterator[str]:
        return iter(())


def test_every_operation_that_works_has_its_handler_and_no_other_has_one() -> None:
    assert set(operation_handlers(cast(S3UseCases, Anything()))) == table.SUPPORTED


if __name__ == "__main__":
    PAGE.write_text(page())
