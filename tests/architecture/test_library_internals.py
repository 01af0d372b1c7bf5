"""Each use of a library's or Python's internals is in `lib/source_checks/internals_register.py`.

See docs/contributing/decisions/library-internals.md.
"""

import ast
import re
from pathlib import Path

import pytest
from lib.source_checks.internals_register import REGISTER, Dependency
from lib.source_checks.internals_scan import internals_in
from lib.source_checks.source import PACKAGES, ROOT, calls, nodes_of, product_files, tree_of

STORED_STATE = ("manager/", "agent_runtime/pool/", "agent_runtime/volume/", "worker/standalone/", "worker/volumes/")


@pytest.mark.long
def test_the_register_lists_exactly_the_internals_that_are_used() -> None:
    used = {(str(file), name) for file in product_files() for name in internals_in(tree_of(file))}
    registered = {(each.file, name) for each in REGISTER for name in each.names}
    assert used - registered == set(), (
        "use a public interface, or add the use to tests/lib/source_checks/internals_register.py"
    )
    assert registered - used == set(), (
        "remove what is no longer used from tests/lib/source_checks/internals_register.py"
    )


@pytest.mark.parametrize("dependency", REGISTER, ids=lambda each: each.file)
def test_a_registered_use_names_existing_tests(dependency: Dependency) -> None:
    assert (ROOT / dependency.file).is_file()
    assert dependency.tests
    for test in dependency.tests:
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / "tests" / file).read_text(), test


def test_the_c_extensions_use_only_the_public_c_api() -> None:
    files = [file for package in PACKAGES for file in (ROOT / package).rglob("*.[ch]")]
    private = re.compile(r"\b_Py\w+|\bPyUnstable_\w+|\bPy_BUILD_CORE|\bpycore_\w+|->(?:ob|tp)_(?!alloc|free)\w+")
    assert files
    assert [(str(file), name) for file in files for name in private.findall(file.read_text())] == []


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("call._core.cancel()", {"_core"}),
        ("getattr(call, '_core', None)", {"_core"}),
        ("import _socket", {"_socket"}),
        ("from re import _parser", {"re._parser"}),
        ("from google.protobuf.internal import decoder", {"google.protobuf.internal.decoder"}),
        ("'grpc._cython.cygrpc' in loaded", {"grpc._cython.cygrpc"}),
        ("import asyncio; asyncio.Timeout.expired = mine", {"asyncio.Timeout.expired ="}),
        ("import asyncio; setattr(asyncio.Timeout, name, mine)", {"setattr(asyncio.Timeout)"}),
        ("vars(loop)['call_soon'] = mine", {"vars(loop)['call_soon'] ="}),
        ("import sys; sys.modules['ssl'] = None", {"sys.modules['ssl'] ="}),
        ("type(owner).__name__ == 'Poller'", {"Poller"}),
        ("import tarfile\nclass A(tarfile.TarInfo):\n def _proc_pax(self): ...", {"_proc_pax"}),
        ("from tarfile import TarFile\nclass A(TarFile):\n def f(self): return self._loaded", {"_loaded"}),
        ("from tarfile import TarFile\nclass A(TarFile):\n def _mine(self): self._mine()", set()),
        ("class A:\n def f(self, other): self._count = other._count", set()),
        ("import os, sys; row._replace(a=1); os._exit(0); sys.stderr = log", set()),
        ("from pyswarm.manager.store import _untrack", set()),
    ],
)
def test_uses_of_internals_are_detected(source: str, names: set[str]) -> None:
    assert internals_in(ast.parse(source)) == names


@pytest.mark.long
def test_no_tls_client_relies_on_the_interpreters_default_verification() -> None:
    """`common/pki/client_tls.py` has the reason. The installer cannot import it, and adjusts the default instead."""
    keywords = {"create_default_context": "", "urlopen": "context"}
    exempt = ("deploy/lab/", "deploy/cloud_init/install.py")  # the lab's registry speaks plain HTTP
    assert [
        f"{file}:{call.lineno}"
        for file in product_files()
        for name, call in calls(file)
        if (keyword := keywords.get(name.rpartition(".")[2])) is not None
        and keyword not in {each.arg for each in call.keywords}
        and not str(file).startswith(exempt)
    ] == []


@pytest.mark.long
def test_stored_state_is_not_probed_with_methods_that_hide_errors() -> None:
    """`common/stored_paths.py` has the reason and the replacements."""
    files = [file for file in product_files() if str(file).startswith(STORED_STATE)]
    assert [where for file in files for where in _path_probes(file)] == []


def _path_probes(file: Path) -> list[str]:
    return [
        f"{file}:{node.lineno}"
        for node in nodes_of(file)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr in ("exists", "is_dir", "is_file", "glob", "rglob")
        and not node.keywords  # `follow_symlinks=`: an `os.DirEntry`, which raises
        and ast.unparse(node.func.value) not in ("self", "self.storage")
    ]
