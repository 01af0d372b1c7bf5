"""Remove this node's unused images."""

from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.runtime import connect_runtime, report_event
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.library.pruning import Pruned
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import image_removal_request, prune_event, select_images
from pyswarm.common.node.kept_images import read_kept_images
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError


async def remove_images(settings: Settings, filters: Filters, *, everything: bool) -> Pruned:
    freed, lines = 0, list[str]()
    failures: list[SwarmError] = []
    async with connect_containers(settings) as containers, connect_runtime(settings) as runtime:
        used_ids, images = await containers.used_images(), await runtime.image_details()
        held_images = read_kept_images(settings.paths.kept_images_file, node_file_reader(settings.paths))
        filters = filters.with_value("dangling", "false" if everything else "true")
        for image in select_images(images, filters, used_ids=used_ids, kept=held_images, now=SYSTEM_CLOCK.now()):
            try:
                removed = await runtime.send_removal(image_removal_request(image))
            except (NotFound, FailedPrecondition):  # removed or retagged meanwhile, or now in use
                continue
            except SwarmError as error:
                failures.append(error)
                continue
            lines += [
                *(f"untagged: {name}" for name in removed.untagged),
                *(f"deleted: {id}" for id in removed.deleted),
            ]
            freed += removed.freed_bytes
    await report_event(settings, prune_event("image", freed))
    return Pruned(lines, freed, failures)
