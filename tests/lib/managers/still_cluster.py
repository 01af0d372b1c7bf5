"""A manager's real store, writer and API on a unix socket, without Raft, agents or the leader's loops.

Nothing changes unless a test writes it, so the cluster can have any size and be in any state. Only the logs are faked.
"""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path
from typing import Any

from lib.fakes.control import serving
from lib.managers.access_api import in_stack
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.api.overview.servicer import OverviewServicer
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.features.releases.servicer import ReleasesServicer
from pyswarm.manager.features.routes.servicer import RoutesServicer
from pyswarm.manager.features.volumes.api.volumes import VolumesServicer
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Service
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import (
    control_pb2_grpc,
    logs_pb2,
    logs_pb2_grpc,
    overview_pb2_grpc,
    releases_pb2_grpc,
    routes_pb2_grpc,
    volumes_pb2_grpc,
)

_OBJECTS_OF_A_WRITE = 1000


class StillCluster(logs_pb2_grpc.LogsServicer):
    def __init__(self, root: Path) -> None:
        self.paths = NodePaths(root)
        self.store = Store()
        self.consensus = SingleNodeConsensus(self.store)
        self.log_readers: list[asyncio.Queue[logs_pb2.LogMessage]] = []
        self.stored_logs: list[logs_pb2.LogMessage] = []
        """What each new reader gets first, whatever it asks for."""
        self._writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)

    def add_to_server(self, server: Any) -> None:
        self._loop = asyncio.get_running_loop()
        parts: dict[str, Any] = {"store": self.store, "consensus": self.consensus, "clock": SYSTEM_CLOCK}
        control = ControlServicer(writer=self._writer, entropy=SYSTEM_ENTROPY, **parts, features=FEATURES)
        control_pb2_grpc.add_ControlServicer_to_server(control, server)
        overview_pb2_grpc.add_OverviewServicer_to_server(OverviewServicer(**parts), server)
        releases = ReleasesServicer(board=ProgressBoard(), writer=self._writer, entropy=SYSTEM_ENTROPY, **parts)
        releases_pb2_grpc.add_ReleasesServicer_to_server(releases, server)
        volumes = VolumesServicer(pools=PoolReports(), writer=self._writer, entropy=SYSTEM_ENTROPY, **parts)
        volumes_pb2_grpc.add_VolumesServicer_to_server(volumes, server)
        broker = LogBroker(store=self.store, entropy=SYSTEM_ENTROPY)
        routes = RoutesServicer(
            broker=broker, query_port=_no_proxy, writer=self._writer, entropy=SYSTEM_ENTROPY, **parts
        )
        routes_pb2_grpc.add_RoutesServicer_to_server(routes, server)
        logs_pb2_grpc.add_LogsServicer_to_server(self, server)

    def write(self, *changes: Change) -> None:
        for start in range(0, len(changes), _OBJECTS_OF_A_WRITE):
            writing = self._writer.write(changes[start : start + _OBJECTS_OF_A_WRITE])
            asyncio.run_coroutine_threadsafe(writing, self._loop).result(TIMEOUT_SECONDS)

    def create(self, *objects: Object) -> None:
        self.write(*(Create(replace(each, version=0)) for each in objects))

    def change(self, kind: Any, id: str, **fields: Any) -> None:
        self.write(Update(replace(self.store.view.get(kind, id), **fields)))

    def service(self, id: str) -> Service:
        service = self.store.view.service(id)
        assert service is not None
        return service

    def log(self, task_id: str, data: bytes, stream: str = "stdout") -> None:
        """Send lines to all who follow any logs."""
        message = logs_pb2.LogMessage(task_id=task_id, timestamp=SYSTEM_CLOCK.now(), stream=stream, data=data)
        for reader in self.log_readers:
            self._loop.call_soon_threadsafe(reader.put_nowait, message)

    async def SubscribeLogs(self, request: Any, context: Any) -> AsyncIterator[logs_pb2.LogMessage]:
        reader: asyncio.Queue[logs_pb2.LogMessage] = asyncio.Queue()
        self.log_readers.append(reader)
        try:
            yield logs_pb2.LogMessage(plan={})
            for message in self.stored_logs:
                yield message
            yield logs_pb2.LogMessage(reached=inf)
            while True:
                yield await reader.get()
        finally:
            self.log_readers.remove(reader)


async def _no_proxy(*_: Any, **__: Any) -> bytes:
    raise Unavailable("no proxy runs")


@contextmanager
def still_cluster(*objects: Object) -> Iterator[StillCluster]:
    # Not below pytest's tmp_path, which is too long for the path of a unix socket.
    cluster = StillCluster(Path(tempfile.mkdtemp(prefix="still-")))
    try:
        with serving(cluster.paths.manager_socket, cluster.add_to_server):
            cluster.create(a_cluster(), *objects)
            yield cluster
    finally:
        shutil.rmtree(cluster.paths.root)


def running(names: list[str], *, replicas: int, nodes: int) -> list[Object]:
    """Return nodes w1 … and services `STACK_NAME` whose tasks, with ids `STACK_NAME-SLOT`, run evenly on them."""
    objects: list[Object] = [a_node(f"w{number + 1}") for number in range(nodes)]
    for index, name in enumerate(names):
        service = a_service(name, spec=in_stack(name, replicas=replicas))
        objects += [service, a_revision(service)]
        objects += [
            a_task(
                f"{name}-{slot + 1}", service=service, slot=slot + 1, node=f"w{(index * replicas + slot) % nodes + 1}"
            )
            for slot in range(replicas)
        ]
    return objects
