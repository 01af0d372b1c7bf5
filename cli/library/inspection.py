"""Find an object of any type by its name, and describe it in Docker's JSON."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.local.runtime import connect_runtime, find_image
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.storage.volume_lookup import VolumeLookup
from pyswarm.cli.client.tasks.containers import connect_containers, is_standalone
from pyswarm.cli.client.tasks.task_lookup import one_task
from pyswarm.cli.library.networks.inspection import inspect_network, with_container_networks
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.local_images import image_json
from pyswarm.common.clients.container_lookup import TaskNotHere
from pyswarm.common.docker_api.cluster.node_json import node_json
from pyswarm.common.docker_api.cluster.payload_json import payload_json
from pyswarm.common.docker_api.cluster.service_json import service_json
from pyswarm.common.docker_api.cluster.task_json import task_json
from pyswarm.proto.errors import InvalidArgument, InvalidReference, NotFound, SwarmError

Json = Mapping[str, Any]


async def _container(settings: Settings, name: str) -> Json:
    async with connect_containers(settings) as client:
        return await with_container_networks(settings, await client.inspect(name))


async def _image(settings: Settings, name: str) -> Json:
    async with connect_runtime(settings) as runtime:
        image = find_image(await runtime.image_details(), name)
        return image_json(image, await runtime.image_config(image.id))


async def _volume(settings: Settings, name: str) -> Json:
    return await VolumeLookup(settings).inspect(name)


async def _service(settings: Settings, name: str) -> Json:
    async with connect(settings) as client:
        row = await client.service_row(name)
        networks = await NetworksClient.beside(client).of_services([row.service])
        return service_json(row.service, networks, replicas=row.desired)


async def _task(settings: Settings, name: str) -> Json:
    async with connect(settings) as client:
        tasks = await one_task(client, name)
        task = tasks.tasks[0]
        network_ids = {use.network_id for rev in tasks.revisions.values() for use in rev.task_template.networks}
        revision = tasks.revisions.get(task.revision_id)
        return task_json(task, revision, await NetworksClient.beside(client).by_id(network_ids))


async def _node(settings: Settings, name: str) -> Json:
    async with connect(settings) as client:
        return node_json(await client.node(name))


async def _secret(settings: Settings, name: str) -> Json:
    async with connect(settings) as client:
        return payload_json((await client.secrets([name]))[0])


async def _config(settings: Settings, name: str) -> Json:
    async with connect(settings) as client:
        return payload_json((await client.configs([name]))[0])


KINDS: Mapping[str, Callable[[Settings, str], Awaitable[Json]]] = {
    "container": _container,
    "image": _image,
    "network": inspect_network,
    "volume": _volume,
    "service": _service,
    "task": _task,
    "node": _node,
    "secret": _secret,
    "config": _config,
}
"""The object types, in Docker's lookup order."""

_LOCAL_KINDS = ("container", "image")
"""Types that a remote manager cannot look up."""


async def inspect_object(settings: Settings, name: str, kind: str | None = None) -> Json:
    """Raises NotFound, or the error that prevented searching a type."""
    return await _find(settings, name, [kind] if kind else await _lookup_order(settings, name))


async def _lookup_order(settings: Settings, name: str) -> list[str]:
    """Through a lab's context, what only happens to be on its host does not hide a service or a task."""
    if not settings.is_remote:
        return list(KINDS)
    cluster_kinds = [kind for kind in KINDS if kind not in _LOCAL_KINDS]
    if not reaches_node(settings):
        return cluster_kinds
    return ["container"] if await is_standalone(settings, name) else [*cluster_kinds, *_LOCAL_KINDS]


async def _find(settings: Settings, name: str, kinds: Sequence[str]) -> Json:
    """Return the first object with this name. Raises NotFound, or the error that prevented searching a type."""
    search_error: SwarmError | None = None
    remote_task_error: TaskNotHere | None = None
    for kind in kinds:
        try:
            return await KINDS[kind](settings, name)
        except TaskNotHere as error:
            remote_task_error = error
        except (NotFound, InvalidReference):
            continue
        except SwarmError as error:
            # Prefer an error about an ambiguous name to one about a type that could not be searched.
            search_error = search_error if isinstance(search_error, InvalidArgument) else error
    raise (
        remote_task_error
        or search_error
        or NotFound(f"no such object: {name}", remedy="See `pyswarm --help` for the object types that can be listed.")
    )
