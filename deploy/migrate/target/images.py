"""Copy the images that Docker runs into the cluster's own image store, without a registry, and back after a prune."""

import asyncio
from contextlib import suppress
from typing import Final

import click

from pyswarm.cli.client.remote_build import list_cluster_images
from pyswarm.cli.client.runtime import connect_runtime, runtime_channel
from pyswarm.cli.commands.images.cluster_images import PUSH_TIMEOUT_SECONDS
from pyswarm.common.clients.image_offers import ImageOffers
from pyswarm.common.retry import poll
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan.records import Group, Image
from pyswarm.proto.errors import FailedPrecondition, NotFound, Unavailable

_LOAD_SECONDS: Final = 3600.0
_LOAD_SCRIPT: Final = 'docker --host "unix://$1" save "$2" | PYSWARM_ROOT=$3 pyswarm image load'
_PULL_SCRIPT: Final = 'docker --host "unix://$1" pull --quiet "$2"'
_RESTORE_SCRIPT: Final = """d() { docker --host "unix://$socket" "$@"; }; socket=$1
PYSWARM_ROOT=$3 pyswarm image save "$4" | d load && d tag "$4" "$2" && d rmi "$4" """


async def copy_images(fleet: Fleet, group: Group) -> None:
    """Return when the cluster's image holders have every image, so that any node can fetch it."""
    for reference in dict.fromkeys(image.reference for image in group.images):
        first, *others = (image for image in group.images if image.reference == reference)
        stored = await list_cluster_images(fleet.cluster, reference)
        if not any(holder.has_it and not holder.is_down for image in stored for holder in image.keepers):
            click.echo(f"  copying image {reference}")
            machine = fleet.machine(first.machine)
            loaded = await _load(machine, first)
            async with connect_runtime(machine.settings) as runtime:
                await runtime.tag(loaded, reference)
            async with runtime_channel(machine.settings) as channel:
                offers = ImageOffers(runtime=channel, manager=fleet.cluster.channel, node_id=machine.node_id)
                stored = [await offers.push(reference)]
        await _wait_for_holders(fleet, reference, PUSH_TIMEOUT_SECONDS + 2 * stored[0].size_bytes / 1e6)
        # Any other node would fetch the layers only after the service has stopped.
        holder_ids = {holder.node_id for holder in stored[0].keepers}
        for image in others:
            if (machine := fleet.machine(image.machine)).node_id not in holder_ids:
                await _load(machine, image)


async def restore_images(fleet: Fleet, group: Group) -> None:
    """Give Docker the images of its stopped services again, where a prune has deleted them.

    Raises FailedPrecondition if that fails. A Compose project's containers keep their own images.
    """
    machines = {machine.docker_node_id: machine for machine in fleet.machines}
    copies = {spec.name: spec.task_template.container_spec.image for spec in group.services}
    for service in (service for service in group.docker_services if service.is_stopped and service.name in copies):
        name = service.spec.inner("TaskTemplate").inner("ContainerSpec").text("Image")
        for machine in (machines[id] for id in machines.keys() & {task.docker_node_id for task in service.tasks}):
            with suppress(NotFound):
                await machine.engine.get(f"/images/{name}/json", action=f"find image {name}")
                continue
            click.echo(f"  restoring image {name} in Docker on {machine.name}")
            # Docker finds an image by its digest only if it has pulled it.
            script = _PULL_SCRIPT if "@" in name else _RESTORE_SCRIPT
            arguments = (machine.docker_socket, name, str(machine.paths.root), copies[service.name])
            try:
                await machine.run("sh", "-c", script, "sh", *arguments, action=f"restore {name}", seconds=_LOAD_SECONDS)
            except FailedPrecondition as error:
                raise FailedPrecondition(
                    f"Docker no longer has the image of {service.name}: {error.message}",
                    remedy="Pull or build it there. If the swarm can pull it with its own login, use `back --force`.",
                ) from None


async def _load(machine: Machine, image: Image) -> str:
    """Return the image's name or id in pyswarm. With containerd's image store, Docker's id is another digest."""
    arguments = (machine.docker_socket, image.docker_id, str(machine.paths.root))
    action = f"copy image {image.reference} from Docker"
    output = await machine.run("sh", "-c", _LOAD_SCRIPT, "sh", *arguments, action=action, seconds=_LOAD_SECONDS)
    return output.decode().split()[-1]


async def _wait_for_holders(fleet: Fleet, reference: str, timeout_seconds: float) -> None:
    async def is_replicated() -> bool:
        images = await list_cluster_images(fleet.cluster, reference)
        return all(holder.has_it or holder.is_down for image in images for holder in image.keepers)

    try:
        async with asyncio.timeout(timeout_seconds):
            await poll(is_replicated, interval_seconds=0.2)
    except TimeoutError:
        raise Unavailable(
            f"image {reference} has not reached the other nodes in {timeout_seconds:.0f} s",
            remedy="Check that the nodes reach each other on TCP port 7947, and run the same command again.",
        ) from None
