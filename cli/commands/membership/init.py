"""`pyswarm init`: make this node the first manager of a new cluster."""

from typing import Any

import click

from pyswarm.cli.client.local.local_only import own_node_record, require_local_node
from pyswarm.cli.client.nodes.join import (
    node_addresses,
)
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import address_options, echo_stderr, given_options
from pyswarm.cli.flags.ca import external_ca_option
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.types import AVAILABILITY, DURATION
from pyswarm.cli.library.membership.init import ExistingManager, NewCluster, init_cluster
from pyswarm.cli.library.membership.recovery import check_same_listen_address, check_same_ports, recover_cluster
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.membership import how_to_unlock, initialized
from pyswarm.common.node.addresses import listen_address
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address, network_settings
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.states import Availability

_POSITIVE = click.IntRange(min=1)


@click.command(cls=Command, help="Initialize a cluster with this node as its first manager.")
@option_group("This node")
@address_options
@click.option("--availability", type=AVAILABILITY, default="active", help="Availability of the node (default active)")
@click.option(
    "--label", multiple=True, metavar="NAME=VALUE", help="Set an engine label on this node: engine.labels.NAME"
)
@option_group("Cluster")
@click.option(
    "--data-path-port", type=_POSITIVE, metavar="PORT", help="UDP port to use for data path traffic (default 4789)"
)
@click.option(
    "--default-addr-pool",
    multiple=True,
    metavar="CIDR",
    help="Default address pool for network subnets (default 10.0.0.0/8)",
)
@click.option(
    "--default-addr-pool-mask-length",
    type=_POSITIVE,
    metavar="N",
    help="Default address pool subnet mask length (default 20)",
)
@click.option(
    "--dispatcher-heartbeat", type=DURATION, default="500ms", help="Dispatcher heartbeat period (default 500ms)"
)
@click.option(
    "--task-history-limit", type=int, default=5, help="Task history retention limit for each slot (default 5)"
)
@click.option(
    "--remove-down-nodes-after", type=DURATION, help="Remove workers that have been down for this long (default never)"
)
@option_group("Certificates and encryption")
@click.option(
    "--autolock", is_flag=True, help="Enable manager autolocking: starting a stopped manager requires an unlock key"
)
@click.option(
    "--cert-expiry", type=DURATION, default="2160h", help="Validity period for node certificates (default 2160h)"
)
@click.option("--ca-cert", metavar="FILE", help="Certificate of an existing CA to use, with --ca-key or --external-ca")
@click.option("--ca-key", metavar="FILE", help="Private key of that CA, which the managers store and sign with")
@external_ca_option
@option_group(OTHER_OPTIONS)
@click.option("--if-needed", is_flag=True, help="Succeed if this node is already a manager")
@click.option(
    "--force-new-cluster",
    is_flag=True,
    help="Force create a new cluster from this manager's state, after losing the other managers",
)
@click.option("-q", "--quiet", is_flag=True, help="Print only the node ID, without a join token")
@pass_settings
def init(
    settings: Settings,
    advertise_addr: str,
    listen_addr: str,
    raft_port: int | None,
    data_path_addr: str,
    data_path_port: int | None,
    default_addr_pool: tuple[str, ...],
    default_addr_pool_mask_length: int | None,
    force_new_cluster: bool,
    autolock: bool,
    availability: Availability,
    ca_cert: str | None,
    ca_key: str | None,
    external_ca: tuple[str, ...],
    cert_expiry: float,
    dispatcher_heartbeat: float,
    task_history_limit: int,
    remove_down_nodes_after: float | None,
    label: tuple[str, ...],
    if_needed: bool,
    quiet: bool,
) -> None:
    require_local_node(settings)
    addresses = node_addresses(settings, advertise_addr)
    advertise_addr, listen_addr, ports = split_port_flags(advertise_addr, listen_addr, raft_port, addresses)
    data_path = data_path_address(data_path_addr, addresses)
    networks = network_settings(default_addr_pool, mask_length=default_addr_pool_mask_length, port=data_path_port)
    if force_new_cluster:
        if networks:
            raise InvalidArgument(
                "address pools and the data path port cannot be changed: --force-new-cluster keeps them",
                remedy="Remove these flags. Afterwards, `pyswarm update --default-addr-pool` changes the pools.",
            )
        if ca_cert is not None or ca_key is not None or external_ca:
            raise InvalidArgument(
                "the CA cannot be changed with --force-new-cluster",
                remedy="Remove these flags. Afterwards, use `pyswarm update --external-ca` or `pyswarm ca --rotate`.",
            )
        if label or if_needed or quiet or remove_down_nodes_after is not None:
            raise InvalidArgument(
                "--force-new-cluster cannot be used with --label, --if-needed, --quiet or --remove-down-nodes-after",
                remedy="Remove these flags.",
            )
        # The node keeps its address unless another one is given.
        address = advertise_options(advertise_addr, addresses) if advertise_addr else {"advertise_addr": ""}
        if "listen_addr" in given_options():
            check_same_listen_address(settings, listen_address(listen_addr, addresses))
        check_same_ports(settings, ports)
        cluster_settings = {
            "autolock": ("autolock", autolock),
            "cert_expiry": ("node_cert_expiry_seconds", cert_expiry),
            "dispatcher_heartbeat": ("heartbeat_period_seconds", dispatcher_heartbeat),
            "task_history_limit": ("task_history_retention_limit", task_history_limit),
        }
        changes = dict(change for option, change in cluster_settings.items() if option in given_options())
        new_availability = availability if "availability" in given_options() else None
        run(recover_cluster(settings, {**address, **data_path}, changes, new_availability, report=click.echo))
        return
    # On a repeated init, do not detect the address again: running containers may have added addresses.
    is_repeated = if_needed and own_node_record(settings) is not None
    keeps_address = is_repeated and not advertise_addr
    address = {"advertise_addr": ""} if keeps_address else advertise_options(advertise_addr, addresses)
    newer_options: dict[str, Any] = {
        "node_labels": parse_labels(label),
        "remove_down_nodes_after_seconds": remove_down_nodes_after,
    }
    # On a repeated init, the CA may have been rotated since, and its files removed.
    if not is_repeated and (ca_cert is not None or ca_key is not None or external_ca):
        from pyswarm.cli.flags.ca_files import new_ca_options

        newer_options |= new_ca_options(ca_cert, ca_key, external_ca)
    result = run(
        init_cluster(
            settings,
            if_needed=if_needed,
            given=given_options(),
            **{name: value for name, value in newer_options.items() if value},
            **address,
            listen_addr=listen_address(listen_addr, addresses),
            autolock=autolock,
            availability=availability.name.lower(),
            heartbeat_seconds=dispatcher_heartbeat,
            cert_expiry_seconds=cert_expiry,
            task_history_limit=task_history_limit,
            **ports,
            **data_path,
            **networks,
        )
    )
    if isinstance(result, ExistingManager):
        click.echo(result.node_id if quiet else f"This node ({result.node_id}) is already a manager of a swarm.")
    else:
        _echo_new_cluster(result, quiet=quiet)


def _echo_new_cluster(cluster: NewCluster, *, quiet: bool) -> None:
    click.echo(cluster.node_id if quiet else initialized(cluster.node_id, cluster.worker_token, cluster.remote))
    if cluster.is_behind_nat and not quiet:
        echo_stderr("On machines that are behind NAT like this one, add `--advertise-addr PUBLIC_ADDRESS` to `join`.")
    if cluster.unlock_key is not None:
        click.echo(f"\n{how_to_unlock(cluster.unlock_key)}")
    for warning in cluster.warnings:
        echo_stderr(f"Warning: {warning}")
