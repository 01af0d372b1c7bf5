"""`pyswarm init`: make this node the first manager of a new cluster."""

import asyncio
from typing import Any

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.local_only import own_node_record, require_local_node
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.nodes.join import (
    REPLY_TIMEOUT_SECONDS,
    is_node_already,
    node_addresses,
)
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.membership.if_needed import check_existing_node, check_flags_match, is_option_set
from pyswarm.cli.commands.shared import address_options, echo_stderr
from pyswarm.cli.flags.ca import external_ca_option
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.types import AVAILABILITY, DURATION
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.cluster.membership import how_to_unlock, initialized, only_manager, stranded_volumes_text
from pyswarm.common.clients.ca_status import external_ca_warnings
from pyswarm.common.clients.recovery import QUORUM_TIMEOUT_SECONDS, recovery_refusal
from pyswarm.common.heartbeat_timing import FIRST_SESSION_SECONDS
from pyswarm.common.node.addresses import listen_address, with_port
from pyswarm.common.node.advertising import advertise_options, is_assigned
from pyswarm.common.node.data_path_options import data_path_address, network_settings
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.common.validation.specs import validate_cluster_spec
from pyswarm.common.values.network_address import is_public_ipv4
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Locked, SwarmError, Unavailable
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import Availability
from pyswarm.proto.ports import API_PORT
from pyswarm.proto.v1 import control_pb2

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
        if is_option_set("listen_addr"):
            _check_same_listen_address(settings, listen_address(listen_addr, addresses))
        _check_same_ports(settings, ports)
        cluster_settings = {
            "autolock": ("autolock", autolock),
            "cert_expiry": ("node_cert_expiry_seconds", cert_expiry),
            "dispatcher_heartbeat": ("heartbeat_period_seconds", dispatcher_heartbeat),
            "task_history_limit": ("task_history_retention_limit", task_history_limit),
        }
        changes = dict(change for option, change in cluster_settings.items() if is_option_set(option))
        new_availability = availability if is_option_set("availability") else None
        run(_force_new_cluster(settings, {**address, **data_path}, changes, new_availability))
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
    run(
        _init(
            settings,
            if_needed=if_needed,
            is_quiet=quiet,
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


async def _init(settings: Settings, *, if_needed: bool, is_quiet: bool, **options: Any) -> None:
    await ensure_running(settings)
    try:
        reply = await ask(settings, "init", timeout_seconds=REPLY_TIMEOUT_SECONDS, say=echo_stderr, **options)
    except FailedPrecondition as error:
        if not (if_needed and is_node_already(error)):
            raise
        node_id = await _check_existing_manager(settings, options)
        click.echo(node_id if is_quiet else f"This node ({node_id}) is already a manager of a swarm.")
        return
    async with connect(Settings(settings.paths)) as client:
        root_ca = (await client.cluster()).root_ca
        key = await client.unlock_key()
        # Init succeeds with one working external CA, so warn now if another one is misconfigured.
        warnings = await external_ca_warnings(client.channel) if len(root_ca.external_cas) > 1 else []
    node_id = reply["node_id"]
    remote = with_port(options.get("advertise_name") or options["advertise_addr"], options.get("port", API_PORT))
    click.echo(node_id if is_quiet else initialized(node_id, root_ca.join_tokens.worker, remote))
    if not is_quiet and is_public_ipv4(address := options["advertise_addr"]) and not is_assigned(address):
        echo_stderr("On machines that are behind NAT like this one, add `--advertise-addr PUBLIC_ADDRESS` to `join`.")
    if key is not None:
        click.echo(f"\n{how_to_unlock(key)}")
    for warning in warnings:
        echo_stderr(f"Warning: {warning}")


async def _check_existing_manager(settings: Settings, options: dict[str, Any]) -> str:
    """Return this node's id once its manager responds. Raises FailedPrecondition if it differs from the request.

    Only the cluster settings that are fixed at creation are compared: administrators may have changed the others.
    """
    node = check_existing_node(settings, options)
    if not node.is_manager:
        raise FailedPrecondition(
            "This node is already part of a cluster, as a worker.", remedy='Use "pyswarm leave" to leave it first.'
        )
    now = asyncio.get_running_loop().time
    deadline = now() + FIRST_SESSION_SECONDS
    while True:
        try:
            async with connect(Settings(settings.paths)) as client:
                spec = (await client.cluster(with_tokens=False)).spec
            break
        except Locked:
            echo_stderr("This manager is locked: the cluster's settings were not compared.")
            return node.node_id
        except Unavailable:
            # After a boot, this command may run before the manager and its peers are up.
            if now() >= deadline:
                raise
            await asyncio.sleep(1.0)
    if port := options.get("data_path_port"):
        check_flags_match({"data-path-port": (spec.data_path_port or DEFAULT_DATA_PATH_PORT, port)})
    return node.node_id


def _check_same_listen_address(settings: Settings, address: str) -> None:
    record = own_node_record(settings)
    if record is not None and record.listen_addr != address:
        raise InvalidArgument(
            f"--listen-addr cannot be changed with --force-new-cluster: this node listens on {record.listen_addr}",
            remedy="Remove the flag.",
        )


def _check_same_ports(settings: Settings, ports: dict[str, int]) -> None:
    record = own_node_record(settings) if ports else None
    if record is not None and any(getattr(record, name) != port for name, port in ports.items()):
        raise InvalidArgument(
            "the ports cannot be changed with --force-new-cluster: "
            f"this manager uses {record.port}, and {record.raft_port} for Raft",
            remedy="Leave them out. Afterwards, `pyswarm node update --advertise-addr :PORT self` changes them.",
        )


async def _force_new_cluster(
    settings: Settings, addresses: dict[str, Any], changes: dict[str, Any], availability: Availability | None
) -> None:
    """Recover from quorum loss. `changes` to the cluster's spec are validated first, and written after recovery."""
    validate_cluster_spec(ClusterSpec(**changes))
    await ensure_running(settings)
    await _check_quorum_is_lost(settings)
    reply = await ask(
        settings, "force-new-cluster", timeout_seconds=REPLY_TIMEOUT_SECONDS, say=echo_stderr, **addresses
    )
    click.echo(only_manager(reply["node_id"], reply["removed"]) + stranded_volumes_text(reply.get("stranded", ())))
    if not changes and availability is None:
        return
    try:
        await _apply_after_recovery(Settings(settings.paths), reply["node_id"], changes, availability)
    except SwarmError as error:
        raise Unavailable(
            f"the cluster is recovered, but its new settings were not all applied: {error.message}",
            remedy="Set them with `pyswarm update` and `pyswarm node update`.",
        ) from error


async def _apply_after_recovery(
    settings: Settings, node_id: str, changes: dict[str, Any], availability: Availability | None
) -> None:
    """Apply the new settings. Version 0 skips the version check, as the new leader is still updating both objects."""
    async with connect(settings) as client:
        cluster = await client.cluster(with_tokens=False)
        await client.update_cluster(replace(cluster, version=0), replace(cluster.spec, **changes))
        if changes.get("autolock") and (key := await client.unlock_key()) is not None:
            click.echo(f"\n{how_to_unlock(key)}")
        if availability is not None:
            node = await client.node(node_id)
            await client.update_node(replace(node, version=0), replace(node.spec, availability=availability))


async def _check_quorum_is_lost(settings: Settings) -> None:
    try:
        async with asyncio.timeout(QUORUM_TIMEOUT_SECONDS), connect(Settings(settings.paths)) as client:
            control = service_stub(client.channel, control_pb2, "Control")
            refusal = await recovery_refusal(control, program="pyswarm", allow_sole_manager=False)
    except (SwarmError, TimeoutError):
        return
    if refusal:
        raise refusal
