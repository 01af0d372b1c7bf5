"""`pyswarm join`: make this node part of a cluster, in the role that the token specifies."""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import click

from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.local_only import own_node_record, require_local_node
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.nodes.join import (
    is_node_already,
    join_any,
    node_addresses,
)
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.membership.if_needed import check_connected, check_existing_node, is_option_set
from pyswarm.cli.commands.shared import address_options, echo_stderr, echo_warnings
from pyswarm.cli.contexts.labs import refuse_joining_lab
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.types import AVAILABILITY, TIMEOUT
from pyswarm.cli.input_files import decode_token, read_bytes
from pyswarm.cli.library.path_checks.moved_managers import probe_moved_managers
from pyswarm.cli.library.path_checks.path_findings import path_findings
from pyswarm.cli.library.path_checks.probe_paths import probe_paths
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.membership import joined
from pyswarm.common.node.addresses import (
    InterfaceAddress,
    candidates_of,
    listen_address,
    route_source,
    with_port,
)
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.common.pki.join_token import parse_join_token, root_digest
from pyswarm.common.printable import escape_message
from pyswarm.common.rpc.tls import ROOT_CA, read_certificates
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.states import Availability

TOKEN_BYTES_MAX = 4096


@click.command(
    cls=Command, help="Join a cluster as a worker or a manager. The first of the given managers that responds is used."
)
@click.option("--token", default=None, metavar="TOKEN", help="Token for entry into the cluster; it determines the role")
@click.option("--token-file", default=None, metavar="FILE|-", help="Read the token from a file, or standard input")
@address_options
@click.option("--availability", type=AVAILABILITY, default="active", help="Availability of the node (default active)")
@click.option(
    "--label", multiple=True, metavar="NAME=VALUE", help="Set an engine label on this node: engine.labels.NAME"
)
@click.option(
    "--runtime",
    type=click.Choice(["native", "docker"]),
    default="native",
    help="What runs the containers: pyswarm (default), or this machine's Docker Engine (workers only)",
)
@click.option(
    "--docker-socket",
    default=None,
    metavar="PATH",
    help="Docker Engine's socket, with --runtime docker (default /var/run/docker.sock)",
)
@click.option(
    "--wait",
    "--wait-timeout",
    "wait",
    type=TIMEOUT,
    default="0s",
    help="Keep retrying for this long if no manager responds",
)
@click.option("--if-needed", is_flag=True, help="Succeed if this node is already part of the token's cluster")
@click.argument("remotes", metavar="HOST:PORT...", nargs=-1, required=True)
@pass_settings
def join(
    settings: Settings,
    token: str | None,
    token_file: str | None,
    advertise_addr: str,
    listen_addr: str,
    raft_port: int | None,
    data_path_addr: str,
    availability: Availability,
    label: Sequence[str],
    runtime: str,
    docker_socket: str | None,
    wait: float,
    if_needed: bool,
    remotes: Sequence[str],
) -> None:
    require_local_node(settings)
    if wait < 0:
        raise click.BadParameter("must not be negative", param_hint="--wait")
    if docker_socket is not None and runtime != "docker":
        raise click.UsageError("--docker-socket requires --runtime docker.")
    if runtime == "docker" and (advertise_addr or data_path_addr or is_option_set("listen_addr")):
        raise click.UsageError(
            "--advertise-addr, --listen-addr and --data-path-addr do not apply to --runtime docker: "
            "other nodes use the address from which this one connects to the managers."
        )
    if runtime == "docker" and raft_port:
        raise click.UsageError("--raft-port does not apply to --runtime docker: such a node cannot be a manager.")
    addresses = node_addresses(settings, advertise_addr)
    refuse_joining_lab(settings.paths, remotes, own_addresses=(entry.address for entry in addresses))
    advertise_addr, listen_addr, ports = split_port_flags(advertise_addr, listen_addr, raft_port, addresses)
    managers = list(dict.fromkeys(map(with_port, remotes)))
    # On a repeated join, do not detect the address again: running containers may have added addresses.
    needs_address = runtime == "native" and not (if_needed and not advertise_addr and own_node_record(settings))
    options = {
        "token": _read_token(token, token_file),
        **(
            advertise_options(advertise_addr, addresses, managers=managers) if needs_address else {"advertise_addr": ""}
        ),
        "listen_addr": listen_address(listen_addr, addresses),
        "availability": availability.name.lower(),
        **ports,
        **data_path_address(data_path_addr, addresses),
        **({"node_labels": parse_labels(label)} if label else {}),
        **({"engine_address": _engine_address(settings, docker_socket)} if runtime == "docker" else {}),
    }
    click.echo(run(_join(settings, managers, options, wait_seconds=wait, if_needed=if_needed)))
    if settings.is_lab_host:
        return  # the checks below would probe this machine's network instead of the host's
    if not data_path_addr:
        echo_warnings(_address_warnings(options["advertise_addr"], managers, addresses))
    if runtime == "native":
        echo_warnings(run(path_warnings(settings, managers)))


