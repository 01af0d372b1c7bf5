"""The native runtime and the agent tests' fake pass the suite of `RuntimePort`. For Docker Engine, see
tests/worker/docker/engine/."""

import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from lib.fakes.runtime import FakeRuntime
from lib.images.busybox import make_rootfs
from lib.runtime.port_suite import LifecycleSuite, ProgramSuite, Subject
from lib.runtime.runtime_host import runtime_host

from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.runtime.client import RuntimeClient


class TestFakeRuntime(LifecycleSuite):
    @pytest.fixture
    def subject(self) -> Subject:
        runtime = FakeRuntime()
        return Subject(runtime, "busybox", fail=lambda name: runtime.change(name, pb.STOPPED, exit_code=3))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def native() -> AsyncIterator[RuntimeClient]:
    with tempfile.TemporaryDirectory(prefix="pyswarm-layer-") as folder:
        async with runtime_host(make_rootfs(Path(folder))) as host:
            client = RuntimeClient(host.paths.runtime_socket)
            yield client
            await client.close()


@pytest.mark.kernel
@pytest.mark.long
@pytest.mark.asyncio(loop_scope="module")
class TestNativeRuntime(ProgramSuite):
    @pytest_asyncio.fixture(loop_scope="module")
    async def subject(self, native: RuntimeClient) -> AsyncIterator[Subject]:
        subject = Subject(native, "rootfs")
        yield subject
        await subject.clear()
