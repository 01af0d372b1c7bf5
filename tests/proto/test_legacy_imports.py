"""Import paths of earlier releases lead to the moved modules, with a warning, and still work with `python -m`."""

import importlib
import subprocess
import sys

import pytest

from pyswarm.proto.legacy_imports import MOVED_MODULES, MOVED_NAMES, RENAMED

CHECK = """
import importlib, os, sys, warnings
import asyncio, cryptography.x509, google.protobuf.descriptor_pool, grpc.aio, msgspec, yaml  # once, for all children

def check(old, new):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        module = importlib.import_module(old)
    assert module is importlib.import_module(new) and module.__spec__.name == new
    messages = [str(each.message) for each in caught if each.category is DeprecationWarning]
    assert f"{old} has moved to {new}" in messages

assert "pyswarm" not in sys.modules
for old, new in zip(sys.argv[1::2], sys.argv[2::2]):
    if os.fork() == 0:
        check(old, new)
        os._exit(0)
    print(old, os.wait()[1], flush=True)
"""


@pytest.mark.long
def test_each_old_path_imports_the_moved_module_in_a_new_process() -> None:
    words = [word for pair in MOVED_MODULES.items() for word in pair]
    run = subprocess.run([sys.executable, "-c", CHECK, *words], capture_output=True, text=True)
    assert run.stdout.splitlines() == [f"{old} 0" for old in MOVED_MODULES], run.stderr


@pytest.mark.parametrize("module_name", RENAMED)
def test_an_old_name_is_the_renamed_object(module_name: str) -> None:
    module = importlib.import_module(module_name)
    for path, new in RENAMED[module_name].items():
        class_name, _, old = path.rpartition(".")
        holder = getattr(module, class_name) if class_name else module
        with pytest.warns(DeprecationWarning, match=f"{old} is now called {new}"):
            assert getattr(holder, old) is getattr(holder, new)
    assert not hasattr(module, "NeverExisted")


@pytest.mark.parametrize("module_name", MOVED_NAMES)
def test_a_moved_name_still_resolves_in_its_old_module(module_name: str) -> None:
    module = importlib.import_module(module_name)
    for name, new_module in MOVED_NAMES[module_name].items():
        with pytest.warns(DeprecationWarning, match=f"{name} has moved to {new_module}"):
            assert getattr(module, name) is getattr(importlib.import_module(new_module), name)
    assert not hasattr(module, "NeverExisted")


@pytest.mark.long
def test_an_earlier_pyswarmd_can_start_the_dns_server() -> None:
    def usage(module: str) -> tuple[int, str]:
        run = subprocess.run([sys.executable, "-m", module, "--help"], capture_output=True, text=True)
        return run.returncode, run.stdout + run.stderr

    assert usage("pyswarm.worker.names.main") == usage("pyswarm.worker.dns.main")
