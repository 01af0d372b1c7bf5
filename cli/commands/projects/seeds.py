"""Remove the seeds of a project's data volumes once the volumes exist, so that no image keeps the uploaded data."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.records import StackDeploy, TaskList
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.errors import NotFound, OutOfSequence, SwarmError
from pyswarm.proto.model.spec import ServiceSpec, map_mounts, mounts_of
from pyswarm.proto.v1 import layers_pb2


async def drop_used_seeds(client: ControlClient, deploy: StackDeploy, data_volumes: Collection[str]) -> None:
    """`deploy` is the request that is in effect. No task restarts, and the rollback target stays.

    Without seeds, the cluster is not contacted. A failure is only a warning, because the services are up.
    """
    mounts = (mount for spec in deploy.services for mount in mounts_of(spec.task_template))
    seeds = {mount.source: mount.seed_image for mount in mounts if mount.seed_image and mount.source in data_volumes}
    if not seeds:
        return
    deploy = replace(deploy, recreated_services=frozenset(), restarted_services=frozenset(), prune=False, amends=True)
    try:
        deployed = [row.spec for row in await client.services(stack=deploy.name)]
        names = {spec.name for spec in deploy.services}
        volumes = filled_volumes(seeds, deployed, await client.tasks(stack=deploy.name), selected=names)
        if not volumes:
            return
        # Sending the specs again must not revert a `service update` that was made while `up` waited.
        if any(service.change.action == "updated" for service in (await client.plan_deploy(deploy)).services):
            return
        await client.deploy_stack(replace(deploy, services=[without_seeds_of(s, volumes) for s in deploy.services]))
        for name in sorted({without_digest(seeds[volume]) for volume in volumes}):
            await _remove_image(client, name)
    except OutOfSequence:
        return  # a newer deploy is in effect, and its command removes the seeds
    except SwarmError as error:
        echo_warnings([f"failed to remove the images with the first content of new volumes: {error.message}"])


async def _remove_image(client: ControlClient, name: str) -> None:
    stub = service_stub(client.channel, layers_pb2, "ClusterImages")
    with suppress(NotFound):  # an undo brings back a seed whose image is already gone
        await stub.RemoveClusterImage(layers_pb2.RemoveClusterImageRequest(name=name), timeout=CALL_TIMEOUT_SECONDS)


def filled_volumes(
    volumes: Collection[str], deployed: Sequence[ServiceSpec], tasks: TaskList, *, selected: Collection[str]
) -> set[str]:
    """Return those of `volumes` with which a task has run, and that only `selected` services mount (pure).

    A volume of a global service is left out: each new node fills its own copy.
    """
    revisions = (tasks.revisions.get(task.revision_id) for task in tasks.tasks if task.status.running_at)
    used = {mount.source for revision in revisions if revision for mount in mounts_of(revision.task_template)}
    others = (spec for spec in deployed if spec.name not in selected or spec.mode.is_per_node)
    return used.intersection(volumes) - {mount.source for spec in others for mount in mounts_of(spec.task_template)}


def without_seeds_of(spec: ServiceSpec, volumes: Collection[str]) -> ServiceSpec:
    return map_mounts(spec, lambda mount: replace(mount, seed_image="") if mount.source in volumes else mount)
