"""Fixtures of the runtime's tests: a busybox rootfs, a private daemon, and a small disk that fills up quickly."""

import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio
from lib.images.busybox import make_rootfs
from lib.runtime.runtime_host import RuntimeHost, runtime_host

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.syscalls import syscall


@pytest.fixture(scope="session")
def layer() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="pyswarm-layer-") as folder:
        yield make_rootfs(Path(folder))


@pytest.fixture
def disk() -> Iterator[Path]:
    """A detached file system of 2 MiB."""
    context = syscall("fsopen", b"tmpfs\0", n.FSOPEN_CLOEXEC)
    syscall("fsconfig", context, n.FSCONFIG_SET_STRING, b"size", b"2m", 0)
    syscall("fsconfig", context, n.FSCONFIG_CMD_CREATE, None, None, 0)
    root = syscall("fsmount", context, n.FSMOUNT_CLOEXEC, 0)
    try:
        yield Path(f"/proc/self/fd/{root}")
    finally:
        os.close(root)
        os.close(context)


@pytest.fixture
async def host(layer: Path) -> AsyncIterator[RuntimeHost]:
    async with runtime_host(layer) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def module_host(layer: Path) -> AsyncIterator[RuntimeHost]:
    """One daemon for a module's tests, which all must run on the module's loop."""
    async with runtime_host(layer) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def shared_host(module_host: RuntimeHost) -> AsyncIterator[RuntimeHost]:
    """The module's daemon, with no containers before and nothing left after each test."""
    yield module_host
    assert await module_host.clear() == []
