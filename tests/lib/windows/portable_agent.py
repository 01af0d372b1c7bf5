"""Run the agent's core on fakes, with its real files, sockets and gRPC. It fails if any of that needs Linux.

tests/worker/agent/test_on_windows.py runs it in an imitation of Windows. It needs no pytest, so Windows' own Python can
run it too, with `tests` and `build/tree` on the path. It prints the name of each part that has passed.
"""

import asyncio
import socket
import tempfile
import tomllib
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from unittest.mock import patch

from lib.fakes.agent_on_fakes import assigned
from lib.fakes.network import FakeNetwork
from lib.fakes.runtime import FakeRuntime
from lib.pki.cluster_ca import ClusterCA
from lib.specs.builders import FakeClock
from lib.util.timeouts import eventually

from pyswarm.common.node.instance import Instance
from pyswarm.common.node.settings_file import check_settings, peek_startup_settings
from pyswarm.common.pki.certificate_files import recover, replace_certificates
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.root_download import request_roots
from pyswarm.common.rpc.tls import channel_credentials, read_certificates
from pyswarm.proto.errors import Unreachable
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.resources import Platform
from pyswarm.proto.model.spec import HealthConfig
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.healthcheck.probes import probe_container
from pyswarm.worker.agent.tasks import journal as journal_module
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.secrets.payloads import PayloadStore

PARTS = ("imports", "settings", "instance", "certificates", "tasks", "probes")
_CONTRACT = "The agent's core imports no kernel code"


def portable_modules() -> list[str]:
    """Return the modules and packages that must run on Windows."""
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text(encoding="utf-8"))
    return next(
        each["source_modules"] for each in project["tool"]["importlinter"]["contracts"] if each["name"] == _CONTRACT
    )


async def imports(_: NodePaths) -> None:
    for name in portable_modules():
        for module in walk_packages(getattr(import_module(name), "__path__", []), f"{name}."):
            import_module(module.name)


async def settings(paths: NodePaths) -> None:
    paths.config_file.parent.mkdir(parents=True)
    paths.config_file.write_bytes(b'labels = ["zone=a"]\r\n')
    check_settings(paths)
    assert peek_startup_settings(paths).labels == (("zone", "a"),)


async def instance(paths: NodePaths) -> None:
    first = Instance(paths)
    assert Instance(paths).id == first.id != ""
    first.mark_refused()
    assert Instance(paths).is_refused


async def certificates(paths: NodePaths) -> None:
    ca = ClusterCA()
    before = read_certificates(ca.issue(paths.certificates, "w1"))
    replace_certificates(paths.certificates, ca.issue(paths.state / "certificates.new", "w1"))
    renewed = read_certificates(paths.certificates)
    assert renewed.key != before.key
    assert b"\r" not in b"".join(renewed)
    paths.certificates.rename(paths.state / "certificates.old")  # a crash between the two renames
    assert read_certificates(paths.certificates) == renewed
    recover(paths.certificates)

    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, open_channel(address, channel_credentials(paths.certificates)) as channel:
        (failure,) = await asyncio.gather(request_roots(channel, timeout_seconds=30), return_exceptions=True)
    assert isinstance(failure, Unreachable), failure


class _NoFiles(PayloadStore):
    def remove(self, task_id: str) -> None:
        """These tasks have no secrets."""


async def tasks(paths: NodePaths) -> None:
    """A task passes its health check, outlives its agent, and is erased from the journal, which is compacted often."""
    runtime, file = FakeRuntime(), paths.worker / "tasks.log"
    task = assigned("t1", env=("PASSWORD=hunter2",), healthcheck=HealthConfig(test=("CMD-SHELL", "dir")))

    async def run_agent(*, is_first: bool) -> None:
        journal = Journal(paths.worker)
        agent = Agent(
            runtime=runtime,
            network=FakeNetwork(),
            secrets=_NoFiles(),
            journal=journal,
            reporter=Reporter(),
            clock=FakeClock(),
            node_id="n1",
            node=NodeDescription(hostname="host1", platform=Platform("x86_64", "windows")),
        )
        async with asyncio.TaskGroup() as group:
            running = group.create_task(agent.run())
            await agent.resumed()
            if is_first:
                agent.assign(task)
            await eventually(lambda: [each.state for each in agent.statuses().values()] == [TaskState.RUNNING])
            if not is_first:
                agent.forget("t1")
                await eventually(lambda: not journal.load())
            running.cancel()
        journal.close()

    with patch.object(journal_module, "GARBAGE_BYTES_MAX", 0):
        await run_agent(is_first=True)
    # Compacted before the container started: the task, and then its status RUNNING.
    assert [line.endswith(b"}") for line in file.read_bytes().split(b"\n")] == [True, True, False]
    await run_agent(is_first=False)
    assert runtime.calls.count("start") == 1
    assert runtime.executed[0] == ("cmd", "/S", "/C", "dir")
    assert b"hunter2" not in file.read_bytes()


async def probes(_: NodePaths) -> None:
    async def outcome() -> tuple[bool, str]:
        config = HealthConfig(test=("TCP", str(port)), timeout_seconds=30)
        result = await probe_container(FakeRuntime(), "t1", config, open_socket)
        assert result is not None
        return result.passed, result.output

    async def open_socket() -> tuple[str, socket.socket]:
        return "127.0.0.1", socket.socket()

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        passed, reason = await outcome()
        assert not passed
        assert "refused" in reason.lower(), reason
        listener.listen()
        assert await outcome() == (True, "")


async def main() -> None:
    for part in PARTS:
        with tempfile.TemporaryDirectory() as root:
            await globals()[part](NodePaths(Path(root)))
        print(part)


if __name__ == "__main__":
    asyncio.run(main())
