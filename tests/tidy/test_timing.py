"""Tests gain no fixed sleeps and no assertions on elapsed time: both fail on a busy machine."""

import ast
import re
from collections.abc import Callable

import pytest

from tests.tidy import timing_allowances
from tests.tidy.source import files_of_tests, name_of, tree

_CLOCK = re.compile(r"\b(monotonic|perf_counter|time\.time)(_ns)?\(\)")


def fixed_sleeps(node: ast.AST) -> int:
    """Count calls of `sleep`. A pause in a `while` loop polls or paces, and `sleep(0)` only yields."""
    if isinstance(node, ast.While):
        return 0
    if isinstance(node, ast.Call) and getattr(node.func, "attr", getattr(node.func, "id", "")) == "sleep":
        return int([ast.unparse(each) for each in (*node.args, *node.keywords)] not in ([], ["0"]))
    return sum(map(fixed_sleeps, ast.iter_child_nodes(node)))


def elapsed_time_assertions(module: ast.AST) -> int:
    """Count assertions on `clock() - start`, or on a variable that holds it."""
    durations: set[str] = set()

    def is_duration(node: ast.AST) -> bool:
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Sub) and not isinstance(node.right, ast.Constant):
            return bool(_CLOCK.search(ast.unparse(node.left)))
        return isinstance(node, ast.Name) and node.id in durations

    nodes = list(ast.walk(module))
    for node in nodes:
        if isinstance(node, ast.Assign) and is_duration(node.value):
            durations.update(map(ast.unparse, node.targets))
    return sum(any(map(is_duration, ast.walk(node.test))) for node in nodes if isinstance(node, ast.Assert))


def counts(count: Callable[[ast.AST], int], hint: str | re.Pattern[str]) -> dict[str, int]:
    """Apply `count` to the files that match `hint`, except the benchmarks, whose purpose is to measure time."""
    paths = [path for path in files_of_tests() if not name_of(path).startswith(("tests/bench/", "tests/scale/"))]
    found = {name_of(path): count(tree(path)) for path in paths if re.search(hint, path.read_text())}
    return {name: number for name, number in found.items() if number}


def test_no_fixed_sleep_is_added():
    advice = "wait for a condition with tests/support/waiting.py; after removing a sleep, lower the allowance"
    assert counts(fixed_sleeps, "sleep") == timing_allowances.FIXED_SLEEPS, advice


def test_no_elapsed_time_assertion_is_added():
    advice = "count operations or inject a clock; after removing an assertion, lower the allowance"
    assert counts(elapsed_time_assertions, _CLOCK) == timing_allowances.ELAPSED_TIME_ASSERTIONS, advice


@pytest.mark.parametrize(
    ("source", "sleeps", "assertions"),
    [
        ("time.sleep(1); sleep(PAUSE); gevent.sleep(seconds=2)", 3, 0),
        ("gevent.sleep(0); gevent.sleep()", 0, 0),
        ("while not done():\n assert time.monotonic() < deadline\n time.sleep(0.1)", 0, 0),
        ("assert time.monotonic() - started < 5", 0, 1),
        ("elapsed = time.perf_counter() - started\nassert elapsed < 5", 0, 1),
        ("assert is_expired(time.time() - 61)", 0, 0),
    ],
)
def test_sleeps_and_assertions_are_recognized(source, sleeps, assertions):
    module = ast.parse(source)
    assert (fixed_sleeps(module), elapsed_time_assertions(module)) == (sleeps, assertions)
