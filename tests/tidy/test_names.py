"""Names and docstrings: modules are nouns that say something, operations and pages can be found by their names."""

import ast
import re

from app.api.iam.app import SUPPORTED_ACTIONS
from app.api.iam.sts import StsActions
from app.core.s3.operations import SUPPORTED
from tests.tidy.source import ROOT, files, files_of_tests, imported, name_of, nodes, tree

BANNED = {"utils", "util", "helpers", "helper", "common", "misc", "base", "manager", "managers"}


def test_no_module_has_a_generic_name():
    wrong = [name_of(path) for path in files() if path.stem in BANNED]
    assert wrong == []


def test_no_class_calls_itself_a_base():
    wrong = [
        f"{name_of(path)}: {node.name}"
        for path in files()
        for node in nodes(path)
        if isinstance(node, ast.ClassDef) and (node.name.startswith("Base") or node.name.endswith("Manager"))
    ]
    assert wrong == []


def test_every_module_has_a_docstring():
    wrong = [name_of(path) for path in files() if path.read_text().strip() and not ast.get_docstring(tree(path))]
    assert wrong == []


def test_every_test_is_named_by_a_sentence():
    wrong = []
    for path in files_of_tests():
        for name in re.findall(r"^ *def (test_\w+)", path.read_text(), re.MULTILINE):
            if name.count("_") < 3 and path.stem.startswith("test_"):
                wrong.append(f"{name_of(path)}: {name}")
    assert wrong == []


def test_every_test_file_has_a_docstring():
    wrong = [name_of(p) for p in files_of_tests() if p.stem.startswith("test_") and not p.read_text().startswith('"""')]
    assert wrong == []


def test_every_operation_can_be_found_by_its_name():
    """`grep -r PutBucketCors app/api` shows the handler, or the table that leads to it."""
    texts = [path.read_text() for path in files() if name_of(path).startswith("app/api/")]
    words = set(re.findall(r"\w+", " ".join(texts)))
    actions = StsActions(None, None, None).service().actions
    assert sorted((SUPPORTED | SUPPORTED_ACTIONS.keys() | actions.keys()) - words) == []


def test_every_page_that_the_code_names_is_there():
    named = {(name_of(path), page) for path in files() for page in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())}
    assert sorted((name, page) for name, page in named if not (ROOT / page).exists()) == []


def test_test_modules_do_not_import_each_other():
    shared = re.compile(r"tests\..*\b(test_\w+|conftest)\b")
    found = [(name_of(path), name) for path in files_of_tests() for name in imported(path) if shared.match(name)]
    assert found == []
