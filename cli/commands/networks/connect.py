"""`pyswarm network connect` and `disconnect`: add or remove a network of a container on this node."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.local.local_only import require_local_node
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.networks import split_commas
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.library.networks.attachments import (
    connect_container,
    disconnect_container,
)
from pyswarm.cli.settings import Settings
from pyswarm.common.values.subnets import parse_address
from pyswarm.proto.model.standalone import StandaloneEndpoint


@click.command(
    cls=Command,
    help=(
        "Connect a container on this node to a network. A task's container can be connected only to an attachable "
        "network, and only for its lifetime."
    ),
)
@click.option("--alias", "aliases", multiple=True, metavar="NAME", help="Add a network-scoped alias for the container")
@click.option("--ip", default="", metavar="ADDRESS", help="IPv4 address (default: the next free one)")
@click.option(
    "--ip6",
    default="",
    metavar="ADDRESS",
    help="IPv6 address; on a cluster network it must have the same offset in its subnet as the IPv4 address",
)
@click.option("--link", "links", multiple=True, metavar="CONTAINER[:NAME]", help="Add a link to another container")
@click.option("--link-local-ip", "link_local", multiple=True, metavar="ADDRESS", help="Add a link-local address")
@click.option(
    "--driver-opt",
    "driver_options",
    multiple=True,
    metavar="KEY=VALUE",
    help="Set com.docker.network.endpoint.sysctls or com.docker.network.endpoint.ifname",
)
@unsupported_option("--gw-priority", remedy="The default route uses `bridge`, or else the container's first network.")
@click.argument("name", metavar="NETWORK")
@click.argument("container")
@pass_settings
def connect(
    settings: Settings,
    *,
    aliases: Sequence[str],
    ip: str,
    ip6: str,
    links: Sequence[str],
    link_local: Sequence[str],
    driver_options: Sequence[str],
    name: str,
    container: str,
) -> None:
    ipv4, ipv6 = (str(parse_address(text)) if text else "" for text in (ip, ip6))
    endpoint = StandaloneEndpoint(
        name,
        tuple(split_commas(aliases)),
        ipv4,
        ipv6,
        links=tuple(links),
        options=parse_labels(driver_options, what="--driver-opt"),
        link_local_addresses=tuple(split_commas(link_local)),
    )

    run(connect_container(settings, container, endpoint))


@click.command(
    cls=Command,
    help=(
        "Disconnect a container on this node from a network. A task's container can be disconnected only from "
        "networks added with `network connect`."
    ),
)
@click.option(
    "-f",
    "--force",
    is_flag=True,
    help="Force the disconnect by name or ID, even if the container has exited or is on another node",
)
@click.argument("name", metavar="NETWORK")
@click.argument("container")
@pass_settings
def disconnect(settings: Settings, force: bool, name: str, container: str) -> None:
    require_local_node(settings)

    run(disconnect_container(settings, name, container, force=force))
