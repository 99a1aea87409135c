"""The OpenAPI document of every endpoint there is, whichever role shows it: a client can be made of it."""

import inspect
from collections import Counter
from collections.abc import Iterator

from pydantic import BaseModel

from app.api.admin.endpoints import openapi_document, with_openapi_endpoint
from tests.support.admin_endpoints import MODULES, endpoints


def references(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        if isinstance(value.get("$ref"), str):
            yield value["$ref"]
        for one in value.values():
            yield from references(one)
    elif isinstance(value, list):
        for one in value:
            yield from references(one)


def test_every_reference_leads_to_something():
    whole = openapi_document(with_openapi_endpoint(endpoints()))
    found = set(references(whole))
    assert len(found) > 50
    for reference in found:
        place = whole
        for step in reference.removeprefix("#/").split("/"):
            assert step in place, reference
            place = place[step]


def test_every_schema_and_operation_has_a_name_of_its_own():
    shapes = {
        one
        for module in MODULES
        for one in vars(module).values()
        if inspect.isclass(one) and issubclass(one, BaseModel) and one.__module__ == module.__name__
    }
    counted = Counter(one.__name__ for one in shapes)
    assert [name for name, count in counted.items() if count > 1] == []
    every = endpoints()
    assert all(name.isidentifier() for name in openapi_document(every)["components"]["schemas"])
    operations = Counter(
        one["operationId"] for path in openapi_document(every)["paths"].values() for one in path.values()
    )
    assert [name for name, count in operations.items() if count > 1] == []
