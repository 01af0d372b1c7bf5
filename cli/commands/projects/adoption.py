"""Carry over what a service has in an anonymous volume, before `up` replaces that volume by a named one.

This is an update of its own, which only adds the mount. So the deploy that follows keeps the volume if it is undone.
"""

import sys
from collections.abc import Sequence
from functools import reduce

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import adopt_volume, image_volumes_on_nodes
from pyswarm.cli.commands.optimistic_update import update_with_retry
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.progress.follow import follow, prepare_goal
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.common.printable import escape_line
from pyswarm.common.specs.storage.image_volumes import uncovered_targets
from pyswarm.common.specs.storage.replica_volumes import with_replica_volume
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec, named_containers
from pyswarm.proto.model.states import FailureAction, UpdateOrder


async def carry_over(
    client: ControlClient, service: Service, volumes: Sequence[ReplicaVolume], *, wait: bool, quiet: bool
) -> bool:
    """Return whether the service had any of these as an anonymous volume, and was updated. Raises SwarmError."""
    adopted = [v for v in volumes if await _may_exist(client, service.spec, v) and await _adopt(client, service, v)]
    if not adopted:
        return False
    for volume in adopted:
        echo_stderr(escape_line(f"Moving {volume.target} of {service.spec.name} into a named volume"))
    goal = await prepare_goal(client, service.id, service.spec.name)
    await update_with_retry(
        lambda: client.service(service.id), lambda current: client.update_service(current, _mounting(current, adopted))
    )
    if wait:
        await follow(client, [goal], Reporter(sys.stdout, is_quiet=quiet))
    return True


async def _may_exist(client: ControlClient, spec: ServiceSpec, volume: ReplicaVolume) -> bool:
    """False if only the new image declares the volume. Nodes that cannot adopt volumes need not be asked then."""
    container = named_containers(spec.task_template)[volume.container]
    if any(mount.target == volume.target for mount in container.mounts):
        return True
    declared = await image_volumes_on_nodes(client, container.image, [spec.name])
    return declared is None or volume.target in uncovered_targets(declared, mounted=(), cluster_mounted=())


async def _adopt(client: ControlClient, service: Service, volume: ReplicaVolume) -> bool:
    name, target = service.spec.name, escape_line(volume.target)
    try:
        return await adopt_volume(client, service.id, volume)
    except SwarmError as error:
        raise FailedPrecondition(
            f"failed to carry over what service {name} has in its anonymous volume {target}: {error.message}",
            remedy=f"The service was not changed. {error.remedy}".rstrip()
            + f"\nTo go on without those files, save them with `pyswarm service cp {name}:{target} DIRECTORY`, and "
            f"then run `pyswarm service rm {name}` and `pyswarm up`.",
        ) from error


def _mounting(service: Service, volumes: Sequence[ReplicaVolume]) -> ServiceSpec:
    """An automatic rollback of this update would start the service on a new, empty anonymous volume."""
    config = replace(service.spec.update_config, order=UpdateOrder.STOP_FIRST, failure_action=FailureAction.PAUSE)
    return replace(reduce(with_replica_volume, volumes, service.spec), update_config=config)
