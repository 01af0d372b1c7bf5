"""Clean up after a worker daemon that did not shut down cleanly: task containers, volumes, networks, secrets.

    python -m pyswarm.worker.remains --root ROOT

pyswarmd runs this helper during `pyswarm leave` if the worker was not running, or was killed before it finished.
Standalone containers stay, and lose only the cluster's networks.
"""

import asyncio
from typing import Any

from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon import one_shot
from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1.volume_jobs_pb2_grpc import VolumeDataStub
from pyswarm.worker.agent.stored_logs import erase_archive
from pyswarm.worker.network.networks import Networks
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.runtime.port import RuntimePort
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.volumes.sync.jobs import leave_devices
from pyswarm.worker.volumes.sync.tunnel import SyncTunnel
from pyswarm.worker.volumes.task_volumes import TaskVolumes


async def remove_task_leftovers(
    runtime: RuntimePort, network: Networks, secrets: SecretFiles, volumes: TaskVolumes
) -> int:
    """Remove all task state, without a stop grace period; return the number of containers."""
    tasks = [container.id for container in await runtime.containers() if "pyswarm.task" in container.config.labels]
    for container_id in tasks:
        try:
            await runtime.remove(container_id, force=True)
        except NotFound:
            continue
    await network.remove_everything()
    await secrets.remove_everything()
    await volumes.keep_only(())
    return len(tasks)


async def _remove(paths: NodePaths) -> dict[str, Any]:
    settings = load_startup_settings(paths, component="remains")
    runtime, network = RuntimeClient(paths.runtime_socket), Networks(paths, settings, DataPath())
    try:
        await leave_devices(paths, VolumeDataStub(runtime.channel), SyncTunnel(paths, 0))
        secrets, volumes = SecretFiles(paths.run / "secrets"), TaskVolumes(paths.task_volumes)
        containers = await remove_task_leftovers(runtime, network, secrets, volumes)
        await erase_archive(runtime.channel)
        return {"containers": containers}
    finally:
        await network.close()
        await runtime.close()


def main() -> None:
    """Entry point: JSON options on standard input, JSON result on standard output."""
    repair_timeouts()
    one_shot.run(lambda paths, _: asyncio.run(_remove(paths)), description="clean up after a worker")


if __name__ == "__main__":
    main()
