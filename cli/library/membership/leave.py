"""Leave the cluster and delete its local state, optionally after draining this node."""

from collections.abc import Sequence

from pyswarm.cli import notices
from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.local_socket import is_closed_to_user, is_served
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.nodes.drain import drain, drain_volumes
from pyswarm.cli.client.nodes.join import REPLY_TIMEOUT_SECONDS
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.pool_volumes import active_pool_volumes, check_may_leave
from pyswarm.common.node.data_root import has_pool_files
from pyswarm.common.node.kept_volumes import read_kept_volumes
from pyswarm.common.sudo import sudo_remedy
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, SwarmError
from pyswarm.proto.paths import NodePaths


async def leave_cluster(settings: Settings, *, force: bool, drains: bool, drain_seconds: float | None) -> None:
    if drains or not force:
        await _prepare(settings, drain_seconds, drains=drains, force=force)
    volume_warnings = _local_volume_warnings(settings.paths)  # read them first: leaving deletes their record
    reply = await ask(settings, "leave", timeout_seconds=REPLY_TIMEOUT_SECONDS, say=notices.note, force=force)
    notices.warn_each([*reply.get("warnings", ()), *volume_warnings])


def _local_volume_warnings(paths: NodePaths) -> list[str]:
    try:
        services = read_kept_volumes(paths.kept_volumes_file, node_file_reader(paths))
    except (OSError, SwarmError) as error:
        return [f"failed to check which services' local volumes stay on this machine: {error}"]
    return [
        f"the local volume {volume} of service {service} stays on this machine, and its tasks may wait for it. "
        f"On a manager, `pyswarm why {service}` lists the ways to continue."
        for volume, service in sorted(services.items())
        if service
    ]


async def _prepare(settings: Settings, seconds: float | None, *, drains: bool, force: bool) -> None:
    """Drain the node if asked to. Without `force`, raise FailedPrecondition if cluster volumes stay on it.

    Otherwise a failed drain is only a warning: a machine that is about to be terminated must leave regardless.
    """
    if not drains and not _may_have_volume_pool(settings.paths):
        return
    try:
        # Do not drain a node that cannot leave.
        await ask(settings, "status", timeout_seconds=REPLY_TIMEOUT_SECONDS)
        node = own_node_record(settings)
    except FailedPrecondition:
        return  # the node record is damaged or belongs to another machine, which `leave` reports
    if node is None or not node.managers or (node.is_manager and not force):
        return
    if drains and is_closed_to_user(settings.paths.certificates):
        raise PermissionDenied("--drain needs this node's key, which only root can read", remedy=sudo_remedy())
    volumes, failure = await _cluster_volumes(settings, force=force), ""
    if drains:
        notices.note("moving this node's tasks to other nodes")
        failure = await drain(settings.paths, node, seconds=seconds, say=notices.note)
    if drains and volumes:
        volumes = await drain_volumes(settings.paths, node, volumes, stops_tasks=seconds is not None, say=notices.note)
    if not force:
        check_may_leave(volumes)
    if volumes:
        failure = f"the cluster loses the volumes {', '.join(volumes)}"
    if failure:
        notices.warn(f"leaving without being drained: {failure}")


async def _cluster_volumes(settings: Settings, *, force: bool) -> Sequence[str]:
    try:
        return await active_pool_volumes(settings.paths) if _may_have_volume_pool(settings.paths) else ()
    except FailedPrecondition as error:
        if not force:
            raise
        notices.warn(error.message)
        return ()


def _may_have_volume_pool(paths: NodePaths) -> bool:
    return is_served(paths.runtime_socket) or has_pool_files(paths.runtime)
