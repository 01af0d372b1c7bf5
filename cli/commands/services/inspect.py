"""`pyswarm service inspect`: show services as JSON or as text."""

from collections.abc import Mapping, Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_objects,
    object_format_option,
    run_for_each,
)
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.service_pretty import service_pretty
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.cluster.service_json import service_json
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Network


@click.command(cls=Command, help="Display detailed information on one or more services.")
@click.option("--pretty", is_flag=True, help="Print the information in a human friendly format")
@object_format_option
@click.argument("names", metavar="SERVICE...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, pretty: bool, format_: str, names: Sequence[str]) -> None:
    async def find() -> tuple[list[ServiceRow], Mapping[str, Network], list[SwarmError]]:
        async with connect(settings) as client:
            rows, failures = await run_for_each(names, client.service_row)
            return rows, await NetworksClient.beside(client).of_services([row.service for row in rows]), failures

    inspected, networks, failures = run_query(find())
    if pretty:
        now = SYSTEM_CLOCK.now()
        click.echo("\n\n".join(service_pretty(row.service, now=now, replicas=row.desired) for row in inspected))
    else:
        echo_objects([service_json(row.service, networks, replicas=row.desired) for row in inspected], format_)
    echo_each_failure(failures)
