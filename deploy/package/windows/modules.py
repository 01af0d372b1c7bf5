"""Find the modules of pyswarm that a program imports, by reading their import statements."""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_PACKAGE = "pyswarm"


@dataclass(frozen=True)
class ImportClosure:
    files: frozenset[Path]
    """Relative to the source tree."""
    external: frozenset[str]
    """The top-level names of the other modules that are imported when those files are loaded."""


def import_closure(sources: Path, module: str) -> ImportClosure:
    """Return everything `module` may import, including inside functions, except imports for type checking only."""
    files: set[Path] = set()
    external: set[str] = set()
    pending = [module]
    while pending:
        name = pending.pop()
        file = _file_of(sources, name)
        if file is None or file in files:
            continue
        files.add(file)
        pending.append(name.rpartition(".")[0])
        tree = ast.parse((sources / file).read_bytes())
        pending += _imported_names(tree)
        unconditional = [statement for statement in tree.body if isinstance(statement, ast.Import | ast.ImportFrom)]
        external |= {name.partition(".")[0] for statement in unconditional for name in _imported_names(statement)}
    return ImportClosure(frozenset(files), frozenset(external - {_PACKAGE}))


def _file_of(sources: Path, module: str) -> Path | None:
    package, *parts = module.split(".")
    if package != _PACKAGE or not parts:
        return None
    candidates = (Path(*parts, "__init__.py"), Path(*parts).with_suffix(".py"))
    return next((file for file in candidates if (sources / file).is_file()), None)


def _imported_names(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Import(names=aliases):
            yield from (alias.name for alias in aliases)
        case ast.ImportFrom(module=str(module), names=aliases):
            yield module
            yield from (f"{module}.{alias.name}" for alias in aliases)
        case ast.If(test=ast.Name("TYPE_CHECKING") | ast.Attribute(attr="TYPE_CHECKING"), orelse=statements):
            for statement in statements:
                yield from _imported_names(statement)
        case _:
            for child in ast.iter_child_nodes(node):
                if not isinstance(child, ast.expr):
                    yield from _imported_names(child)
