"""`pyswarm update`: change the cluster's settings while it runs."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networking.floating_address import set_floating_address
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.flags.ca import external_ca_option
from pyswarm.cli.flags.types import DURATION
from pyswarm.cli.library.cluster_settings import update_default_userns, update_encryption, update_settings
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.membership import how_to_unlock
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.network.floating_address import parse_floating_address
from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, NAME_REMEDY, is_object_name
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import AUTO, OF_THE_NODE


@click.command(cls=Command, help="Update the cluster's settings.")
@click.option(
    "--autolock",
    type=bool,
    is_flag=False,
    flag_value="true",
    default=None,
    metavar="[true|false]",
    help="Manager autolocking: whether starting a stopped manager requires an unlock key",
)
@click.option(
    "--cert-expiry", type=DURATION, default=None, help="Validity period for node certificates issued from now on"
)
@click.option(
    "--data-path-encryption",
    type=bool,
    is_flag=False,
    flag_value="true",
    default=None,
    metavar="[true|false]",
    help="Whether containers' traffic between nodes goes through WireGuard; turn it off on a trusted network or a VPN",
)
@click.option(
    "--default-addr-pool",
    multiple=True,
    metavar="CIDR",
    help="Replace the address pools for the subnets of new networks (10.0.0.0/8: the default)",
)
@click.option(
    "--default-addr-pool-mask-length",
    type=click.IntRange(min=1),
    metavar="N",
    help="Subnet mask length of new networks",
)
@click.option(
    "--default-userns",
    type=click.Choice([AUTO, OF_THE_NODE]),
    help="Whether services get a user namespace unless they opt out (auto), or only if they ask (host)",
)
@click.option("--dispatcher-heartbeat", type=DURATION, default=None, help="Dispatcher heartbeat period")
@external_ca_option
@click.option(
    "--floating-address",
    metavar="ADDRESS",
    help='An unused IPv4 address that one node of the routing mesh holds, and another takes over ("": none)',
)
@click.option(
    "--mesh-nodes",
    multiple=True,
    metavar="CONSTRAINT",
    help='Limit the routing mesh to the nodes that meet all of these constraints ("": all nodes)',
)
@click.option("--name", metavar="NAME", help='The name of the cluster in notifications ("": that of its first manager)')
@click.option(
    "--remove-down-nodes-after", type=DURATION, help="Remove workers that have been down for this long (0: never)"
)
@click.option("--rotate-data-path-keys", is_flag=True, help="Have every node replace its WireGuard key")
@click.option("--task-history-limit", type=int, default=None, help="Task history retention limit for each slot")
@click.option(
    "--worker-reads",
    type=bool,
    is_flag=False,
    flag_value="true",
    default=None,
    metavar="[true|false]",
    help="Whether the Docker API on workers can list services, tasks and nodes",
)
@click.pass_context
@pass_settings
def update(
    settings: Settings,
    context: click.Context,
    autolock: bool | None,
    cert_expiry: float | None,
    data_path_encryption: bool | None,
    default_addr_pool: Sequence[str],
    default_addr_pool_mask_length: int | None,
    default_userns: str | None,
    dispatcher_heartbeat: float | None,
    external_ca: Sequence[str],
    floating_address: str | None,
    mesh_nodes: Sequence[str],
    name: str | None,
    remove_down_nodes_after: float | None,
    rotate_data_path_keys: bool,
    task_history_limit: int | None,
    worker_reads: bool | None,
) -> None:
    options = {
        "autolock": autolock,
        "node_cert_expiry_seconds": cert_expiry,
        "default_address_pools": tuple(pool.strip() for text in default_addr_pool for pool in text.split(",")) or None,
        "subnet_size": default_addr_pool_mask_length,
        "heartbeat_period_seconds": dispatcher_heartbeat,
        "mesh_nodes": _constraints(mesh_nodes) if mesh_nodes else None,
        "remove_down_nodes_after_seconds": remove_down_nodes_after,
        "task_history_retention_limit": task_history_limit,
        "hidden_from_workers": None if worker_reads is None else not worker_reads,
    }
    changes = {field: value for field, value in options.items() if value is not None}
    changes_spec = bool(changes or external_ca) or name is not None
    changes_encryption = data_path_encryption is not None or rotate_data_path_keys
    if not (changes_spec or changes_encryption or default_userns) and floating_address is None:
        click.echo(context.get_help())
        return
    if floating_address:
        parse_floating_address(floating_address)
    if name and not (is_object_name(name) and len(name) <= NAME_CHARACTERS_MAX):
        raise InvalidArgument(f"invalid cluster name {name!r}", remedy=NAME_REMEDY)
    if changes_spec:
        key = run(update_settings(settings, changes, external_ca, name))
        click.echo("Swarm updated.")
        if default_addr_pool or default_addr_pool_mask_length:
            click.echo("This applies to new networks. Existing ones keep their subnets.")
        if key is not None:
            click.echo(f"\n{how_to_unlock(key)}")
    if changes_encryption:
        _update_encryption(settings, is_on=data_path_encryption, rotates_keys=rotate_data_path_keys)
    if default_userns:
        _update_default_userns(settings, AUTO if default_userns == AUTO else "")
    if floating_address is not None:
        run(_update_floating_address(settings, floating_address))


def _constraints(texts: Sequence[str]) -> tuple[str, ...]:
    """Return the constraints without empty ones. Raises InvalidArgument."""
    constraints = tuple(dict.fromkeys(text for text in texts if text.strip()))
    for text in constraints:
        parse_constraint(text)
    return constraints


def _update_encryption(settings: Settings, *, is_on: bool | None, rotates_keys: bool) -> None:
    warnings = run(update_encryption(settings, is_on=is_on, rotates_keys=rotates_keys))
    if is_on:
        click.echo(
            "Each path between two nodes is encrypted once a probe has passed. `pyswarm node ls` shows problems."
        )
    elif is_on is not None:
        click.echo("Traffic between nodes is no longer encrypted, except on networks with `--opt encrypted`.")
    if rotates_keys:
        click.echo("The nodes replace their keys one after the other. `pyswarm node inspect --pretty` shows each key.")
    echo_warnings(warnings)


def _update_default_userns(settings: Settings, value: str) -> None:
    run(update_default_userns(settings, value))
    condition = "unless they opt out or have a conflicting setting, such as privileged" if value else "only if they ask"
    click.echo(
        f"New services get a user namespace {condition}. Nothing was "
        "restarted: existing ones follow with the next deploy of their stack, or with "
        f"`pyswarm service update --userns {value or OF_THE_NODE} SERVICE`."
    )


async def _update_floating_address(settings: Settings, address: str) -> None:
    async with connect(settings) as client:
        holder, warnings = await set_floating_address(client, address)
    echo_warnings(warnings)
    click.echo(f"Node {escape_line(holder)} holds {address}." if address else "The cluster has no floating address.")
