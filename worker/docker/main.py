"""`pyswarm-agent` on Linux: the only daemon that pyswarmd runs on a node that uses Docker Engine.

python -m pyswarm.worker.docker.main --root ROOT

SIGTERM     exit, and leave every container running
SIGUSR1     for `pyswarm leave`: notify the managers, remove the tasks, notify pyswarmd, and exit
SIGUSR2     the machine is shutting down: stop the tasks gracefully, notify the managers, and exit
"""

import asyncio
import signal
import sys

from pyswarm.common.concurrency.exception_groups import first_error
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon.arguments import read_arguments
from pyswarm.common.daemon.loop_heartbeat import start_heartbeat
from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.interpreter import unset_daemon_variables
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.usage.sampler import UsageSampler
from pyswarm.worker.cluster_member import SupervisorListener
from pyswarm.worker.docker.agent import Stop, run_agent
from pyswarm.worker.docker.metadata_guard import NftMetadataGuard
from pyswarm.worker.secrets.files import SecretFiles

_STOPS = {
    signal.SIGTERM: Stop.RESTART,
    signal.SIGINT: Stop.RESTART,
    signal.SIGUSR1: Stop.LEAVE,
    signal.SIGUSR2: Stop.SHUTDOWN,
}


async def _run(paths: NodePaths) -> None:
    start_heartbeat()
    loop = asyncio.get_running_loop()
    stop: asyncio.Future[Stop] = loop.create_future()

    def request(reason: Stop) -> None:
        if not stop.done():
            stop.set_result(reason)

    for number, reason in _STOPS.items():
        loop.add_signal_handler(number, request, reason)
    listener = SupervisorListener(paths.supervisor_socket)
    sampler = UsageSampler(supervisor_socket=paths.supervisor_socket)
    async with asyncio.TaskGroup() as group:
        sampling = group.create_task(sampler.run(), name="usage")
        files = SecretFiles(paths.run / "secrets")
        await run_agent(
            paths, lambda: stop, files=files, listener=listener, usage=sampler.latest, metadata_guard=NftMetadataGuard()
        )
        sampling.cancel()
    if stop.result() is Stop.LEAVE:
        await notify_supervisor(paths.supervisor_socket, {"op": "left"})


def main() -> None:
    unset_daemon_variables()
    arguments = read_arguments("pyswarm-agent", "the agent of a node that uses Docker Engine; pyswarmd starts it")
    repair_timeouts()
    try:
        asyncio.run(_run(NodePaths.from_environment(arguments.root)))
    except ExceptionGroup as errors:
        if isinstance(error := first_error(errors), SwarmError):
            sys.exit(f"pyswarm-agent: {error}")
        raise


if __name__ == "__main__":
    main()
