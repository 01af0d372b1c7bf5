"""No code decides by the text of a state, so rewording a sentence changes no behaviour.

The search is syntactic: it follows a message into a local variable, but not into another function.
"""

import ast
from collections.abc import Iterator, Sequence

import pytest
from lib.source_checks.source import nodes_of, product_files

TEXT_FIELDS = {"err", "why", "stop_why"}
TEXT_FIELDS_OF = {"message": ("status",), "reason": ("copy",)}
"""Fields that other records have too, with how the name of a state that has them ends."""

SEARCHES = {"startswith", "endswith", "partition", "rpartition", "split", "rsplit", "removeprefix", "removesuffix"}
SEARCHES |= {"find", "index", "count", "match", "fullmatch", "search", "findall", "finditer", "sub"}

NOT_A_STATE = {"worker/image_peers/distribution.py"}
"""`KeptImage.why` is a code."""


@pytest.mark.long
def test_no_code_compares_the_text_of_a_state() -> None:
    files = [file for file in product_files() if str(file) not in NOT_A_STATE]
    functions = [(file, function) for file in files for function in _functions_with_text(nodes_of(file))]
    assert functions
    places = sorted({f"{file}:{line}" for file, function in functions for line in _comparisons(function)})
    assert places == [], "add a code to proto/model/reasons.py, and read it with known_reason"


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ("task.status.err.startswith(PREFIX)", True),
        ("node.status.message == SILENT", True),
        ("status.message in ('', 'done')", True),
        ("'volume' in task.stop_why", True),
        ("status.err == f'no address on {name}'", True),
        ("PATTERN.match(service.update_status.message)", True),
        ("text = status.err or status.message; text.partition(': ')", True),
        ("copy.reason.lower().startswith('moved')", True),
        ("old.status.err != new.status.err", False),
        ("status.err == ''", False),
        ("print(f'failed: {status.err}')", False),
    ],
)
def test_comparisons_are_detected(code: str, is_found: bool) -> None:
    functions = _functions_with_text(list(ast.walk(ast.parse(f"def decide(): {code}"))))
    assert any(line for function in functions for line in _comparisons(function)) is is_found


def _functions_with_text(nodes: Sequence[ast.AST]) -> list[ast.AST]:
    fields = TEXT_FIELDS | TEXT_FIELDS_OF.keys()
    lines = [node.lineno for node in nodes if isinstance(node, ast.Attribute) and node.attr in fields]
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)] if lines else []
    return [node for node in functions if any(node.lineno <= line <= node.end_lineno for line in lines)]


def _comparisons(function: ast.AST) -> Iterator[int]:
    nodes = list(ast.walk(function))
    variables = {
        ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
        for node in nodes
        if isinstance(node, ast.Assign | ast.NamedExpr) and _is_text(node.value, set())
    }
    return (node.lineno for node in nodes if _compares(node, variables))


def _compares(node: ast.AST, variables: set[str]) -> bool:
    match node:
        case ast.Call(ast.Attribute(subject, method), arguments) if method in SEARCHES:
            return any(_is_text(each, variables) for each in (subject, *arguments))
        case ast.Compare(left, _, others):
            sides = (left, *others)
            return any(_is_text(side, variables) for side in sides) and any(map(_is_fixed_text, sides))
    return False


def _is_text(node: ast.expr, variables: set[str]) -> bool:
    match node:
        case ast.Name(name):
            return name in variables
        case ast.Attribute(owner, field):
            return field in TEXT_FIELDS or ast.unparse(owner).endswith(TEXT_FIELDS_OF.get(field, ()))
        case ast.BoolOp(_, values):
            return any(_is_text(value, variables) for value in values)
        case ast.Call(ast.Attribute(subject, "lower" | "strip")) | ast.Subscript(subject):
            return _is_text(subject, variables)
    return False


def _is_fixed_text(node: ast.expr) -> bool:
    """A literal that is not empty, a constant, or a collection that has one."""
    match node:
        case ast.Constant(str(text)):
            return bool(text)
        case ast.Name(name) | ast.Attribute(_, name):
            return name.isupper()
        case ast.Tuple(items) | ast.List(items) | ast.Set(items):
            return any(map(_is_fixed_text, items))
    return isinstance(node, ast.JoinedStr)
