"""`pyswarm events`: stream and filter cluster events."""

import asyncio
import sys
from collections.abc import Sequence
from functools import partial

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.event_following import follow_events
from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.task_lookup import one_task
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_event,
    echo_stderr,
    event_bounds_options,
    filter_option,
    format_option,
    parse_filters,
)
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.proxy_objects import is_routine_proxy_event
from pyswarm.common.clients.container_lookup import add_current_ids
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.events import cluster_event_json
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.rules.names.reference_resolution import (
    any_refers_to,
    named_candidate,
)
from pyswarm.proto.v1 import control_pb2 as pb

_OBJECT_TYPES = ("node", "service", "network", "secret", "config", "stack", "task")
EVENT_FILTERS = ("type", "event", "id", "name", *_OBJECT_TYPES)


@click.command(
    cls=Command,
    help=(
        "Stream the cluster's events until interrupted. They concern nodes, services, tasks, networks, secrets, "
        "configs and stacks. --since also shows past events, as far back as the connected manager's history goes."
    ),
)
@click.option(
    "-a", "--all", "everything", is_flag=True, help="Show the proxy's routine events, which are hidden on a terminal"
)
@event_bounds_options
@filter_option
@format_option
@pass_settings
def events(settings: Settings, everything: bool, since: str, until: str, filters: Sequence[str], format_: str) -> None:
    criteria = parse_filters(filters, EVENT_FILTERS)
    now = SYSTEM_CLOCK.now()
    end = parse_since(until, now=now)
    start = parse_since(since, now=now)
    hides_proxy = sys.stdout.isatty() and not (everything or filters or format_)
    run(_print_events(settings, since=start, until=end, filters=criteria, format_=format_, hides_proxy=hides_proxy))


async def _print_events(
    settings: Settings, *, since: float, until: float, filters: Filters, format_: str, hides_proxy: bool
) -> None:
    has_hidden_event = False
    seconds_left = until - SYSTEM_CLOCK.now() if until else None
    async with connect(settings) as client:
        open_stream = partial(client.events, until=until, kinds=filters.values("type"))
        now = SYSTEM_CLOCK.now()
        filters = await add_current_ids(filters, "task", partial(_task_id, client))
        stream = follow_events(
            lambda start: open_stream(since=start), since=since, now=now, is_event=lambda event: bool(event.type)
        )
        try:
            # If `until` is in the past, the manager ends the stream: it knows when it has sent everything.
            async with asyncio.timeout(seconds_left if seconds_left is not None and seconds_left > 0 else None):
                async for event in stream:
                    if not event.type:
                        _warn_about_gap(event.at, since)
                    elif hides_proxy and is_routine_proxy_event(event.type, event.id, event.attributes):
                        if not has_hidden_event:
                            echo_stderr("The proxy's routine events are hidden. --all shows every event.")
                        has_hidden_event = True
                    elif _matches_filters(event, filters):
                        echo_event(cluster_event_json(event) | {"Index": event.index}, event.at, format_)
        except TimeoutError:
            pass  # `until` was reached


async def _task_id(client: ControlClient, reference: str) -> str:
    return (await one_task(client, reference)).tasks[0].id


def _warn_about_gap(history_start: float, since: float) -> None:
    if since and history_start > since:
        echo_stderr(f"Warning: this manager's event history starts at {rfc3339_micros(history_start)}")


def _matches_filters(event: pb.ClusterEvent, filters: Filters) -> bool:
    """Values of one filter key are ORed, different keys are ANDed."""
    attributes = event.attributes
    for key, values in filters.by_key.items():
        if key == "task" and event.type == "task":
            task = named_candidate(event.id, f"{attributes['name']}.{event.id}", nodes=[attributes.get("node", "")])
            actual = {value for value in values if any_refers_to([value], task)}
        elif key == "event":
            actual = {event.action}
        elif key == "id":
            actual = {value for value in values if event.id.startswith(value)}
        elif key == "name":
            actual = {attributes["name"]}
        elif key == "type":
            actual = {event.type}
        else:
            identifiers = {event.id, attributes["name"]} if key in _OBJECT_TYPES and event.type == key else set()
            actual = identifiers | ({attributes[key]} if key in attributes else set())
        if actual.isdisjoint(values):
            return False
    return True
