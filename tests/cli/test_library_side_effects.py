"""The Python client changes nothing in the program that uses it."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

PROGRAM = """
import asyncio, importlib.machinery, logging, os, pathlib, signal, sys

def process_state():
    patchable = asyncio, asyncio.Timeout, importlib.machinery.SourceFileLoader
    signals = [signal.getsignal(number) for number in signal.valid_signals()]
    return dict(os.environ), [dict(vars(each)) for each in patchable], signals, list(logging.root.handlers)

import grpc
before = process_state()

import pyswarm
for name in pyswarm.__all__:
    getattr(pyswarm, name)
import pyswarm.cli.api.projects, pyswarm.cli.contexts.channel
from pyswarm.common.rpc.tls import pinned_root_credentials
pinned_root_credentials(b"")
try:
    pyswarm.connect("default").services()
except pyswarm.errors.SwarmError:
    pass

assert process_state() == before
assert "_LazyModule" not in {type(module).__name__ for module in sys.modules.values()}
for name, module in list(sys.modules.items()):
    if name.startswith("pyswarm.") and "asyncio.timeout(" in pathlib.Path(module.__file__).read_text():
        print(name)
"""


def test_the_library_needs_no_order_of_imports_and_changes_nothing(tmp_path):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
    environment["PYSWARM_ROOT"] = str(tmp_path)

    done = subprocess.run(
        [sys.executable, "-P", "-c", PROGRAM], env=environment, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout == "", "asyncio is not repaired in a user's program: use `time_limit` in these modules"
