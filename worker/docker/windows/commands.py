"""`join`, `status` and `leave` on Windows: the steps of `membership.py`, with the service and the data directory."""

import shutil
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import Final

from pyswarm.proto.errors import FailedPrecondition, Reason
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.docker import membership
from pyswarm.worker.docker.agent import Stop, run_agent
from pyswarm.worker.docker.engine.client import DEFAULT_ADDRESS, EngineClient
from pyswarm.worker.docker.engine.windows_files import WindowsFiles
from pyswarm.worker.docker.windows import security, service_manager
from pyswarm.worker.docker.windows.layout import log_file, program_directory
from pyswarm.worker.docker.windows.status_report import StatusReport, report_status

SESSION_SECONDS: Final = 90.0
"""How long `join` waits for the new service to connect."""


async def join(
    paths: NodePaths,
    *,
    token: str,
    remote: str,
    engine_address: str | None,
    availability: str,
    labels: Mapping[str, str],
) -> None:
    """Return once the service has a session with a manager. On any failure, what was done so far is undone."""
    engine_address = engine_address or DEFAULT_ADDRESS
    security.check_program_directory(program_directory())
    is_new = security.prepare_data_directory(paths.root)
    if paths.node_file.exists():
        raise FailedPrecondition(
            "This node is already part of a cluster.",
            remedy="Run `pyswarm-agent leave` first.",
            reason=Reason.ALREADY_IN_CLUSTER,
        )
    async with AsyncExitStack() as undo:
        undo.callback(_remove_data, paths, keep_root=not is_new)
        await service_manager.remove_service()  # left by an interrupted command
        await membership.join(
            paths,
            token=token,
            remote=remote,
            engine_address=engine_address,
            availability=availability,
            labels=labels,
        )
        undo.push_async_callback(_leave_cluster, paths)
        undo.callback(_print_log, paths)
        undo.push_async_callback(service_manager.remove_service)
        service_manager.install_service(paths.root)
        service_manager.start_service()
        await membership.wait_for_session(paths, seconds=SESSION_SECONDS)
        await _warn_of_linux_containers(engine_address)
        undo.pop_all()


async def status(paths: NodePaths) -> StatusReport:
    return report_status(await membership.status(paths), service_manager.service_state(), log_file(paths))


async def leave(paths: NodePaths) -> None:
    """Remove the service, the node's containers and all its files except `etc`. Completes an interrupted `leave`."""
    is_member, has_service = paths.node_file.exists(), service_manager.service_state() is not None
    if not is_member and not has_service and not paths.state.exists():
        raise FailedPrecondition("This node is not part of a cluster.", remedy="There is nothing to leave.")
    await service_manager.remove_service()
    if paths.root.exists():
        if not has_service:  # `join` may never have checked the directory
            security.prepare_data_directory(paths.root)
        if is_member:
            await _leave_cluster(paths)
        _remove_data(paths, keep_root=paths.config_file.parent.exists())


async def serve(paths: NodePaths, wait_for_stop: Callable[[], Awaitable[bool]]) -> None:
    """Run the service's agent until `wait_for_stop` returns whether the machine is shutting down."""

    async def wait() -> Stop:
        return Stop.SHUTDOWN if await wait_for_stop() else Stop.RESTART

    await run_agent(paths, wait, files=_task_files(paths))


def _task_files(paths: NodePaths) -> WindowsFiles:
    return WindowsFiles(paths.run / "secrets", security.make_private)


async def _warn_of_linux_containers(engine_address: str) -> None:
    async with EngineClient(engine_address) as client:
        info = await client.info()
    if not info.is_windows:
        print(
            f"Warning: this Docker Engine runs {info.os_type} containers, which is not supported on Windows: tasks "
            "with secrets will fail. Leave the cluster, switch Docker to Windows containers, and join again.",
            file=sys.stderr,
        )


async def _leave_cluster(paths: NodePaths) -> None:
    try:
        warnings = await membership.leave(paths, files=_task_files(paths))
    except FailedPrecondition as error:  # a damaged node.json must not keep the key and the secrets on disk
        warnings = (
            f"this node's containers were not removed: {error.message}. List them with "
            "`docker ps --all --filter label=pyswarm.node` and remove them with `docker rm --force`.",
        )
    for warning in warnings:
        print(f"Warning: {warning}", file=sys.stderr)


def _print_log(paths: NodePaths) -> None:
    """Print the end of the service's log, which a failed `join` is about to delete."""
    if log_file(paths).exists():
        lines = log_file(paths).read_text(encoding="utf-8", errors="replace").splitlines()
        print("The end of the service's log:", *lines[-20:], sep="\n  ", file=sys.stderr)


def _remove_data(paths: NodePaths, *, keep_root: bool) -> None:
    for directory in (paths.root / "var", paths.root / "run") if keep_root else (paths.root,):
        try:
            if directory.exists():
                shutil.rmtree(directory)
        except OSError as error:
            print(f"Warning: failed to delete {directory}: {error}. Delete it yourself.", file=sys.stderr)
