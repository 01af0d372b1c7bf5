"""Modules that daemons must not import until a feature needs them: modules are most of a node's memory."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

_FOR_OTHERS = {"yaml", "difflib", "zoneinfo", "pyswarm.cli", "pyswarm.engine", "pyswarm.cli.compose"}
_PURE_PYTHON_PROTOBUF = {"google.protobuf.internal.decoder"}
"""Loaded if a module imports protobuf's descriptors before pyswarm.proto.v1, which defers it."""
_NOT_FOR_THE_RUNTIME = {
    "aiohttp",
    "yarl",
    "pyswarm.common.dockerfile",
    "pyswarm.common.restic",
    "pyswarm.agent_runtime.builder.handlers",
    "pyswarm.agent_runtime.container.logs.sinks",
    "pyswarm.agent_runtime.container.spawner.spawner",
    "pyswarm.agent_runtime.image.registry.client",
    "pyswarm.agent_runtime.pool.pool",
    "pyswarm.agent_runtime.volume.servicer",
}
_NOT_FOR_THE_WORKER = {
    "pyswarm.proto.v1.local_pb2_grpc",
    "pyswarm.worker.agent.node_storage",
    "pyswarm.worker.agent.relay.builds",
    "pyswarm.worker.floating.controller",
    "pyswarm.worker.network.local_bridges",
    "pyswarm.worker.standalone.networks.catalogue",
    "pyswarm.worker.standalone.table",
    "pyswarm.worker.volumes.job_actions",
    "pyswarm.worker.volumes.replication",
}
"""Features that many nodes never use."""
_OF_CERTIFICATES = {"cryptography", "pysyncobj"}
_BEYOND_THE_STANDARD_LIBRARY = {"_ssl", "_hashlib", "msgspec", "google", "grpc", "uvloop", "aiohttp"}

DAEMONS = {
    "worker.node": ((), _BEYOND_THE_STANDARD_LIBRARY | _OF_CERTIFICATES),
    "worker.dns.main": ((), _BEYOND_THE_STANDARD_LIBRARY | _OF_CERTIFICATES | {"argparse"}),
    "worker.main": (
        ("worker.member",),
        {"aiohttp", "pysyncobj", "pyswarm.manager", "pyswarm.agent_runtime"} | _NOT_FOR_THE_WORKER,
    ),
    "manager.main": (
        ("manager.daemon",),
        {"aiohttp", "pyswarm.worker", "pyswarm.agent_runtime"},
    ),
    "agent_runtime.main": ((), _OF_CERTIFICATES | _NOT_FOR_THE_RUNTIME),
}
"""For each daemon: what it also imports once it is working, and what it must not import."""

LOADED = """
import runpy, sys
main, *later = sys.argv[1:]
sys.argv[1:] = ["--help"]
try:
    runpy.run_module(f"pyswarm.{main}", run_name="__main__")
except SystemExit:
    for name in later:
        __import__(f"pyswarm.{name}")
    print("\\n", *(name for name, module in sys.modules.items() if module is not None))
"""


@pytest.mark.parametrize("main", DAEMONS)
def test_an_idle_daemon_imports_no_heavy_module_it_does_not_need(main: str):
    later, heavy = DAEMONS[main]
    done = subprocess.run([sys.executable, "-c", LOADED, main, *later], capture_output=True, text=True, check=True)
    loaded = set(done.stdout.splitlines()[-1].split())
    assert "asyncio" in loaded
    assert loaded & (heavy | _FOR_OTHERS | _PURE_PYTHON_PROTOBUF) == set()


def test_the_runtime_starts_without_argparse():
    script = """
import sys
import pyswarm.agent_runtime.main
from pyswarm.common.daemon.arguments import read_arguments
arguments = read_arguments("daemon", "", {"--end-containers": {}})
assert (arguments.root, arguments.end_containers, "argparse" in sys.modules) == ("/node", None, False)
"""
    subprocess.run([sys.executable, "-c", script, "--root", "/node"], check=True)


def test_an_image_store_that_asks_no_registry_does_not_import_aiohttp(tmp_path: Path):
    script = """
import asyncio, pathlib, sys
from pyswarm.agent_runtime.image.store import ImageStore
store, digest = ImageStore(pathlib.Path(sys.argv[1])), "sha256:" + "0" * 64
assert asyncio.run(store.resolve_digest(f"registry.test/web@{digest}")) == digest
assert "aiohttp" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", script, tmp_path], check=True)


def test_the_engine_hashes_without_openssl_and_can_load_it_later():
    script = """
import contextlib, runpy, sys
with contextlib.suppress(SystemExit):
    runpy.run_module("pyswarm.engine.main", run_name="__main__")
import hashlib
assert "asyncio" in sys.modules and not sys.modules.get("_ssl") and not sys.modules.get("_hashlib")
print(hashlib.sha256(b"abc").hexdigest()[:8], hashlib.sha1(b"abc").hexdigest()[:8])
import ssl
ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
"""
    done = subprocess.run([sys.executable, "-c", script, "--help"], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("ba7816bf a9993e36\n", "")


def test_protobuf_works_without_its_c_extension():
    """pyswarm.proto.v1 defers the import of the pure-Python implementation."""
    script = """
import os
os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
from pyswarm.common import set_up_process
set_up_process()
from pyswarm.proto.v1.types_pb2 import LogDriver
assert LogDriver.FromString(LogDriver(name="local").SerializeToString()).name == "local"
"""
    subprocess.run([sys.executable, "-c", script], check=True)


def test_the_manager_starts_without_argparse():
    script = "import sys, pyswarm.manager.main, pyswarm.manager.daemon; assert 'argparse' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)
