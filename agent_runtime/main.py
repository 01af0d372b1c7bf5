"""`pyswarm-runtime`: the composition root of the runtime daemon.

    python -m pyswarm.agent_runtime.main --root ROOT

One daemon per root. SIGTERM stops it gracefully; containers and their spawner keep running and are adopted by the next
daemon. With `--end-containers SECONDS` it does not serve, but stops all containers for a host shutdown (`shutdown.py`).
"""

import asyncio
import gc
import signal
import sys
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import uvloop

from pyswarm.agent_runtime.builder.cache import BuildCache
from pyswarm.agent_runtime.builder.directories import BuildDirectories
from pyswarm.agent_runtime.builder.servicer import BuilderService
from pyswarm.agent_runtime.components import RuntimeComponents, assemble
from pyswarm.agent_runtime.disk.collector import DiskCollector, measure_disk
from pyswarm.agent_runtime.disk.images import NodeImages
from pyswarm.agent_runtime.image.exchange_service import ExchangeService
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.kernel.own_capabilities import own_capabilities
from pyswarm.agent_runtime.service import RuntimeService
from pyswarm.agent_runtime.shutdown import stop_all_containers
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon.arguments import read_arguments
from pyswarm.common.daemon.free_memory import trim_heap_when_idle
from pyswarm.common.daemon.loop_heartbeat import start_heartbeat
from pyswarm.common.interpreter import unset_daemon_variables
from pyswarm.common.log import get_logger
from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.rpc.lazy_service import lazy_service
from pyswarm.common.rpc.server import AddServicer, serve_unix
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import logs_pb2, volume_jobs_pb2
from pyswarm.proto.v1.build_pb2_grpc import add_BuilderServicer_to_server
from pyswarm.proto.v1.layers_pb2_grpc import add_LayerExchangeServicer_to_server
from pyswarm.proto.v1.runtime_pb2_grpc import add_RuntimeServicer_to_server

log = get_logger(__name__)

_SERVER_STOP_GRACE_SECONDS = 1.0


def main() -> None:
    unset_daemon_variables()
    shutdown_help = "for host shutdown: stop the node's tasks and containers gracefully within SECONDS, then exit"
    options = {"--end-containers": {"metavar": "SECONDS", "type": float, "help": shutdown_help}}
    arguments = read_arguments("pyswarm-runtime", "Images and containers of one node.", options)
    paths = NodePaths.from_environment(arguments.root)
    failure: BaseException | None = None
    try:
        if "CAP_SYS_ADMIN" not in own_capabilities("CapEff"):
            raise FailedPrecondition(
                "the runtime daemon needs root: it creates overlay mounts and cgroups",
                remedy="Run it as root. Without root, use `pyswarm lab up` or `pyswarm-oci`.",
            )
        config = load_startup_settings(paths, component="runtime")
        images = partial(_open_images, paths, config)
        if arguments.end_containers is None:
            run(serve(paths, config, images))
        else:
            run(stop_all_containers(paths, config, images, seconds=arguments.end_containers))
    except* SwarmError as group:
        failure = group.exceptions[0]
    if failure is not None:
        sys.exit(f"pyswarm-runtime: {failure}")


def _open_images(paths: NodePaths, config: NodeSettings) -> ImageStore:
    settings = RegistrySettings(
        insecure=config.insecure_registries,
        certificates=paths.registry_certificates,
        logins=paths.registry_logins,
        mirrors=config.registry_mirrors,
    )
    return ImageStore(paths.runtime, settings)


def run(work: Coroutine[Any, Any, None]) -> None:
    """Run `work` on uvloop: a container's lifecycle takes about thirty loop iterations, which are cheaper there."""
    repair_timeouts()
    uvloop.run(work)


async def serve(paths: NodePaths, config: NodeSettings, open_images: Callable[[], ImageStore]) -> None:
    """Serve until SIGTERM or SIGINT. Raises FailedPrecondition when another daemon serves this root."""
    start_heartbeat()
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    async with asyncio.TaskGroup() as tasks:
        parts = await assemble(paths, config, open_images, tasks)
        inventory, cgroups = parts.inventory, parts.cgroups
        await parts.protection.enforce(parts.spawner.pid)
        cache = BuildCache(parts.images.writer, BuildDirectories(paths.runtime / "build", SYSTEM_CLOCK), SYSTEM_CLOCK)
        collector = DiskCollector(
            NodeImages(parts.images, inventory, paths.kept_images_file, SYSTEM_CLOCK),
            cache,
            parts.kept_files,
            measure=partial(measure_disk, paths.runtime),
            mark_percent=config.images_remove_above_percent,
            clock=SYSTEM_CLOCK,
        )
        exchange = ExchangeService(parts.images.exchange, serves=config.images_peers)
        service = RuntimeService(parts, collector, tasks)
        builder = BuilderService(parts, cache, collector.make_room, tasks)
        services: list[AddServicer] = [
            partial(add_RuntimeServicer_to_server, service),
            partial(add_BuilderServicer_to_server, builder),
            partial(add_LayerExchangeServicer_to_server, exchange),
            lazy_service(volume_jobs_pb2, "VolumeData", partial(_volume_data_service, parts)),
            lazy_service(logs_pb2, "NodeLogs", partial(_node_logs_service, parts)),
        ]
        server = await serve_unix(paths.runtime_socket, services, group_from=paths.docker_socket)
        log.info("serving", socket=paths.runtime_socket, cgroups=cgroups.layout.version, containers=len(inventory))
        # Everything allocated so far is long-lived, so the garbage collector need not scan it again.
        gc.collect()
        gc.freeze()
        heap_trimmer = tasks.create_task(trim_heap_when_idle(), name="memory")
        monitors = [tasks.create_task(collector.run(), name="disk-collector")]
        monitors.append(tasks.create_task(parts.protection.run(lambda: parts.spawner.pid), name="protection"))
        monitors.append(tasks.create_task(parts.containers.log_archive.run(), name="log-archive"))
        if parts.pool_mounts.has_pool():
            parts.pool_mounts.pool.start_monitors()
        await stopping.wait()
        for task in (heap_trimmer, *monitors):
            task.cancel()
        log.info("stopping; containers keep running")
        paths.runtime_socket.unlink(missing_ok=True)
        await server.stop(_SERVER_STOP_GRACE_SECONDS)
        service.close()
        await builder.close()
        parts.close()


def _volume_data_service(parts: RuntimeComponents) -> object:
    """Import backups, moves and replication, which only nodes with such volumes use."""
    from pyswarm.agent_runtime.volume.servicer import VolumeDataService

    return VolumeDataService(parts, parts.paths.runtime / "restic-cache")


def _node_logs_service(parts: RuntimeComponents) -> object:
    from pyswarm.agent_runtime.task_logs.servicer import NodeLogsService

    return NodeLogsService(parts.inventory, parts.containers.log_archive, SYSTEM_CLOCK)


if __name__ == "__main__":
    main()
