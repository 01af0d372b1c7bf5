"""`pyswarm service port-forward`: parse the arguments. The forwarding is implemented in forwarder.py."""

import re
from collections.abc import Sequence
from typing import Final

import click

from pyswarm.cli.client.relay import connect_relay
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.task_streams import run_stream
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.commands.tasks.forwarder import Forwarder, PortMapping
from pyswarm.cli.settings import Settings
from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.errors import InvalidArgument

_MAPPING: Final = re.compile(r"(?:([0-9]{0,5}):)?([0-9]{1,5})")
_PORT_MAX: Final = 65535


@click.command(
    "port-forward",
    cls=Command,
    help=(
        "Forward local TCP ports to a task on any node, until Ctrl-C. The ports need not be published. Given a "
        "service, it picks one of its tasks. If the task ends, it switches to the replacement. :PORT takes a free "
        "local port."
    ),
)
@click.option("--address", default="127.0.0.1", metavar="IP", help="Local address to listen on (default 127.0.0.1)")
@click.argument("target", metavar="SERVICE|TASK")
@click.argument("ports", metavar="[LOCAL_PORT:]PORT...", nargs=-1, required=True)
@pass_settings
def port_forward(settings: Settings, address: str, target: str, ports: Sequence[str]) -> int:
    mappings = [parse_port_mapping(text) for text in ports]
    try:
        is_loopback = unmapped_address(address).is_loopback
    except ValueError:
        raise click.BadParameter(f'"{address}" is not an IP address.', param_hint="--address") from None
    if not is_loopback:
        echo_warnings([f"anyone who can connect to {address} on this machine reaches the task without authentication"])

    async def forward() -> int:
        async with connect_relay(settings) as relay:
            await Forwarder(relay, target, address, mappings).run()

    return run_stream(forward())


def parse_port_mapping(text: str) -> PortMapping:
    """Parse `PORT`, `LOCAL_PORT:PORT` or `:PORT`. Raises InvalidArgument."""
    match = _MAPPING.fullmatch(text.removesuffix("/tcp"))
    if match is not None:
        remote = int(match[2])
        local = remote if match[1] is None else int(match[1] or 0)
        if local <= _PORT_MAX and 0 < remote <= _PORT_MAX:
            return PortMapping(local=local, remote=remote)
    raise InvalidArgument(
        f'invalid port "{text}"',
        remedy="Write PORT, LOCAL_PORT:PORT or :PORT, with TCP ports from 1 to 65535. --address sets the local IP.",
    )
