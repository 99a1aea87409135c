"""Makes a test fail if it sets an attribute that a product object does not have.

After a rename, `pool.aside = None` would otherwise change nothing, and its test would pass without testing anything. A
`__setattr__` on the product's classes would slow down all code. So the check is compiled into the assignments and
`setattr` calls of the tests, in the step in which pytest rewrites assertions. This uses private names of the pinned
version of pytest. Helpers that run without pytest are not checked.
"""

import ast
import builtins
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeVar

import pytest
from _pytest.assertion import rewrite

T = TypeVar("T")

_PRODUCT: Final = ("app", "roles", "migrations")
_TESTS: Final = Path(__file__).parent
_CACHE_TAG: Final = ".attributes-1"  # of the cached bytecode; change it whenever `_add_checks` changes


def install(*helpers_with_assertions: str) -> None:
    """Check the modules in the folders of `tests` that are imported from now on. Of those that are no test modules,
    only `helpers_with_assertions` get pytest's assertions."""
    rewrite_asserts = rewrite.rewrite_asserts
    helpers = {_TESTS.parent / f"{name.replace('.', '/')}.py" for name in helpers_with_assertions}

    def rewrite_module(tree: ast.Module, source: bytes, module_path: str, config: pytest.Config) -> None:
        path = Path(module_path)
        is_own = path.is_relative_to(_TESTS)
        if is_own:
            _add_checks(tree)
        if "site-packages" in path.parts:  # plugins such as Hypothesis, whose rewriting takes seconds in each process
            return
        if not is_own or path.name.startswith(("test_", "conftest")) or path in helpers:
            rewrite_asserts(tree, source, module_path, config)

    vars(builtins).update(_having_attribute=having_attribute, _set_existing=set_existing)
    vars(rewrite).update(rewrite_asserts=rewrite_module, PYC_TAIL=_CACHE_TAG + rewrite.PYC_TAIL)
    pytest.register_assert_rewrite(*(f"tests.{each.parent.name}" for each in _TESTS.glob("*/__init__.py")))


def _add_checks(tree: ast.Module) -> None:
    """Turn `a.b = c` into `_having_attribute(a, "b").b = c`. A class of the tests may give itself attributes."""
    for node in list(ast.walk(tree)):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "setattr":
            node.func.id = "_set_existing"
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and not node.attr.startswith("__"):
            if isinstance(node.value, ast.Name) and node.value.id in ("self", "cls"):
                continue
            check = ast.Call(ast.Name("_having_attribute", ast.Load()), [node.value, ast.Constant(node.attr)], [])
            node.value = ast.fix_missing_locations(ast.copy_location(check, node))


def having_attribute(target: T, name: str) -> T:
    """Returns `target`. Fails the test if it belongs to the product and lacks the attribute. The failure is no
    Exception, so the code under test cannot take it for an error of its own."""
    if isinstance(target, ModuleType):
        is_missing = _is_product(target.__name__) and name not in vars(target)
    else:
        classes = (target if isinstance(target, type) else type(target)).__mro__
        is_missing = (
            any(_is_product(each.__module__) for each in classes)
            and name not in getattr(target, "__dict__", ())
            and not any(name in vars(each) or name in vars(each).get("__annotations__", ()) for each in classes)
        )
    if is_missing:
        pytest.fail(f"{target!r} has no attribute {name!r}, so setting it has no effect")
    return target


def set_existing(target: object, name: str, value: Any) -> None:
    setattr(having_attribute(target, name), name, value)


def _is_product(module: str) -> bool:
    return module.partition(".")[0] in _PRODUCT
