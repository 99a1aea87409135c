"""Tests cannot set an attribute that the product does not have; see tests/existing_attributes.py."""

import ast
from types import SimpleNamespace

import pytest

from app.core import limits
from app.runtime.buffers import BufferPool
from tests.support.job_server import JobServer
from tests.tidy.source import files_of_tests, name_of, tree


def fails():
    return pytest.raises(pytest.fail.Exception, match="has no attribute 'absent'")


@pytest.mark.parametrize("target", [BufferPool(1), BufferPool, limits], ids=["instance", "class", "module"])
def test_setting_a_missing_attribute_fails(target):
    with fails():
        target.absent = None
    with fails():
        _, [target][0].absent = 1, 2
    with fails():
        setattr(target, "absent", None)  # noqa: B010 - this form is tested
    assert not hasattr(target, "absent")


def test_existing_attributes_and_other_objects_can_be_set():
    pool, other = BufferPool(1), SimpleNamespace()
    pool.spill_directory = pool.trim = other.absent = 5
    assert (pool.spill_directory, pool.trim, other.absent) == (5, 5, 5)


def test_helpers_are_checked_too():
    assert "_set_existing" in JobServer.before.__code__.co_names


def creating_patches(module: ast.AST) -> int:
    """Count the patches that would create a missing attribute. All others fail for one."""
    count = 0
    for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
        names, options = ast.unparse(call.func).split("."), {each.arg for each in call.keywords}
        count += ("setattr" in names and "raising" in options) or ("patch" in names and "create" in options)
    return count


def test_no_patch_creates_an_attribute():
    hinted = [path for path in files_of_tests() if any(word in path.read_text() for word in ("raising=", "create="))]
    assert [name_of(path) for path in hinted if creating_patches(tree(path))] == []


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("monkeypatch.setattr(pool, 'aside', None, raising=False)", 1),
        ("patch('app.core.limits.ABSENT', 1, create=True); mock.patch.object(pool, 'aside', create=True)", 2),
        ("monkeypatch.delenv('NAME', raising=False); StateFileWriter(path, create=True)", 0),
    ],
)
def test_creating_patches_are_recognized(source, count):
    assert creating_patches(ast.parse(source)) == count
