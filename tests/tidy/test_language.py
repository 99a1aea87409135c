"""Names and docstrings use the standard terms of the manual."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.tidy.source import ROOT, files, files_of_tests, name_of, nodes, tree

JARGON = re.compile(r"_(told|foretold|looks?(?!_up)|seats?|moods?|visit|anew|mend|mended|goes_on|go_on)_")
"""Use report, check, node or slot, badge, context, again, repair and continue instead."""
VAGUE_WORDS = re.compile(r"_(what|whatever|who|whoever|nobody|answers?|answered|tells?|lies)_")
PROSE_JARGON = re.compile(r"\b((?<!\"not )told|anew|mend(s|ed)?|seats?|moods?)\b")
RELEASED_NAMES = {"told_by", "SeatShape", "ForetoldShape"}  # part of the admin API
BUILTIN_TYPES = {"bool", "str", "int", "float", "dict", "list", "tuple"}


def all_files() -> list[Path]:
    return [*files(), *files_of_tests()]


def words(name: str) -> str:
    """Return a name in snake case, with an underscore at each end."""
    return f"_{re.sub(r'(?<=[a-z])(?=[A-Z])', '_', name).lower()}_"


def defined_names(path: Path) -> Iterator[str]:
    for node in nodes(path):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(attr=name, ctx=ast.Store()):
                yield name
            case ast.FunctionDef(name=name) | ast.ClassDef(name=name) | ast.arg(arg=name):
                yield name


def docstrings(path: Path) -> Iterator[tuple[str, str]]:
    for node in nodes(path):
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)) and (text := ast.get_docstring(node)):
            yield node.name, text


def annotated_defaults(path: Path) -> Iterator[tuple[ast.expr | None, ast.expr | None]]:
    for node in nodes(path):
        if isinstance(node, ast.AnnAssign):
            yield node.annotation, node.value
        elif isinstance(node, ast.arguments):
            annotations = [argument.annotation for argument in (*node.args, *node.kwonlyargs)]
            yield from zip(reversed(annotations), reversed([*node.defaults, *node.kw_defaults]), strict=False)


def test_identifiers_contain_no_jargon():
    found = [
        f"{name_of(path)}: {name}"
        for path in all_files()
        for name in set(defined_names(path)) - RELEASED_NAMES
        if JARGON.search(words(name))
    ]
    assert found == []


def test_templates_contain_no_jargon():
    found = [
        f"{name_of(path)}: {name}"
        for path in (ROOT / "app").rglob("*.html")
        for name in set(re.findall(r"\w+", path.read_text())) - RELEASED_NAMES
        if JARGON.search(words(name))
    ]
    assert found == []


def test_docstrings_contain_no_jargon():
    found = [
        f"{name_of(path)}: {name}"
        for path in all_files()
        for name, text in docstrings(path)
        if PROSE_JARGON.search(text)
    ]
    assert found == []


def test_test_names_contain_no_vague_words():
    found = [
        f"{name_of(path)}: {name}"
        for path in files_of_tests()
        for name in re.findall(r"def (test_\w+)", path.read_text())
        if VAGUE_WORDS.search(words(name))
    ]
    assert found == [], "name the subject, the condition and the result"


def test_docstrings_do_not_open_with_a_quoted_name():
    found = [
        f"{name_of(path)}: {name}"
        for path in all_files()
        for name, text in docstrings(path)
        if text.startswith(("`", "- `")) and not name.startswith("test_")
    ]
    assert found == [], "state the purpose first"


def test_public_class_names_are_unique():
    modules = defaultdict(list)
    for path in files():
        for node in tree(path).body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                modules[node.name].append(name_of(path))
    assert {name: paths for name, paths in modules.items() if len(paths) > 1} == {}


def test_builtin_types_are_not_used_as_empty_callbacks():
    found = [
        f"{name_of(path)}:{default.lineno}"
        for path in files()
        for annotation, default in annotated_defaults(path)
        if annotation and isinstance(default, ast.Name) and default.id in BUILTIN_TYPES
        if re.fullmatch(r"Callable\[(\[\], .*|.*, object)\]", ast.unparse(annotation))
    ]
    assert found == [], "use a function from app/core/callbacks.py"
