"""The steps of `join` and `leave` that only a node that uses Docker Engine needs.

For pyswarm's own Docker API, see `engine_daemon.py`.
"""

from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor.node_daemons import NodeDaemons, ReportProgress
from pyswarm.worker.supervisor.one_shots import OneShotRunner

log = get_logger(__name__)

ONE_SHOT = "pyswarm.worker.docker.one_shot"


def check_can_switch(paths: NodePaths, engine_address: str) -> None:
    """Raise FailedPrecondition if the address is pyswarm's own, or if containers depend on pyswarm's runtime."""
    socket = Path(engine_address.removeprefix("unix://"))
    if socket.resolve() == paths.docker_socket.resolve():
        raise FailedPrecondition(
            f"there is no Docker Engine at {socket}: that is pyswarm's own Docker API",
            remedy="Install and start Docker Engine, give its socket with --docker-socket, or join without "
            "`--runtime docker`.",
        )
    if count := len(list((paths.local / "containers").glob("*.log"))):
        raise FailedPrecondition(
            f"this machine has standalone containers in pyswarm's runtime ({count}), which does not run on a node "
            "that uses Docker Engine",
            remedy="List them with `pyswarm ps --all` and remove them with `pyswarm rm --force`, or join without "
            "`--runtime docker`.",
        )


def has_engine_agent_state(paths: NodePaths) -> bool:
    """Detect a Docker Engine node when `node.json` is damaged: only its agent has a journal but no network file."""
    return (paths.worker / "tasks").exists() and not paths.network_file.exists()


async def stop_own_runtime(paths: NodePaths, daemons: NodeDaemons, run: OneShotRunner, report: ReportProgress) -> None:
    """Stop the native daemons, and remove their bridge, firewall and cgroup. Images and volumes stay on disk."""

    async def clean_up(module: str, subject: str) -> None:
        try:
            await run(module, {})
        except SwarmError as error:
            log.error(f"failed to remove {subject}", reason=error.message)
            await report(f"failed to remove {subject}, which a reboot will do: {error.message}")

    await report("stopping pyswarm's own runtime")
    await daemons.worker.stop()
    # The network exists only if a container has run since the boot. Removing it needs the runtime.
    if (paths.run / "netns").exists():
        await clean_up("pyswarm.worker.remains", "pyswarm's bridge and firewall rules")
    await daemons.switch_to_docker_engine()
    await clean_up("pyswarm.agent_runtime.protection.release", "the cgroup of pyswarm's containers")


async def remove_tasks(daemons: NodeDaemons, run: OneShotRunner, *, seconds: float) -> list[str]:
    """End the agent and remove the node's containers and secrets. Returns warnings: the node leaves in any case."""
    has_left = await daemons.request_agent_leave(seconds)
    try:
        return list((await run(ONE_SHOT, {"op": "leave", "has_agent_left": has_left}))["warnings"])
    except SwarmError as error:
        log.error("containers may have been left behind", reason=error.message)
        return [f"containers may have been left behind (see `docker ps --all`): {error.message}"]
