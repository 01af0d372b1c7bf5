"""`pyswarm builder …`: inspect and prune this node's build cache."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.builds.build import builder_of
from pyswarm.cli.client.local.runtime import runtime_channel
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option
from pyswarm.cli.commands.shared import echo_list, format_option, no_trunc_option, parse_filters
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.build_cache import CACHE_COLUMNS, cache_rows
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.prune import (
    BUILD_CACHE_FILTERS,
    build_cache_request,
)
from pyswarm.common.rules.storage.disk_totals import unshared_bytes
from pyswarm.common.values.human import size
from pyswarm.common.values.units import parse_bytes
from pyswarm.proto.v1 import build_pb2 as pb

_KINDS = ("regular", "source.local", "source.http", "source.git.checkout", "exec.cachemount")

_LAZY = {
    "build": Lazy(".images.build:build", "Build an image from a Dockerfile."),
    "cancel": Lazy(".images.open_builds:cancel", "Cancel builds that run or wait in the cluster."),
    "ps": Lazy(".images.open_builds:ps", "List the builds that run or wait in the cluster, oldest first."),
}


builder = CommandGroup("builder", lazy=_LAZY, help="Manage the cluster's builds and this node's build cache.")


@builder.command("du", help="Show build cache disk usage, most recently used first.")
@format_option
@no_trunc_option
@pass_settings
def disk_usage(settings: Settings, format_: str, no_trunc: bool) -> None:
    records = run(cache_records(settings))
    echo_list(
        cache_rows(records, now=SYSTEM_CLOCK.now(), no_trunc=no_trunc), CACHE_COLUMNS, format_=format_, quiet=False
    )
    if not format_:
        click.echo(f"Reclaimable:\t{size(unshared_bytes(record for record in records if not record.is_in_use))}")
        click.echo(f"Total:\t\t{size(sum(record.size_bytes for record in records))}")


@builder.command("prune", help="Remove build cache. Without --all, steps whose layers belong to an image are kept.")
@click.option("-a", "--all", "everything", is_flag=True, help="Remove all build cache that no running build uses")
@click.option(
    "--filter",
    "filters",
    multiple=True,
    metavar="KEY=VALUE",
    help="Provide filter values: until=TIME, type=TYPE, id=ID",
)
@force_or_yes_option
@click.option(
    "--keep-storage",
    "--reserved-space",
    "keep",
    default="0",
    metavar="SIZE",
    help="Amount of disk space to keep for cache",
)
@pass_settings
def prune(settings: Settings, everything: bool, filters: Sequence[str], yes: bool, keep: str) -> None:
    criteria = parse_filters(filters, BUILD_CACHE_FILTERS, choices={"type": _KINDS})
    request = build_cache_request(criteria, everything=everything, keep_bytes=parse_bytes(keep), now=SYSTEM_CLOCK.now())
    description = "all build cache" if everything else "all build cache that no image uses"
    confirm(f"This will remove {description}.", yes=yes, in_script=InScript.READ_ANSWER)
    click.echo(f"Total reclaimed space: {size(run(prune_cache(settings, request)))}")


async def cache_records(settings: Settings) -> Sequence[pb.BuildCacheRecord]:
    """List the build cache. There is no deadline: the runtime walks every file of the contexts and cache mounts."""
    async with runtime_channel(settings) as channel:
        return (await builder_of(channel).ListBuildCache(pb.ListBuildCacheRequest())).records


async def prune_cache(settings: Settings, request: pb.PruneBuildCacheRequest) -> int:
    """Prune the cache, print the removed records, and return the bytes reclaimed."""
    async with runtime_channel(settings) as channel:
        removed = (await builder_of(channel).PruneBuildCache(request)).records
    if removed:
        click.echo("\n".join(["Deleted build cache objects:", *(record.id for record in removed), ""]))
    return unshared_bytes(removed)
