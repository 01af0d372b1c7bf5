"""`pyswarm volume create`: on this node, or with the driver `cluster` through the managers."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.commands.volumes.operations import call
from pyswarm.cli.flags.cluster_volumes import OPTION_FLAGS, parse_cluster_options
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.cluster_volume_json import GROUP_REMEDY, SCOPE_REMEDY, SECRET_REMEDY, TOPOLOGY_REMEDY
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER
from pyswarm.common.specs.storage.volume_options import volume_problems
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import VolumeSpec


@click.command(cls=Command, help="Create a volume. Services create the volumes that they name automatically.")
@click.option(
    "-d",
    "--driver",
    default="local",
    show_default=True,
    help="Volume driver name: local, cluster, or a plugin on this node",
)
@click.option(
    "-o",
    "--opt",
    "options",
    multiple=True,
    metavar="KEY=VALUE",
    help="Set driver specific options. local: type, device, o. "
    "cluster: standby, standby-spread, backup, backup-schedule, backup-keep, snapshot-schedule, snapshot-keep",
)
@click.option("--label", "labels", multiple=True, metavar="KEY=VALUE", help="Set metadata for a volume")
@all_of(*OPTION_FLAGS)
@click.option("--scope", metavar="single", help="Cluster volume access scope: one node at a time")
@click.option("--sharing", metavar="none", help="Cluster volume access sharing: one task at a time")
@click.option("--type", type=click.Choice(["mount", "block"]), help="Cluster volume access type; both mean mount")
@unsupported_option("--group", remedy=GROUP_REMEDY)
@unsupported_option("--secret", remedy=SECRET_REMEDY)
@unsupported_option("--topology-required", remedy=TOPOLOGY_REMEDY)
@unsupported_option("--topology-preferred", remedy=TOPOLOGY_REMEDY)
@click.argument("name", required=False)
@pass_settings
def create(
    settings: Settings,
    /,
    driver: str,
    options: Sequence[str],
    labels: Sequence[str],
    name: str | None,
    **flags: str | None,
) -> None:
    if driver == CLUSTER:
        _check_access_mode(scope=flags.pop("scope"), type=flags.pop("type"))
        merged = parse_cluster_options(options, flags)
        call(settings, lambda client: client.cluster.create(name or "", options=merged, labels=_key_values(labels)))
    elif used_flags := [flag.replace("_", "-") for flag, value in flags.items() if value is not None]:
        raise InvalidArgument(f"--{used_flags[0]} is only for cluster volumes", remedy="Add --driver cluster.")
    else:
        name = name or SYSTEM_ENTROPY.bytes(32).hex()
        raise_if_any(f"volume {name}", volume_problems(driver, _key_values(options)))
        run(_create_on_this_node(settings, name, VolumeSpec(driver, _key_values(options), _key_values(labels))))
    click.echo(name)


def _check_access_mode(*, scope: str | None, type: str | None) -> None:
    if scope not in (None, "single"):
        raise InvalidArgument(f"--scope {scope} is not supported", remedy=SCOPE_REMEDY)
    if type == "block":
        echo_warnings(["--type block is treated as mount: a cluster volume is always a file system"])


async def _create_on_this_node(settings: Settings, name: str, spec: VolumeSpec) -> None:
    async with connect_runtime(settings, starts=True) as runtime:
        await runtime.create_volume(name, spec)


def _key_values(texts: Sequence[str]) -> dict[str, str]:
    return {key: value for key, _, value in (text.partition("=") for text in texts)}
