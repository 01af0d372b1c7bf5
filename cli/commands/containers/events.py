"""`pyswarm container events`: stream the events of this node's containers."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import click

from pyswarm.cli.client.event_following import follow_events
from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_event, event_bounds_options, filter_option, format_option, parse_filters
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.container_lookup import add_current_ids
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.events import event_json, matches_filters
from pyswarm.proto.v1 import runtime_pb2 as pb

_FILTERS = ("event", "container", "image", "label")


@click.command(
    cls=Command,
    help=(
        "Stream the events of this node's containers until interrupted. They are create, start, oom, die, kill, "
        "stop, pause, unpause, update, destroy, exec_start, exec_die, attach, detach, health_status. --since also "
        "shows past events: the runtime keeps the last 1,024 since it started. For cluster events, use `pyswarm "
        "events`."
    ),
)
@event_bounds_options
@filter_option
@format_option
@pass_settings
def events(settings: Settings, since: str, until: str, filters: Sequence[str], format_: str) -> None:
    parsed_filters, now = parse_filters(filters, _FILTERS), SYSTEM_CLOCK.now()
    start, end = parse_since(since, now=now), parse_since(until, now=now)

    async def print_events() -> None:
        async with connect_containers(settings) as client:
            resolved = await add_current_ids(parsed_filters, "container", client.find)
            open_stream = partial(client.events, until=end)
            async for event in follow_events(lambda since: open_stream(since=since), since=start, now=now):
                if matches_filters(event_json(event), resolved):
                    echo_event(_event_row(event), event.at, format_)

    run(print_events())


def _event_row(event: pb.ContainerEvent) -> dict[str, Any]:
    """Return an event with Docker's field names."""
    return {
        "Type": "container",
        "Action": event.action,
        "Actor": {"ID": event.id, "Attributes": dict(event.attributes)},
        "scope": "local",
        "time": int(event.at),
        "timeNano": int(event.at * 1e9),
    }
