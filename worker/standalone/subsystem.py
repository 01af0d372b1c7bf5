"""The standalone container subsystem, which every node runs: wires its components together and serves `worker.sock`."""

import asyncio
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.log import get_logger
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import local_pb2_grpc
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.runtime.client import CREATE_SECONDS, RuntimeClient
from pyswarm.worker.standalone.containers import Containers
from pyswarm.worker.standalone.controller import Controller
from pyswarm.worker.standalone.journal import Journal
from pyswarm.worker.standalone.lifecycle import Phase
from pyswarm.worker.standalone.networks.endpoints import StandaloneNetworks
from pyswarm.worker.standalone.networks.service import LocalNetworksServicer
from pyswarm.worker.standalone.runtime_watch import watch_containers
from pyswarm.worker.standalone.service import LocalServicer
from pyswarm.worker.standalone.shared_namespaces import SharedNamespaces
from pyswarm.worker.standalone.table import Table

log = get_logger(__name__)

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


class StandaloneSubsystem:
    """All of its background work, including `run`, runs in the task group `tasks`."""

    def __init__(
        self,
        paths: NodePaths,
        settings: NodeSettings,
        runtime: RuntimeClient,
        tasks: asyncio.TaskGroup,
        *,
        is_in_cluster: bool,
    ) -> None:
        self._paths, self._runtime, self._tasks = paths, runtime, tasks
        self._table = Table(Journal(paths.local / "containers"))
        self.networks = StandaloneNetworks(paths, settings, emit=self._emit_network_event, is_in_cluster=is_in_cluster)
        self.networks.stored_specs = lambda: (entry.spec for entry in self._table)
        shared = SharedNamespaces(paths, self.networks.provider)
        self._controller = Controller(self._table, runtime, self.networks, shared, SYSTEM_CLOCK, tasks)
        self._containers = Containers(self._table, self._controller, runtime, self.networks, SYSTEM_ENTROPY)

    async def run(self) -> None:
        """Resume where the last worker stopped, and serve until cancelled."""
        has_booted = _is_first_since_boot(self._paths.boot_mark)
        active = [] if has_booted else [e.id for e in self._table if e.state.phase is not Phase.RESTING]
        for entry in self._table:
            if has_booted or entry.state.phase is Phase.DOWN:
                self._table.set_state(entry, replace(entry.state, has_booted=True))
        _record_boot(self._paths.boot_mark)
        self._tasks.create_task(self.networks.run(), name="standalone-networks")
        await self.networks.keep_only(active)
        if has_booted:
            self._tasks.create_task(self._remove_unrecorded(), name="remove-unrecorded")
        local = LocalServicer(self._table, self._containers, self.networks, self._tasks)
        networks = LocalNetworksServicer(self.networks, local.change)
        server = await serve_unix(
            self._paths.worker_socket,
            [
                partial(local_pb2_grpc.add_LocalServicer_to_server, local),
                partial(local_pb2_grpc.add_LocalNetworksServicer_to_server, networks),
            ],
        )
        try:
            # Delay the watch until there is a container, because the runtime also sends it every change of every task.
            if not self._table.by_id:
                await self._containers.has_any.wait()
            await watch_containers(self._runtime, self._table, self._controller.schedule)
        finally:
            self._controller.is_ending = True
            self._paths.worker_socket.unlink(missing_ok=True)
            await server.stop(None)

    async def end_containers(self) -> None:
        """Stop every container gracefully, for machine shutdown."""
        await self._controller.end_all()

    async def _remove_unrecorded(self) -> None:
        """Remove `auto_remove` containers whose record, which is never synced, was lost in a power failure."""
        stub = self._runtime.stub
        try:
            response = await stub.ListContainers(
                pb.ListContainersRequest(), timeout=CREATE_SECONDS, wait_for_ready=True
            )
            for container in response.containers:
                config = container.config
                if config.restartable and config.volatile and config.name and container.id not in self._table.by_id:
                    with suppress(FailedPrecondition, NotFound):
                        await stub.RemoveContainer(pb.RemoveContainerRequest(id=container.id, with_volumes=True))
        except SwarmError as error:
            log.warning("failed to remove leftover auto-remove containers", reason=error.message)

    async def _emit_network_event(self, action: str, network_id: str, attributes: Mapping[str, str]) -> None:
        """Send an event without making the container wait for the response: calls on one channel arrive in order."""
        event = pb.ContainerEvent(kind="network", action=action, id=network_id, attributes=attributes)
        self._tasks.create_task(_log_event_failure(self._runtime.stub.TellEvent(event), action), name="network-event")


async def _log_event_failure(call: Awaitable[object], action: str) -> None:
    try:
        await call
    except SwarmError as error:
        log.warning("failed to send a network event", action=action, reason=error.message)


def _is_first_since_boot(marker: Path) -> bool:
    """Whether this is the first worker since the machine booted.

    A marker file in the node's run directory holds the kernel's boot id. Neither would suffice alone: a node in a
    container reboots without its kernel, and under a custom root the run directory may be on a disk.
    """
    try:
        return marker.read_bytes() != _BOOT_ID.read_bytes()
    except FileNotFoundError:
        return True


def _record_boot(marker: Path) -> None:
    """Call this once the boot is recorded in the journal. Raises OSError."""
    marker.parent.mkdir(parents=True, exist_ok=True)
    marker.write_bytes(_BOOT_ID.read_bytes())
