"""Docker's flags for cluster volumes, which are shorthands for options of the `cluster` driver."""

from collections.abc import Mapping, Sequence

import click

from pyswarm.cli.command_classes import Decorator
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.common.docker_api.cluster_volume_json import merge_options
from pyswarm.proto.errors import InvalidArgument

OPTION_FLAGS: tuple[Decorator, ...] = (
    click.option(
        "--availability",
        type=click.Choice(["active", "pause", "drain"]),
        help="Cluster volume availability: pause starts no new task, and drain also stops the running one",
    ),
    click.option("--limit-bytes", metavar="SIZE", help="Maximum size of the cluster volume; 0 for no limit"),
    click.option("--required-bytes", metavar="SIZE", help="Free space that a node needs to get the cluster volume"),
)


def parse_cluster_options(texts: Sequence[str], flags: Mapping[str, str | None]) -> dict[str, str]:
    """Combine `--opt` texts with the flags that were given. Raises InvalidArgument."""
    for text in texts:
        if "=" not in text:  # `-o standby` must not turn the standby off
            raise InvalidArgument(f'the option "{text}" has no value', remedy="Use KEY=VALUE, as in standby=1m.")
    overrides = {name.replace("_", "-"): value for name, value in flags.items() if value is not None}
    return merge_options(parse_labels(texts, what="option"), overrides)
