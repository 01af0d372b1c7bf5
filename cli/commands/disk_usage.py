"""`pyswarm system df`: disk usage of images, containers, volumes and the build cache."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.images.build_cache import cache_records
from pyswarm.cli.commands.shared import echo_list, echo_objects, format_option
from pyswarm.cli.commands.volumes.cluster_lists import show_disk_usage_of_nodes
from pyswarm.cli.library.disk_usage import read_disk_usage
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.containers.container_rows import container_rows
from pyswarm.cli.view.disk_usage import (
    CONTAINER_COLUMNS,
    IMAGE_USAGE_COLUMNS,
    KIND_COLUMNS,
    VOLUME_COLUMNS,
    image_usage_rows,
    kind_rows,
    totals_row,
    volume_usage_rows,
)
from pyswarm.cli.view.images.build_cache import CACHE_COLUMNS, cache_rows
from pyswarm.cli.view.images.image_gc import GC_COLUMNS, gc_note, gc_rows
from pyswarm.cli.view.table import render_list
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.rules.storage.disk_totals import cache_totals
from pyswarm.proto.errors import InvalidArgument


@click.command(
    "df", cls=Command, help="Show this node's disk usage. Covers images, containers, volumes and build cache."
)
@click.option("-v", "--verbose", is_flag=True, help="Show detailed information on space usage")
@click.option("--nodes", "all_nodes", is_flag=True, help="Show the totals of every node of the cluster")
@click.option(
    "--filter", "filters", multiple=True, metavar="KEY=VALUE", help="With --nodes, select rows: node=NODE, type=TYPE"
)
@format_option
@pass_settings
def disk_usage(settings: Settings, verbose: bool, all_nodes: bool, filters: Sequence[str], format_: str) -> None:
    if all_nodes:
        if verbose:
            raise InvalidArgument(
                "--verbose cannot be combined with --nodes",
                remedy="Run `pyswarm volume ls --nodes` for all volumes, or `pyswarm system df -v` on one node.",
            )
        show_disk_usage_of_nodes(settings, filters, format_=format_)
        return
    if filters:
        raise InvalidArgument("--filter applies only to --nodes", remedy="Add --nodes, or leave the filter out.")
    (usage, gc_plan), cache = run(read_disk_usage(settings)), run(cache_records(settings))
    if not verbose:
        echo_list([*kind_rows(usage), totals_row(cache_totals(cache))], KIND_COLUMNS, format_=format_, quiet=False)
        if gc_plan is not None and not format_:
            click.echo(f"\n{gc_note(gc_plan)}", err=True)
        return
    now = SYSTEM_CLOCK.now()
    containers = container_rows(usage.containers, now=now, sizes=usage.container_bytes)
    parts = [
        ("Images", "Images", image_usage_rows(usage, now=now), IMAGE_USAGE_COLUMNS),
        ("Containers", "Containers", containers, CONTAINER_COLUMNS),
        ("Volumes", "Local Volumes", volume_usage_rows(usage), VOLUME_COLUMNS),
        ("BuildCache", "Build cache", cache_rows(cache, now=now), CACHE_COLUMNS),
    ]
    if gc_plan is not None:
        parts.append(("Leaving", "Old images", gc_rows(gc_plan, usage.images, now=now), GC_COLUMNS))
    if format_:
        echo_objects([{key: rows for key, _, rows, _ in parts}], "{{json .}}" if format_ == "json" else format_)
        return
    click.echo("\n\n".join(f"{name} space usage:\n\n{render_list(rows, columns)}" for _, name, rows, columns in parts))
    if gc_plan is not None:
        click.echo(f"\n{gc_note(gc_plan)}", err=True)
