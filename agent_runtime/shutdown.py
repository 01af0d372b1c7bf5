"""Stop a node's containers gracefully when the host shuts down.

Containers outlive the daemons, so stopping the daemons does not stop them. systemd would send SIGTERM to all remaining
processes and wait 90 seconds for those that ignore it, as a container's PID 1 usually does. The unit
`pyswarm-containers` therefore runs this before it stops the daemons.

The worker knows how to stop each task and whom to notify, so it is asked first, through pyswarmd, which then stops all
daemons. Containers that still run, because the daemons were down or had to be killed, are adopted here as the next
daemon would adopt them, so no output or exit code is lost.
"""

import asyncio
from collections.abc import Callable

from pyswarm.agent_runtime.components import RuntimeComponents, assemble
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.log import get_logger
from pyswarm.common.node.node_record import read_node_record
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

SHUTDOWN_REASON = "the machine was shut down while it was running"

_DAEMON_STOP_SECONDS = 15.0
"""How long pyswarmd may take to stop its daemons after the tasks."""

_MIN_GRACE_SECONDS = 1.0
"""Grace period for containers when the tasks used up all the time. Most have already received their stop signal."""


async def stop_all_containers(
    paths: NodePaths, config: NodeSettings, open_images: Callable[[], ImageStore], *, seconds: float
) -> None:
    """Stop every container; takes little more than `seconds`. Raises the same errors as `assemble`."""
    now = asyncio.get_running_loop().time
    deadline = now() + seconds
    await notify_supervisor(
        paths.supervisor_socket, {"op": "end-tasks", "seconds": seconds}, seconds=seconds + _DAEMON_STOP_SECONDS
    )
    if _uses_docker_engine(paths):
        return  # Docker Engine stops any containers that the agent has not stopped
    async with asyncio.TaskGroup() as tasks:
        parts = await assemble(paths, config, open_images, tasks)
        seconds = max(_MIN_GRACE_SECONDS, deadline - now())
        stopping = tasks.create_task(_stop_running(parts, seconds=seconds))
        await asyncio.wait([stopping], timeout=seconds + _MIN_GRACE_SECONDS)
        if parts.pool_mounts.has_pool():
            from pyswarm.agent_runtime.volume.servicer import VolumeDataService  # idle daemons do not load it

            await VolumeDataService(parts, paths.runtime / "restic-cache").stop_devices()
        await stopping
        parts.close()
        for layer in filter(None, [parts.state.limited_layer(entry.record) for entry in parts.inventory]):
            await asyncio.to_thread(layer.unmount)
        if parts.pool_mounts.has_pool():
            pool = parts.pool_mounts.pool
            await pool.on_disk("unmount the volume pool", pool.storage.unmount)


def _uses_docker_engine(paths: NodePaths) -> bool:
    try:
        node = read_node_record(paths.node_file)
    except FailedPrecondition:
        return False  # a damaged record must not keep containers from being stopped
    return node is not None and bool(node.engine_address)


async def _stop_running(parts: RuntimeComponents, *, seconds: float) -> None:
    running = [record.id for record in parts.inventory.running()]
    log.info("ending containers", running=len(running), seconds=seconds)
    async with asyncio.TaskGroup() as group:
        for container_id in running:
            group.create_task(parts.stopping.stop_for_shutdown(container_id, seconds=seconds, reason=SHUTDOWN_REASON))
