"""A worker for `user_cluster`: the real agent and relay in this process, on a real runtime with a busybox image.

Only the network is faked: each task gets a namespace with nothing but loopback.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from lib.fakes.network import FakeNetwork
from lib.managers.user_cluster import UserCluster
from lib.runtime.runtime_host import RuntimeHost
from lib.specs.builders import a_service_spec
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rpc.tls import channel_credentials
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import STACK_LABEL, Task
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc, runtime_pb2, types_pb2
from pyswarm.worker.agent.agent import Agent
from pyswarm.worker.agent.describe import describe_node
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.dispatcher.reporter import Reporter
from pyswarm.worker.agent.dispatcher.session import Sessions
from pyswarm.worker.agent.logs import LogPublisher
from pyswarm.worker.agent.relay.dialer import RelayDialer
from pyswarm.worker.agent.stored_logs import StoredLogs
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.network.port import JoinedNetwork
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.volumes.kept import KeptVolumes
from pyswarm.worker.volumes.task_volumes import TaskVolumes

HOSTNAME = "w1"


class _OneImage(RuntimeClient):
    """Every reference means the test runtime's only image."""

    def pull(self, reference: str, *login: Any) -> AsyncIterator[runtime_pb2.PullProgress]:
        return super().pull("rootfs")

    async def create(self, container_id: str, config: runtime_pb2.ContainerConfig) -> runtime_pb2.Container:
        config.image = "rootfs"
        return await super().create(container_id, config)


class _LoopbackOnly(FakeNetwork):
    async def join(self, request: Any) -> JoinedNetwork:
        return JoinedNetwork("")


class RelayWorker:
    def __init__(self, cluster: UserCluster, host: RuntimeHost) -> None:
        self.cluster, self.host = cluster, host
        self.node_id, self.certificates = cluster.add_node(cluster.root_ca.join_tokens.worker)
        self.runtime = _OneImage(host.paths.runtime_socket)
        self.pool = ManagerPool([cluster.leader.address], lambda: channel_credentials(lambda: self.certificates))
        self.journal = Journal(host.root / "tasks")
        self._contact = Contact()
        self.stored_logs = StoredLogs(self.runtime.channel, self.pool, host.paths.log_archive)
        self._streams: list[asyncio.Task[None]] = []

    def start_agent(self) -> list[asyncio.Task[None]]:
        node, reporter = replace(describe_node(), hostname=HOSTNAME), Reporter()
        agent = self.agent = Agent(
            runtime=self.runtime,
            network=_LoopbackOnly(),
            secrets=SecretFiles(self.host.root / "secrets"),
            volumes=KeptVolumes(self.host.root / "volumes.json"),
            task_volumes=TaskVolumes(self.host.root / "task-volumes"),
            journal=self.journal,
            reporter=reporter,
            clock=SYSTEM_CLOCK,
            node_id=self.node_id,
            node=node,
        )
        sessions = Sessions(
            pool=self.pool,
            agent=agent,
            reporter=reporter,
            entropy=SYSTEM_ENTROPY,
            describe=lambda: node,
            addr="",
            on_message=lambda _: asyncio.sleep(0),
            contact=self._contact,
        )
        return [asyncio.create_task(agent.run()), asyncio.create_task(sessions.run())]

    def start_relay(self) -> None:
        dialer = RelayDialer(lambda: self.certificates, runtime=self.runtime.channel, allows_privileged=False)
        logs = LogPublisher(
            pool=self.pool,
            runtime=self.runtime,
            tasks=self.agent,
            has_contact=self._contact.connected,
            relay=dialer,
            stored=self.stored_logs,
        )
        self._streams = [asyncio.create_task(dialer.run()), asyncio.create_task(logs.run())]

    async def stop_relay(self) -> None:
        await _cancel(self._streams)

    async def run_service(self, name: str, script: str = "exec sleep 1000", *, replicas: int = 1, **of: Any) -> None:
        """Create a service in the stack that its name begins with, and wait until it runs. `of` is its container's."""
        container = ContainerSpec(command=("sh", "-c", script), stop_grace_period_seconds=0.01, **of)
        labels = {STACK_LABEL: name.partition("_")[0]}
        spec = a_service_spec(name, container=container, replicas=replicas, labels=labels)
        async with self.cluster.leader.root_channel() as channel:
            request = control_pb2.CreateServiceRequest(spec=to_message(spec, types_pb2.ServiceSpec))
            await control_pb2_grpc.ControlStub(channel).CreateService(request)
        await eventually(lambda: len(self.running(name)) == replicas)

    def running(self, name: str) -> list[Task]:
        snapshot = self.cluster.snapshot
        service = snapshot.service_by_name(name)
        tasks = snapshot.tasks_of_service(service.id) if service is not None else ()
        return sorted((task for task in tasks if task.state is TaskState.RUNNING), key=lambda task: task.slot)


@asynccontextmanager
async def relay_worker(cluster: UserCluster, host: RuntimeHost) -> AsyncIterator[RelayWorker]:
    worker = RelayWorker(cluster, host)
    loops = worker.start_agent()
    worker.start_relay()
    try:
        yield worker
    finally:
        await worker.stop_relay()
        await _cancel(loops)
        worker.journal.close()
        await worker.pool.close()
        await worker.runtime.close()


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    assert [each for each in outcomes if isinstance(each, Exception)] == []
