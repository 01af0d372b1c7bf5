"""List the names of the standard library that the product uses, to look them up in another interpreter."""

import ast
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from lib.source_checks.source import ROOT

from pyswarm.proto.packages import PACKAGES

PRINT_MISSING = """
import pkgutil, sys
for name in sys.argv[1:]:
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        print(name)
"""
"""A script that takes dotted names as its arguments."""


def used_stdlib_names() -> list[str]:
    """Return dotted names, without those that this interpreter lacks too, such as the ones for Windows."""
    files = (file for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
    names = {name for file in files for name in _imported_names(ast.parse(file.read_bytes()))}
    names = {name for name in names if name.partition(".")[0] in sys.stdlib_module_names}
    return sorted(names.difference(missing_in(sys.executable, names)))


def missing_in(python: str | Path, names: Iterable[str]) -> list[str]:
    return subprocess.check_output([python, "-I", "-c", PRINT_MISSING, *names], text=True).split()


def _imported_names(tree: ast.Module) -> Iterator[str]:
    """Yield what a module imports, and the attributes that it reads directly from those."""
    nodes = list(ast.walk(tree))
    imports: dict[str, str] = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            imports |= {alias.asname or alias.name: alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and not node.level:
            imports |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    yield from imports.values()
    for node in nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in imports:
            yield f"{imports[node.value.id]}.{node.attr}"
