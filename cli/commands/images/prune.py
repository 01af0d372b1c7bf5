"""`pyswarm image prune`: free disk space on this node. Every service update leaves the previous image behind."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option
from pyswarm.cli.commands.images.build_cache import cache_records
from pyswarm.cli.commands.shared import echo_deleted, echo_each_failure, parse_filters, prune_filter_option
from pyswarm.cli.library.images.pruning import remove_images
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.prune import (
    IMAGE_FILTERS,
)
from pyswarm.common.rules.storage.disk_totals import cache_totals
from pyswarm.common.values.human import size


@click.command(cls=Command, help="Remove unused images.")
@click.option("-a", "--all", "everything", is_flag=True, help="Remove all unused images, not just dangling ones")
@force_or_yes_option
@prune_filter_option
@pass_settings
def prune(settings: Settings, everything: bool, yes: bool, filters: Sequence[str]) -> None:
    parsed_filters = parse_filters(filters, IMAGE_FILTERS)
    description = "all unused images" if everything else "all dangling images"
    confirm(f"This will remove {description}.", yes=yes, in_script=InScript.READ_ANSWER)
    removed, freed, failures = run(remove_images(settings, parsed_filters, everything=everything))
    echo_deleted("Images", removed)
    click.echo(f"Total reclaimed space: {size(freed)}")
    if cached_bytes := cache_totals(run(cache_records(settings))).reclaimable_bytes:
        click.echo(f"The build cache holds another {size(cached_bytes)}: `pyswarm builder prune` frees it.", err=True)
    echo_each_failure(failures)
