"""`pyswarm join`: make this node part of a cluster, in the role that the token specifies."""

from collections.abc import Sequence
from pathlib import Path

import click

from pyswarm.cli.client.local.local_only import own_node_record, require_local_node
from pyswarm.cli.client.nodes.join import (
    node_addresses,
)
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import address_options, echo_warnings, given_options
from pyswarm.cli.contexts.labs import refuse_joining_lab
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.types import AVAILABILITY, TIMEOUT
from pyswarm.cli.input_files import decode_token, read_bytes
from pyswarm.cli.library.membership.join import address_warnings, join_cluster, path_warnings
from pyswarm.cli.settings import Settings
from pyswarm.common.node.addresses import (
    listen_address,
    with_port,
)
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.proto.errors import InvalidArgument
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
    if runtime == "docker" and (advertise_addr or data_path_addr or "listen_addr" in given_options()):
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
    click.echo(
        run(join_cluster(settings, managers, options, wait_seconds=wait, if_needed=if_needed, given=given_options()))
    )
    if settings.is_lab_host:
        return  # the checks below would probe this machine's network instead of the host's
    if not data_path_addr:
        echo_warnings(address_warnings(options["advertise_addr"], managers, addresses))
    if runtime == "native":
        echo_warnings(run(path_warnings(settings, managers)))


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
