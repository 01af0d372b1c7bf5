"""Read this node's disk usage, and what garbage collection would remove."""

from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.disk_usage import Usage, ended_task_bytes
from pyswarm.cli.view.images.image_gc import GcPlan
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters


async def read_disk_usage(settings: Settings) -> tuple[Usage, GcPlan | None]:
    async with connect_runtime(settings) as runtime, connect_containers(settings) as containers:
        response = await runtime.disk_usage()
        usage = Usage(
            await runtime.matching_images(Filters(), now=SYSTEM_CLOCK.now()),
            await containers.containers(),
            await runtime.volumes(),
            {image.id: list(image.layers) for image in response.images},
            dict(response.layers),
            dict(response.containers),
            dict(response.volumes),
            [image.id for image in response.images if image.is_held],
        )
    if not response.HasField("leaving"):
        return usage, None
    gc_plan = response.leaving
    freed_bytes = {candidate.id: candidate.frees_bytes for candidate in gc_plan.turns}
    return usage, GcPlan(
        gc_plan.mark_percent,
        gc_plan.used_bytes,
        gc_plan.free_bytes,
        freed_bytes,
        gc_plan.stays,
        gc_plan.used_at,
        gc_plan.cache_bytes,
        ended_task_bytes=ended_task_bytes(usage),
        log_bytes=response.log_bytes,
        retained_copy_bytes=response.retained_copy_bytes,
        kept_file_bytes=response.kept_file_bytes,
    )