async def path_warnings(settings: Settings, managers: Sequence[str]) -> list[str]:
    """Check the ports between this node and others. The node has joined, so no outcome fails the command."""
    if sys.platform != "win32" and os.geteuid() != 0:
        echo_stderr("To check the ports between this node and the others, run `pyswarm doctor` as root.")
        return []
    moved_managers = await probe_moved_managers(own_node_record(settings))
    paths = None if moved_managers else await probe_paths(settings.paths, managers)
    warnings = []
    for finding in path_findings(paths, moved_managers):
        text = f"{finding.message}.\n{finding.remedy}"
        if (finding.check, finding.level) == ("encryption", "note"):
            echo_stderr(f"Note: {escape_message(text)}")
        elif finding.level != "ok":
            warnings.append(text)
    return warnings


def _address_warnings(advertised: str, managers: Sequence[str], addresses: Sequence[InterfaceAddress]) -> list[str]:
    """Warn if the advertised address is on another interface than the routes to the managers, as outside a VPN."""
    interfaces = {entry.address: entry.interface for entry in candidates_of(addresses)}
    if (own_interface := interfaces.get(advertised.partition(":")[0])) is None:
        return []
    routed = []
    for manager in managers:
        with suppress(ValueError, OSError):  # a host name, an IPv6 address, or no route
            routed.append(interfaces.get(route_source(str(IPv4Address(manager.partition(":")[0])))))
    if not routed or None in routed or own_interface in routed:
        return []
    return [
        f"this node advertises {advertised} ({own_interface}), but reaches the managers through {routed[0]}. "
        f"If the other nodes cannot reach {advertised}, as when {routed[0]} is a VPN, overlay networks and published "
        f"ports will fail: run `pyswarm node update --advertise-addr {routed[0]} self`."
    ]


def _engine_address(settings: Settings, socket: str | None) -> str:
    """Return the socket's address as in DOCKER_HOST. That variable is ignored: it may name another machine."""
    if socket is None:
        return f"unix://{(settings.paths.root / 'var/run/docker.sock').absolute()}"
    path = socket.removeprefix("unix://")
    if not path or "://" in path:
        raise click.BadParameter("must be the path of a unix socket on this machine", param_hint="--docker-socket")
    return f"unix://{Path(path).absolute()}"


def _read_token(token_option: str | None, file: str | None) -> str:
    if file is None:
        if token_option is None:
            raise click.UsageError("Missing option '--token' or '--token-file'.")
        return token_option.strip()
    if token_option is not None:
        raise click.UsageError("Specify --token or --token-file, not both.")
    token = decode_token(read_bytes(file, max_bytes=TOKEN_BYTES_MAX))
    if not token:
        raise InvalidArgument(
            f"{'standard input' if file == '-' else file} contains no token",
            remedy="Run `pyswarm join-token -q worker` on a manager to get it.",
        )
    return token


async def _join(
    settings: Settings, managers: Sequence[str], options: dict[str, Any], *, wait_seconds: float, if_needed: bool
) -> str:
    await ensure_running(settings)
    try:
        return joined(await join_any(settings, managers, options, wait_seconds=wait_seconds, say=echo_stderr))
    except FailedPrecondition as error:
        if not (if_needed and is_node_already(error)):
            raise
    _check_token_matches_cluster(settings, options["token"])
    node = check_existing_node(settings, options)
    await check_connected(settings, wait_seconds=wait_seconds)
    return f"This node is already a {node.role} of this swarm."


def _check_token_matches_cluster(settings: Settings, token: str) -> None:
    """Check that the token is for this node's cluster. Its root CA digest stays the same when the token is rotated."""
    try:
        root = read_certificates(settings.paths.certificates).root
    except PermissionError:
        root = node_file_reader(settings.paths)(settings.paths.certificates / ROOT_CA)
    if parse_join_token(token).digest != root_digest(root.decode()):
        raise FailedPrecondition(
            "This node is already part of a different cluster than the token's.",
            remedy='Use "pyswarm leave" to leave that cluster first. After a root CA rotation, use a new token.',
        )
