"""Find uses of other code's internals in a module: private names, private modules and monkey patches."""

import ast
import pkgutil
import re
from collections.abc import Iterator

from lib.source_checks.source import dotted, modules, tree_of

_DOCUMENTED = {"_asdict", "_field_defaults", "_fields", "_make", "_replace", "_exit", "_value_"}
"""The methods of named tuples, and `os._exit`."""
_ASSIGNABLE = {
    "sys.argv",
    "sys.stdin",
    "sys.stdout",
    "sys.stderr",
    "sys.excepthook",
    "sys.unraisablehook",
    "threading.excepthook",
}
_PRIVATE_MODULE_PATH = re.compile(r"(?!pyswarm\.)[a-z][\w.]*\.(?:_[a-z]\w*|internal)\.[\w.]+")


def internals_in(tree: ast.Module) -> set[str]:
    nodes = list(ast.walk(tree))
    imports = list(_foreign_imports(nodes))
    foreign = {name: origin for name, origin, _ in imports}
    own_names = set(_defined_names(nodes))
    names = {path for _, _, path in imports if any(part == "internal" or _is_private(part) for part in path.split("."))}
    for node in nodes:
        if isinstance(node, ast.Attribute):
            names.update(_attribute_uses(node, foreign, own_names))
        elif isinstance(node, ast.Call):
            names.update(_call_uses(node, foreign, own_names))
        elif isinstance(node, ast.ClassDef):
            names.update(_inherited_uses(node, foreign | _reexported_bases(node, tree), own_names))
        elif isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Store) and _is_namespace_patch(node):
            names.add(f"{ast.unparse(node)} =")
        elif isinstance(node, ast.Compare) and getattr(node.left, "attr", "") in ("__name__", "__qualname__"):
            names.update(filter(None, map(_text, node.comparators)))
        elif _PRIVATE_MODULE_PATH.fullmatch(_text(node)):
            names.add(_text(node))
    return names


def _foreign_imports(nodes: list[ast.AST]) -> Iterator[tuple[str, str, str]]:
    """Yield the name that an import binds, what that name stands for, and the whole path that is imported."""
    for node in nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                if (top := alias.name.partition(".")[0]) != "pyswarm":
                    yield alias.asname or top, alias.name if alias.asname else top, alias.name
        elif isinstance(node, ast.ImportFrom) and not node.level and not str(node.module).startswith("pyswarm"):
            for alias in node.names:
                path = f"{node.module}.{alias.name}"
                yield alias.asname or alias.name, path, path


def _reexported_bases(node: ast.ClassDef, tree: ast.Module) -> dict[str, str]:
    """Return the foreign base classes that are imported through one of our own modules."""
    bases = set(map(dotted, node.bases))
    return {
        name: origin
        for statement in tree.body
        if isinstance(statement, ast.ImportFrom) and statement.module in modules()
        for alias in statement.names
        if alias.name in bases
        for name, origin, _ in _foreign_imports(list(tree_of(modules()[statement.module]).body))
        if name == alias.name
    }


def _defined_names(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and _is_self(node.value):
            yield node.attr


def _attribute_uses(node: ast.Attribute, foreign: dict[str, str], own_names: set[str]) -> Iterator[str]:
    if _is_private(node.attr) and not _is_self(node.value) and (node.attr not in own_names or _origin(node, foreign)):
        yield node.attr
    if isinstance(node.ctx, ast.Store) and (origin := _origin(node, foreign)) and origin not in _ASSIGNABLE:
        yield f"{origin} ="


def _call_uses(node: ast.Call, foreign: dict[str, str], own_names: set[str]) -> Iterator[str]:
    function = dotted(node.func)
    if function in ("getattr", "hasattr", "setattr", "delattr"):
        if _is_private(name := _text(node.args[1])) and name not in own_names:
            yield name
        if function in ("setattr", "delattr") and (origin := _origin(node.args[0], foreign)):
            yield f"{function}({origin})"
    elif function == "sys.modules.setdefault":
        yield f"sys.modules[{ast.unparse(node.args[0])}] ="
    elif function.endswith(("import_module", "__import__")) and _is_private(_text(node.args[0])):
        yield _text(node.args[0])


def _inherited_uses(node: ast.ClassDef, foreign: dict[str, str], own_names: set[str]) -> Iterator[str]:
    """Yield the private names that a subclass of a foreign class overrides or inherits."""
    origins = [origin for base in node.bases if (origin := _origin(base, foreign))]
    if not origins:
        return
    names = {each.name for each in node.body if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)}
    names |= {each.attr for each in ast.walk(node) if isinstance(each, ast.Attribute) and _is_self(each.value)}
    has_own_base = len(origins) < len(node.bases)
    for name in filter(_is_private, names):
        is_in_base = any(hasattr(pkgutil.resolve_name(origin), name) for origin in origins)
        if is_in_base or (name not in own_names and not has_own_base):
            yield name


def _is_namespace_patch(node: ast.Subscript) -> bool:
    container = ast.unparse(node.value)
    is_namespace = container == "sys.modules" or container.startswith("vars(") or container.endswith(".__dict__")
    return is_namespace and not _text(node.slice).startswith("__") and bool(_text(node.slice))


def _origin(node: ast.AST, foreign: dict[str, str]) -> str:
    """Return the full name of an expression that starts at a foreign import, or else ""."""
    first, dot, rest = dotted(node).partition(".")
    return foreign[first] + dot + rest if first in foreign else ""


def _is_self(node: ast.AST) -> bool:
    return dotted(node) in ("self", "cls") or (isinstance(node, ast.Call) and dotted(node.func) == "super")


def _is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__") and name not in _DOCUMENTED


def _text(node: ast.AST) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
