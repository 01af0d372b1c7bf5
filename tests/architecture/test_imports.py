"""Who may import what: what the contracts of pyproject.toml, which `make lint` checks, cannot see."""

import ast
import sys
from collections import defaultdict
from graphlib import TopologicalSorter
from pathlib import Path

import pytest
from lib.source_checks.source import (
    chains_from,
    dotted,
    imports_of,
    module_of,
    modules,
    nodes_of,
    product_files,
    top_level,
)

pytestmark = pytest.mark.long

SHARED_FOR_ONE_PACKAGE = {"pyswarm.common.rpc.forward"}
"""Only the manager uses it, but it is released as a public module, which client programs may import."""


def files_importing(*names: str) -> set[Path]:
    return {f for f in product_files() if any(top_level(m) in names or m in names for m, _ in imports_of(f))}


def test_pickle_is_imported_in_at_most_one_place() -> None:
    outside = {
        f
        for f in files_importing("pickle", "cPickle", "dill", "shelve", "marshal")
        if f.parts[:2] != ("manager", "raft")
    }
    assert not outside


def test_pysyncobj_is_imported_in_one_place() -> None:
    assert {f for f in files_importing("pysyncobj") if f.parts[:2] != ("manager", "raft")} == set()


def test_ctypes_is_imported_only_for_the_kernel_and_the_heap() -> None:
    allowed = (("agent_runtime", "kernel"), ("worker", "kernel"), ("engine", "heap.py"), ("common", "daemon"))
    others = {f for f in files_importing("ctypes") if f.parts[:2] not in allowed}
    assert others == {Path("common/libc.py"), Path("worker/supervisor/prctl.py")}


def test_the_runtime_daemon_never_forks() -> None:
    """gRPC's threads make fork undefined (DESIGN: only the spawner, a process of its own, makes processes)."""
    forbidden_modules = ("subprocess", "multiprocessing", "pty")
    forbidden_calls = (
        "os.fork", "os.forkpty", "os.system", "os.popen", "asyncio.create_subprocess_exec",
        "asyncio.create_subprocess_shell",
    )  # fmt: skip
    found: list[str] = []
    for file in product_files():
        is_spawner = file.parts[-2:] in (("spawner", "spawner.py"), ("spawner", "main.py"))
        if file.parts[0] != "agent_runtime" or is_spawner or "oci" in file.parts:
            continue
        found += [f"{file}:{line} imports {m}" for m, line in imports_of(file) if top_level(m) in forbidden_modules]
        for node in nodes_of(file):
            name = dotted(node) if isinstance(node, ast.Attribute) else ""
            if name in forbidden_calls or name.endswith("ProcessPoolExecutor"):
                found.append(f"{file}:{getattr(node, 'lineno', 0)} uses {name}")
    assert not found


@pytest.mark.parametrize(
    "module", ["pyswarm.worker.node", "pyswarm.worker.dns.main", "pyswarm.agent_runtime.container.spawner.main"]
)
def test_long_lived_processes_need_only_the_standard_library(module: str) -> None:
    """The supervisor, DNS server and spawners must start, and stay small, whatever is wrong with the rest."""
    assert module in modules()
    foreign = {
        f"{' -> '.join(chain)} imports {name}"
        for chain, name, _ in chains_from(module)
        if top_level(name) not in sys.stdlib_module_names
    }
    assert not foreign


def test_the_rules_see_imports_inside_functions() -> None:
    """The rules above depend on this helper: it must find even a lazy import deep in the CLI."""
    file = next(f for f in product_files() if module_of(f) == "pyswarm.manager.store.watch")
    assert {"asyncio", "threading", "pyswarm.manager.store.snapshot"} <= {name for name, _ in imports_of(file)}
    reached = {name for _, name, _ in chains_from("pyswarm.manager.store.store")}
    assert {"asyncio", "immutables", "msgspec", "logging"} <= {top_level(n) for n in reached}


def test_few_imports_are_inside_functions() -> None:
    """Only a whole feature is loaded on first use (docs/contributing/decisions/loading-on-first-use.md)."""
    deferred = 0
    for file in product_files():
        indented = [n.lineno for n in nodes_of(file) if isinstance(n, ast.Import | ast.ImportFrom) and n.col_offset]
        functions = [n for n in nodes_of(file) if indented and isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef)]
        deferred += sum(any(f.lineno < line <= f.end_lineno for f in functions) for line in indented)
    assert 0 < deferred <= 150


def test_there_are_no_import_cycles() -> None:
    """Imports inside functions count too. `prepare` raises CycleError with the modules of a cycle."""
    graph = {module: {name for name, _ in imports_of(file)} - {module} for module, file in modules().items()}
    TopologicalSorter(graph).prepare()


def packages_served() -> dict[str, set[str]]:
    """Return the packages that import each module of common/, directly or through other modules of common/."""
    served: dict[str, set[str]] = defaultdict(set)
    pending = [(file, file.parts[0]) for file in product_files() if file.parts[0] != "common"]
    while pending:
        file, package = pending.pop()
        for name, _ in imports_of(file):
            if name.startswith("pyswarm.common.") and package not in served[name]:
                served[name].add(package)
                pending.append((modules()[name], package))
    return served


def test_every_module_of_common_serves_at_least_two_packages() -> None:
    served = packages_served()
    shared = {module_of(file) for file in product_files() if file.parts[0] == "common" and file.stem != "__init__"}
    shared -= {name for name, _ in imports_of(modules()["pyswarm.common"])}  # these serve every package
    shared.remove("pyswarm.common.previous_release")  # each release empties it
    unshared = {module: served[module] for module in shared if len(served[module]) < 2}
    assert unshared.keys() == SHARED_FOR_ONE_PACKAGE, f"move each module to the package that uses it: {unshared}"
