"""Read from a module's docstring whether it is pure, and find the code that contradicts that. See CONTRIBUTING.md."""

import ast
import re
from collections.abc import Iterator
from enum import Enum

from lib.source_checks.source import calls, chains_from, dotted, imports_of, modules, nodes_of, top_level, tree_of

_IMPURE_LIBRARIES = {
    *("asyncio", "time", "random", "secrets", "uuid", "os", "socket", "subprocess", "threading", "grpc", "pysyncobj"),
    *("multiprocessing", "concurrent", "tempfile", "shutil", "selectors", "signal"),
}
_IMPURE_PREFIXES = ("pyswarm.common.clock.", "pyswarm.common.entropy.", "pyswarm.common.rpc.")
_IMPURE_METHODS = (".now", ".utcnow", ".today", ".read_text", ".read_bytes", ".write_text", ".write_bytes")
_LIBRARIES_WITH_CONSTANTS = {"os", "signal", "socket"}
_is_constant_or_conversion = re.compile(
    r"\w+\.[A-Z].*|os\.(sep|makedev|strerror|path(\.(split|basename|dirname))?)|socket\.(gaierror|inet_\w+)"
).fullmatch


class Purity(Enum):
    """The values match docstrings. Parentheses count only in the first line: later ones describe other modules."""

    PURE = r"\A.*\(pure\b|\bPure[.:;,]"
    NO_IO = r"\A.*\(no I/O\b|\bNo I/O[.:;,]"


def declared_purity(module: str) -> Purity | None:
    """Return what the module declares, or else what the nearest package above it does."""
    if module not in modules():
        return None
    docstring = ast.get_docstring(tree_of(modules()[module])) or ""
    own = next((purity for purity in Purity if re.search(purity.value, docstring)), None)
    return own or declared_purity(module.rpartition(".")[0])


def violations(module: str) -> Iterator[str]:
    purity = declared_purity(module)
    if purity is None:
        return
    file = modules()[module]
    forbidden = _IMPURE_LIBRARIES if purity is Purity.PURE else _IMPURE_LIBRARIES - _LIBRARIES_WITH_CONSTANTS
    for name, line in imports_of(file, type_checking=True):
        if top_level(name) in forbidden or f"{name}.".startswith(_IMPURE_PREFIXES):
            yield f"{file}:{line} imports {name}"
    for name, call in calls(file):
        if name in ("open", "input", "print") or name.endswith(_IMPURE_METHODS):
            yield f"{file}:{call.lineno} calls {name}"
    yield from _indirect_imports(module) if purity is Purity.PURE else _system_calls(module)


def _indirect_imports(module: str) -> Iterator[str]:
    for chain, name, _ in chains_from(module):
        if len(chain) > 1 and top_level(name) in _IMPURE_LIBRARIES:
            yield f"{' -> '.join(chain)} imports {name}"


def _system_calls(module: str) -> Iterator[str]:
    file = modules()[module]
    imported = _LIBRARIES_WITH_CONSTANTS & {top_level(name) for name, _ in imports_of(file)}
    for node in nodes_of(file):
        match node:
            case ast.Attribute():
                names = [dotted(node)]
            case ast.ImportFrom():
                names = [f"{node.module}.{alias.name}" for alias in node.names]
            case ast.Import():  # an alias would hide the library's uses
                names = [alias.name for alias in node.names if alias.asname]
            case _:
                continue
        for name in names:
            if top_level(name) in imported and not _is_constant_or_conversion(name):
                yield f"{file}:{node.lineno} uses {name}"
