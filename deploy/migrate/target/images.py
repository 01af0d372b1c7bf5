"""Give the nodes the images that Docker runs: from their registry or, without one, from Docker. Also after a prune."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import click

from pyswarm.cli.client.builds.remote_build import list_cluster_images
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.images.cluster_images import PUSH_TIMEOUT_SECONDS
from pyswarm.common.clients.image_offers import ImageOffers
from pyswarm.common.concurrency.retry import poll
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan.records import Group, Image
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError, Unavailable

_RESOLVE_SECONDS: Final = 30.0
_LOAD_SECONDS: Final = 3600.0
_LOAD_SCRIPT: Final = 'docker --host "unix://$1" save "$2" | PYSWARM_ROOT=$3 pyswarm image load'
_PULL_SCRIPT: Final = 'docker --host "unix://$1" pull --quiet "$2"'
_PULL_AND_TAG_SCRIPT: Final = 'docker --host "unix://$1" pull --quiet "$4" && docker --host "unix://$1" tag "$4" "$2"'
_RESTORE_SCRIPT: Final = """d() { docker --host "unix://$socket" "$@"; }; socket=$1
PYSWARM_ROOT=$3 pyswarm image save "$4" | d load && d tag "$4" "$2" && d rmi "$4" """


async def provide_images(fleet: Fleet, group: Group) -> dict[str, str]:
    """Return when any node can get every image. The result has the copies that replace images of a registry."""
    copies = {}
    for name in dict.fromkeys(image.registry_reference for image in group.images if image.registry_reference):
        images = [image for image in group.images if image.registry_reference == name]
        try:
            await _pull(fleet, name, {image.machine for image in images})
        except SwarmError as error:
            copies[name] = images[0].reference
            remedy = "To keep the name, switch after `pyswarm login` on each machine, or update the service later."
            echo_warnings([f"{copies[name]} replaces {name}, which the nodes cannot pull: {error.message}. {remedy}"])
    await _copy_images(fleet, [image for image in group.images if image.registry_reference in ("", *copies)])
    return copies


async def _pull(fleet: Fleet, reference: str, machine_names: set[str]) -> None:
    """The other machines only show that they could pull it: few of them will run it."""
    click.echo(f"  pulling image {reference.partition('@')[0]}")
    for machine in fleet.machines:
        runtime = await machine.clients.runtime()
        if machine.name not in machine_names:
            await runtime.digest_of(reference, timeout_seconds=_RESOLVE_SECONDS)
            continue
        async for _ in runtime.pull(reference):
            pass


async def _copy_images(fleet: Fleet, images: list[Image]) -> None:
    """Return when the cluster's image holders have every image."""
    for reference in dict.fromkeys(image.reference for image in images):
        first, *others = (image for image in images if image.reference == reference)
        stored = await list_cluster_images(fleet.cluster, reference)
        if not any(holder.has_it and not holder.is_down for image in stored for holder in image.keepers):
            click.echo(f"  copying image {reference}")
            machine = fleet.machine(first.machine)
            loaded = await load_image(machine, first.docker_id, reference)
            runtime = await machine.clients.runtime()
            await runtime.tag(loaded, reference)
            channel = await machine.clients.runtime_channel()
            offers = ImageOffers(runtime=channel, manager=fleet.cluster.channel, node_id=machine.node_id)
            stored = [await offers.push(reference)]
        await _wait_for_holders(fleet, reference, PUSH_TIMEOUT_SECONDS + 2 * stored[0].size_bytes / 1e6)
        # Any other node would fetch the layers only after the service has stopped.
        holder_ids = {holder.node_id for holder in stored[0].keepers}
        for image in others:
            if (machine := fleet.machine(image.machine)).node_id not in holder_ids:
                await load_image(machine, image.docker_id, reference)


async def restore_images(fleet: Fleet, group: Group, ours: Mapping[str, str]) -> None:
    """Give Docker the images of its stopped services again, where a prune has deleted them.

    `ours` are the images of pyswarm's services, by name. Raises FailedPrecondition. Containers keep their own images.
    """
    machines = {machine.docker_node_id: machine for machine in fleet.machines}
    copies = {spec.name: spec.task_template.container_spec.image for spec in group.services}
    for image in group.images:
        copies |= {name: image.reference for name in copies if ours.get(name, "").startswith(f"{image.reference}@")}
    for service in (service for service in group.docker_services if service.is_stopped and service.name in copies):
        name = service.image
        for machine in (machines[id] for id in machines.keys() & {task.docker_node_id for task in service.tasks}):
            with suppress(NotFound):
                await machine.engine.get(f"/images/{name}/json", action=f"find image {name}")
                continue
            click.echo(f"  restoring image {name} in Docker on {machine.name}")
            # Docker finds an image by its digest only if it has pulled it.
            from_copy = _PULL_AND_TAG_SCRIPT if "@" in copies[service.name] else _RESTORE_SCRIPT
            script = _PULL_SCRIPT if "@" in name else from_copy
            arguments = (machine.docker_socket, name, str(machine.paths.root), copies[service.name])
            try:
                await machine.run("sh", "-c", script, "sh", *arguments, action=f"restore {name}", seconds=_LOAD_SECONDS)
            except FailedPrecondition as error:
                raise FailedPrecondition(
                    f"Docker no longer has the image of {service.name}: {error.message}",
                    remedy="Pull or build it there. If the swarm can pull it with its own login, use `back --force`.",
                ) from None


async def load_image(machine: Machine, docker_id: str, name: str) -> str:
    """Return the image's id in pyswarm. With containerd's image store, Docker's id is another digest."""
    arguments = (machine.docker_socket, docker_id, str(machine.paths.root))
    action = f"copy image {name} from Docker"
    output = await machine.run("sh", "-c", _LOAD_SCRIPT, "sh", *arguments, action=action, seconds=_LOAD_SECONDS)
    loaded = output.decode().split()[-1]
    runtime = await machine.clients.runtime()
    return next(image.id for image in await runtime.images() if loaded in (image.id, *image.references))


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
