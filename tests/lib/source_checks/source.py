"""The product's source as the architecture tests see it: files, syntax trees and the import graph.

Imports are followed everywhere (also inside functions), except under `if TYPE_CHECKING`, which never runs. Imports
within the standard library are ignored, and so is the setup that a top-level package does on its first import: nothing
is called through that.
"""

import ast
import gc
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from pyswarm.proto.packages import PACKAGES

ROOT = Path(__file__).resolve().parents[3]


@cache
def product_files() -> tuple[Path, ...]:
    """Return every Python file of the product's packages except the generated ones, relative to the root."""
    found = (p for package in PACKAGES for p in (ROOT / package).rglob("*.py"))
    return tuple(sorted(p.relative_to(ROOT) for p in found if "_pb2" not in p.name and "__pycache__" not in p.parts))


@cache
def files_of_tests() -> tuple[Path, ...]:
    return tuple(sorted(p.relative_to(ROOT) for p in (ROOT / "tests").rglob("*.py") if "__pycache__" not in p.parts))


@cache
def tree_of(file: Path) -> ast.Module:
    tree = ast.parse((ROOT / file).read_text(), filename=str(file))
    gc.freeze()  # the trees stay, and scanning millions of nodes at each collection takes longer than parsing them
    return tree


@cache
def nodes_of(file: Path) -> tuple[ast.AST, ...]:
    """Return every node of a file's tree, in the order of `ast.walk` but faster. The tests share the result."""
    nodes: list[ast.AST] = [tree_of(file)]
    for node in nodes:
        for field in node._fields:
            value = getattr(node, field, None)
            if isinstance(value, ast.AST):
                nodes.append(value)
            elif value and isinstance(value, list):
                nodes += [item for item in value if isinstance(item, ast.AST)]
    return tuple(nodes)


def module_of(file: Path) -> str:
    """Return the import path of a file of the product."""
    parts = file.with_suffix("").parts
    return ".".join(("pyswarm", *(parts[:-1] if parts[-1] == "__init__" else parts)))


@cache
def modules() -> dict[str, Path]:
    return {module_of(file): file for file in product_files()}


@cache
def imports_of(file: Path, *, type_checking: bool = False) -> tuple[tuple[str, int], ...]:
    """Return (module, line) for each module a file imports; `from x import y` counts as x.y where that is one."""
    package = module_of(file) if file.name == "__init__.py" else module_of(file).rpartition(".")[0]
    found: list[tuple[str, int]] = []
    for node in nodes_of(file) if type_checking else _running_nodes(tree_of(file)):
        if isinstance(node, ast.Import):
            found += [(alias.name, node.lineno) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            base = node.module or ""
            if node.level:
                above = package.split(".")[: len(package.split(".")) - node.level + 1]
                base = ".".join([*above, base] if base else above)
            for alias in node.names:
                inner = f"{base}.{alias.name}"
                found.append((inner if inner in modules() or _is_generated(inner) else base, node.lineno))
    return tuple(found)


def top_level(module: str) -> str:
    return module.partition(".")[0]


def chains_from(module: str) -> Iterator[tuple[tuple[str, ...], str, int]]:
    """Yield (chain of our modules, foreign module, line) for every import of something not ours within reach."""
    seen = {module}
    waiting: list[tuple[str, ...]] = [(module,)]
    while waiting:
        chain = waiting.pop(0)
        file = modules().get(chain[-1])
        if file is None:
            continue
        for name, line in imports_of(file):
            if top_level(name) != "pyswarm":
                yield chain, name, line
            elif name not in seen:
                seen.add(name)
                waiting.append((*chain, name))


def _running_nodes(tree: ast.AST) -> Iterator[ast.AST]:
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.expr):  # holds no import statement
            continue
        yield node
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.dump(node.test):
            for otherwise in node.orelse:
                yield otherwise
                yield from _running_nodes(otherwise)
        else:
            yield from _running_nodes(node)


def _is_generated(module: str) -> bool:
    return module.endswith(("_pb2", "_pb2_grpc"))


def dotted(node: ast.AST) -> str:
    """Return `a.b.c` for a name or attribute chain, "" for anything else."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        base = dotted(node.value)
        return f"{base}.{node.attr}" if base else ""
    return ""


@cache
def calls(file: Path) -> tuple[tuple[str, ast.Call], ...]:
    """Return (dotted name as written, call) for each call in a file."""
    found = ((dotted(node.func), node) for node in nodes_of(file) if isinstance(node, ast.Call))
    return tuple((name, node) for name, node in found if name)
