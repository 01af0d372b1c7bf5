"""`pyswarm system df`: disk usage of images, containers, volumes and the build cache."""

import click

from pyswarm.cli.client.containers import connect_containers
from pyswarm.cli.client.run import run
from pyswarm.cli.client.runtime import connect_runtime
from pyswarm.cli.commands.images.build_cache import cache_records
from pyswarm.cli.commands.shared import echo_list, echo_objects, format_option
from pyswarm.cli.noun import Command
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.build_cache import CACHE_COLUMNS, cache_row, cache_rows
from pyswarm.cli.view.containers import container_rows
from pyswarm.cli.view.disk_usage import (
    CONTAINER_COLUMNS,
    IMAGE_USAGE_COLUMNS,
    KIND_COLUMNS,
    VOLUME_COLUMNS,
    Usage,
    image_usage_rows,
    kind_rows,
    volume_usage_rows,
)
from pyswarm.cli.view.leaving import LEAVING_COLUMNS, Leaving, leaving_note, leaving_rows
from pyswarm.cli.view.table import render_list
from pyswarm.proto.clock import SYSTEM_CLOCK


@click.command("df", cls=Command, help="Show this node's disk usage: images, containers, volumes and build cache.")
@click.option("-v", "--verbose", is_flag=True, help="Show detailed information on space usage")
@format_option
@pass_settings
def disk_usage(settings: Settings, verbose: bool, format_: str) -> None:
    (usage, leaving), cache = run(_usage(settings)), run(cache_records(settings))
    if not verbose:
        echo_list([*kind_rows(usage), cache_row(cache)], KIND_COLUMNS, format_=format_, quiet=False)
        if leaving is not None and not format_:
            click.echo(f"\n{leaving_note(leaving)}", err=True)
        return
    now = SYSTEM_CLOCK.now()
    containers = container_rows(usage.containers, now=now, sizes=usage.container_bytes)
    parts = [
        ("Images", "Images", image_usage_rows(usage, now=now), IMAGE_USAGE_COLUMNS),
        ("Containers", "Containers", containers, CONTAINER_COLUMNS),
        ("Volumes", "Local Volumes", volume_usage_rows(usage), VOLUME_COLUMNS),
        ("BuildCache", "Build cache", cache_rows(cache, now=now), CACHE_COLUMNS),
    ]
    if leaving is not None:
        parts.append(("Leaving", "Old images", leaving_rows(leaving, usage.images, now=now), LEAVING_COLUMNS))
    if format_:
        echo_objects([{key: rows for key, _, rows, _ in parts}], "{{json .}}" if format_ == "json" else format_)
        return
    click.echo("\n\n".join(f"{name} space usage:\n\n{render_list(rows, columns)}" for _, name, rows, columns in parts))
    if leaving is not None:
        click.echo(f"\n{leaving_note(leaving)}", err=True)


async def _usage(settings: Settings) -> tuple[Usage, Leaving | None]:
    async with connect_runtime(settings) as runtime, connect_containers(settings) as containers:
        found = await runtime.disk_usage()
        usage = Usage(
            await runtime.images(),
            await containers.containers(),
            await runtime.volumes(),
            {image.id: list(image.layers) for image in found.images},
            dict(found.layers),
            dict(found.containers),
            dict(found.volumes),
        )
    if not found.HasField("leaving"):
        return usage, None
    told = found.leaving
    turns = {turn.id: turn.frees_bytes for turn in told.turns}
    return usage, Leaving(told.mark_percent, told.used_bytes, told.free_bytes, turns, told.stays, told.used_at)
