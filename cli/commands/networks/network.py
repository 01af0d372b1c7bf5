"""`pyswarm network create`, `ls`, `rm` and `prune`. `inspect` and `connect` have their own modules."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from pyswarm.cli.client.networking.local_networks import (
    made_here,
    without_predefined,
)
from pyswarm.cli.client.networking.networks import connect_networks, is_in_a_cluster
from pyswarm.cli.client.run import run, run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option
from pyswarm.cli.commands.shared import (
    collect_failures,
    echo_deleted,
    echo_each_failure,
    echo_list,
    echo_warnings,
    filter_option,
    format_option,
    no_trunc_option,
    parse_filters,
    prune_filter_option,
    quiet_option,
)
from pyswarm.cli.flags.networks import new_network
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.library.networks.changes import (
    create_network,
    remove_network,
    remove_unused_networks,
)
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.networks import NETWORK_COLUMNS, TEMPLATE_COLUMNS, filter_networks, network_row
from pyswarm.common.docker_api.networks import LIST_FILTERS, PREDEFINED
from pyswarm.common.docker_api.prune import COMMON_FILTERS
from pyswarm.common.validation.network import validate_network
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.networks import BUILT_IN
from pyswarm.proto.model.objects import Network

_CHOICES = {
    "dangling": ("true", "false", "1", "0"),
    "scope": ("swarm", "local", "global"),
    "type": ("custom", "builtin"),
}

_LAZY = {
    "connect": Lazy(".networks.connect:connect", "Connect a container on this node to a network."),
    "disconnect": Lazy(".networks.connect:disconnect", "Disconnect a container on this node from a network."),
    "inspect": Lazy(".networks.inspect:inspect", "Display detailed information on one or more networks."),
}


network = CommandGroup(
    "network", lazy=_LAZY, help="Manage networks. Containers on a network reach each other by name, across nodes."
)


@network.command(help="Create a network.")
@click.option(
    "-d",
    "--driver",
    default="",
    help="Network driver: overlay (cluster-wide) or bridge (one node); default overlay in a cluster, otherwise bridge",
)
@click.option(
    "-o",
    "--opt",
    multiple=True,
    metavar="KEY[=VALUE]",
    help="Set driver specific options: encrypted, com.docker.network.driver.mtu=BYTES",
)
@click.option("--label", multiple=True, metavar="NAME=VALUE", help="Set metadata on a network")
@click.option("--internal", is_flag=True, help="Restrict external access to the network")
@click.option("--attachable", is_flag=True, help="Enable manual attachment of standalone containers and tasks")
@click.option("--ipv4/--no-ipv4", default=True, hidden=True)
@click.option("--ipv6", is_flag=True, help="Enable IPv6 networking")
@click.option(
    "--subnet", multiple=True, metavar="CIDR", help="Subnet in CIDR format (default: a free one from the address pools)"
)
@click.option("--ip-range", multiple=True, metavar="CIDR", help="Allocate container IPs from a sub-range of the subnet")
@click.option("--gateway", multiple=True, metavar="ADDRESS", help="Gateway for the subnet (default: its first address)")
@click.option(
    "--aux-address",
    multiple=True,
    metavar="NAME=ADDRESS",
    help="Auxiliary address, which is never allocated to a container",
)
@click.option("--ipam-driver", default="default", hidden=True)
@click.option(
    "--ipam-opt", multiple=True, metavar="KEY=VALUE", help="Set IPAM options, which are stored with the subnets"
)
@click.option(
    "--scope",
    type=click.Choice(["swarm", "local"]),
    help="Control the network's scope; a bridge network with swarm scope exists on each node",
)
@click.option("--config-only", is_flag=True, help="Create a configuration only network")
@click.option("--config-from", default="", metavar="NETWORK", help="The network from which to copy the configuration")
@unsupported_option("--ingress", is_flag=True, remedy="The routing mesh is built in and has no configurable subnet.")
@click.argument("name", metavar="NETWORK")
@pass_settings
def create(settings: Settings, /, name: str, **flags: Any) -> None:
    if settings.context is not None and settings.is_lab_host and _has_default_kind(flags):
        flags["attachable"] = True  # so that it serves both `run` and `service create`
    spec = new_network(name, flags)
    validate_network(spec, is_node_local=True)  # the managers add the restrictions of a cluster's network

    created, warnings = run(create_network(settings, spec, scope=flags["scope"]))
    echo_warnings(warnings)
    click.echo(created.id)


def _has_default_kind(flags: Mapping[str, Any]) -> bool:
    return not any(flags[name] for name in ("driver", "scope", "config_only", "config_from"))


@network.command(
    "ls",
    help="List networks. A worker shows only those cluster networks that are attachable or that its containers use.",
)
@filter_option
@format_option
@quiet_option
@no_trunc_option
@pass_settings
def list_networks(settings: Settings, filters: Sequence[str], format_: str, quiet: bool, no_trunc: bool) -> None:
    criteria = parse_filters(filters, LIST_FILTERS, choices=_CHOICES)

    async def find() -> list[Network]:
        local = await made_here(settings)
        user_defined = without_predefined(local)
        if not is_in_a_cluster(settings):
            return filter_networks(
                (*(PREDEFINED[name] for name in BUILT_IN), *user_defined), criteria, used=local.used_ids
            )
        async with connect_networks(settings, from_any_node=True) as client:
            stored = await client.networks()
        return filter_networks(
            (*PREDEFINED.values(), *user_defined, *stored.networks), criteria, used=local.used_ids | stored.used_ids
        )

    rows = [network_row(item, no_trunc=no_trunc) for item in run_query(find())]
    is_template = format_.removeprefix("table").strip() != ""
    echo_list(rows, NETWORK_COLUMNS + (TEMPLATE_COLUMNS if is_template else ()), format_=format_, quiet=quiet)


@network.command("rm", help="Remove one or more unused networks.")
@click.option("-f", "--force", is_flag=True, help="Do not error if the network does not exist")
@click.argument("names", metavar="NETWORK...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, force: bool, names: Sequence[str]) -> None:
    async def remove_one(name: str) -> None:
        try:
            await remove_network(settings, name)
        except NotFound:
            if not force:
                raise
        else:
            click.echo(name)

    echo_each_failure(run(collect_failures(names, remove_one)))


@network.command(help="Remove all unused networks.")
@force_or_yes_option
@prune_filter_option
@pass_settings
def prune(settings: Settings, yes: bool, filters: Sequence[str]) -> None:
    criteria = parse_filters(filters, COMMON_FILTERS)
    if not yes:
        settings.announce_context()
    confirm(
        "This will remove all unused networks; on a manager, also the cluster's.",
        yes=yes,
        in_script=InScript.READ_ANSWER,
    )
    run(remove_unused_networks(settings, criteria, lambda names: echo_deleted("Networks", names)))
