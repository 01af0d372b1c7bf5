"""A complete in-memory manager for CLI tests: the real API, decisions and loops, with agents that obey at once.

Consensus is a single-member group; nodes and their agents are simulated. The CLI's output is the same as for a real
cluster.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from typing import Any, TypeVar

from lib.fakes.control import NoVolumes
from lib.managers.features import FEATURES
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.server import AddServicer, serve_unix
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.needs import NeedsServicer
from pyswarm.manager.api.networks import NetworksServicer
from pyswarm.manager.api.path_queries import PathQueries
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.copies.loop import CopyLoop
from pyswarm.manager.features.copies.servicer import CopiesServicer
from pyswarm.manager.features.releases.loop import ReleaseLoop
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.features.releases.servicer import ReleasesServicer
from pyswarm.manager.migrations.previous_format import FORMAT_7
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import Node, Task, TaskStatus
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import (
    control_pb2_grpc,
    copies_pb2_grpc,
    needs_pb2_grpc,
    networks_pb2_grpc,
    releases_pb2_grpc,
    volumes_pb2_grpc,
)

T = TypeVar("T")


class LiveManager:
    """`stuck` are images whose tasks never start; `do` runs a coroutine on the manager's loop."""

    def __init__(self) -> None:
        self.store = Store(conversion=FORMAT_7)
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self.stuck: set[str] = set()
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def snapshot(self) -> Snapshot:
        return self.store.view

    def do(self, work: Coroutine[Any, Any, T]) -> T:
        assert self._loop is not None
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(20)

    def write(self, *changes: Change) -> None:
        self.do(self.writer.write(changes))

    def add(self, *nodes: Node) -> None:
        self.write(*(Create(replace(node, version=0)) for node in nodes))

    def node_is(self, node_id: str, state: NodeState) -> None:
        node = self.snapshot.node(node_id)
        assert node is not None
        self.write(Update(replace(node, status=replace(node.status, state=state, changed_at=SYSTEM_CLOCK.now()))))

    def until(self, holds: Callable[[], bool], *, seconds: float = TIMEOUT_SECONDS) -> None:
        """Wait, commit by commit, until `holds()`."""
        self.do(self._until(holds, seconds))

    async def _until(self, holds: Callable[[], bool], seconds: float) -> None:
        _, commits = self.store.view_and_watch()
        with commits:
            async with asyncio.timeout(seconds):
                while not holds():
                    await commits.next_batch()

    def running(self, service: str) -> list[Task]:
        found = self.snapshot.service_by_name(service)
        assert found is not None
        return [t for t in self.snapshot.tasks_of_service(found.id) if t.is_live and t.state is TaskState.RUNNING]

    async def query_node(self, node_id: str, query: bytes) -> bytes:
        """A test with folders replaces this."""
        raise Unavailable(f"node {node_id} has no storage")

    # -- within

    async def serve(self, path: Path, started: "Future[asyncio.Event]", *, serves_needs: bool = False) -> None:
        self._loop = asyncio.get_running_loop()
        stop = asyncio.Event()
        await self.writer.write((Create(a_cluster(version=0)),))
        control = ControlServicer(
            store=self.store,
            writer=self.writer,
            consensus=self.consensus,
            clock=SYSTEM_CLOCK,
            entropy=SYSTEM_ENTROPY,
            runtime_socket=path.with_name("runtime.sock"),
            features=FEATURES,
        )
        networks = NetworksServicer(
            store=self.store, writer=self.writer, consensus=self.consensus, entropy=SYSTEM_ENTROPY
        )
        board = ProgressBoard()
        edges = {"clock": SYSTEM_CLOCK, "entropy": SYSTEM_ENTROPY}
        releases = ReleasesServicer(
            board=board, store=self.store, writer=self.writer, consensus=self.consensus, **edges
        )
        release_loop = ReleaseLoop(
            self.store,
            self.writer,
            hooks=FEATURES,
            board=board,
            query_node=lambda *query: self.query_node(*query),
            **edges,
        )
        copies = CopiesServicer(store=self.store, writer=self.writer, consensus=self.consensus)
        copy_loop = CopyLoop(self.store, self.writer, query_node=lambda *query: self.query_node(*query), **edges)
        served: list[AddServicer] = [
            lambda s: copies_pb2_grpc.add_CopiesServicer_to_server(copies, s),
            lambda s: releases_pb2_grpc.add_ReleasesServicer_to_server(releases, s),
            lambda s: control_pb2_grpc.add_ControlServicer_to_server(control, s),
            lambda s: networks_pb2_grpc.add_NetworksServicer_to_server(networks, s),
            lambda s: volumes_pb2_grpc.add_VolumesServicer_to_server(NoVolumes(), s),
        ]
        if serves_needs:
            needs = NeedsServicer(self.store, PathQueries(lambda *_: False, SYSTEM_ENTROPY), FEATURES)
            served.append(lambda s: needs_pb2_grpc.add_NeedsServicer_to_server(needs, s))
        server = await serve_unix(path, served)
        leading = lead(
            store=self.store,
            writer=self.writer,
            clock=SYSTEM_CLOCK,
            entropy=SYSTEM_ENTROPY,
            consensus=self.consensus,
            failure_log=StrictFailureLog(),
            extra_loops=[
                Loop("agents", lambda _: self._agents()),
                Loop("releases", release_loop.run),
                Loop("copies", copy_loop.run),
            ],
            hooks=FEATURES,
        )
        tasks = [asyncio.create_task(leading)]
        started.set_result(stop)
        waiting = asyncio.create_task(stop.wait())
        await asyncio.wait([*tasks, waiting], return_when=asyncio.FIRST_COMPLETED)
        for task in (*tasks, waiting):
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*tasks)
        await server.stop(None)

    def stop(self, event: asyncio.Event) -> None:
        assert self._loop is not None
        self._loop.call_soon_threadsafe(event.set)

    async def _agents(self) -> None:
        """Every agent takes one step for each of its tasks whenever something changes."""
        snapshot, commits = self.store.view_and_watch({"task", "node"})
        with commits:
            while True:
                for task in list(snapshot.tasks()):
                    await self._step(snapshot, task)
                await commits.next_batch()
                snapshot = self.store.view

    async def _step(self, snapshot: Snapshot, task: Task) -> None:
        node = snapshot.node(task.node_id)
        is_here = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
        if node is None or node.status.state is not NodeState.READY or not is_here:
            return
        revision = snapshot.revision_of(task)
        image = revision.task_template.container_spec.image if revision is not None else ""
        state = self._next_state(task, image)
        if state is not task.state:
            status = TaskStatus(state=state, timestamp=SYSTEM_CLOCK.now())
            # A concurrent decision about the task won; its event is on the way.
            with contextlib.suppress(Conflict):
                await self.writer.write((Update(replace(task, status=status)),))

    def _next_state(self, task: Task, image: str) -> TaskState:
        if task.desired_state > TaskState.COMPLETE:
            return TaskState.SHUTDOWN
        if image in self.stuck or task.desired_state is TaskState.READY:
            return max(task.state, TaskState.READY)
        if task.desired_state is TaskState.COMPLETE and task.state is TaskState.RUNNING:
            return TaskState.COMPLETE
        return TaskState.RUNNING


@contextlib.contextmanager
def live_manager(path: Path, *, serves_needs: bool = False) -> Iterator[LiveManager]:
    """Serve a manager on a unix socket, from a thread with a loop of its own, as long as the context lasts."""
    manager, started = LiveManager(), Future[asyncio.Event]()
    thread = Thread(target=lambda: asyncio.run(manager.serve(path, started, serves_needs=serves_needs)), daemon=True)
    thread.start()
    stop = started.result(20)
    try:
        yield manager
    finally:
        manager.stop(stop)
        thread.join(20)
        path.unlink(missing_ok=True)
