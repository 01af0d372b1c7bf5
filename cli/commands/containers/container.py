"""`pyswarm container …`: all containers on this node, both standalone and those of tasks."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import click

from pyswarm.cli.client.containers import ContainersClient, connect_containers
from pyswarm.cli.client.run import run, run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands.shared import (
    collect_failures,
    details_option,
    echo_each_failure,
    echo_list,
    echo_objects,
    filter_option,
    format_option,
    log_time_options,
    no_trunc_option,
    object_format_option,
    parse_filters,
    quiet_option,
    stop_options,
    tail_count,
)
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.containers.container_rows import (
    CONTAINER_COLUMNS,
    SIZE_COLUMNS,
    StoredContainer,
    container_rows,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api import container_list
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1.types_pb2 import LogLines

_LAZY = {
    "attach": Lazy(
        ".containers.attach:attach",
        "Attach local standard input, output, and error streams to a running container.",
    ),
    "commit": Lazy(".images.commit_export:commit", "Create a new image from a container's changes."),
    "cp": Lazy(".containers.cp:copy", "Copy files/folders between a container and the local filesystem."),
    "create": Lazy(".containers.run:create", "Create a new container on this node and print its ID."),
    "diff": Lazy(
        ".images.commit_export:diff",
        "Inspect changes to a container's filesystem: added (A), changed (C) and deleted (D) files.",
    ),
    "events": Lazy(
        ".containers.events:events",
        "Stream real-time events of this node's containers, until interrupted: create, start, oom, die, kill,"
        " stop, pause, unpause, update, destroy, exec_start, exec_die, attach, detach, health_status.",
    ),
    "exec": Lazy(".containers.exec:execute", "Execute a command in a running container."),
    "export": Lazy(".images.commit_export:export", "Export a container's filesystem as a tar archive."),
    "port": Lazy(".containers.standalone:port", "List port mappings or a specific mapping for the container."),
    "prune": Lazy(".prune:prune_containers", "Remove all stopped containers and their logs."),
    "rename": Lazy(".containers.standalone:rename", "Rename a container."),
    "restart": Lazy(".containers.standalone:restart", "Restart one or more containers."),
    "run": Lazy(
        ".containers.run:run_container",
        "Create and run a new container on this node; no cluster is needed.",
    ),
    "start": Lazy(".containers.run:start", "Start one or more created or stopped containers."),
    "stats": Lazy(
        ".containers.stats:stats",
        "Display a live stream of resource usage statistics for the running or the named containers, until Ctrl-C.",
    ),
    "top": Lazy(".containers.stats:top", "Display the running processes of a container."),
    "update": Lazy(
        ".containers.standalone:update",
        "Update the resource limits of one or more containers, running or not.",
    ),
}


@click.group(cls=CommandGroup, lazy=_LAZY, help="Manage the containers on this node.")
def container() -> None:
    pass


@container.command("ls", help="List containers.")
@click.option("-a", "--all", "show_all", is_flag=True, help="Show all containers (default shows just running)")
@click.option(
    "-n", "--last", type=int, default=-1, metavar="N", help="Show the N last created containers (includes all states)"
)
@click.option("-l", "--latest", is_flag=True, help="Show the latest created container (includes all states)")
@click.option("-s", "--size", "with_size", is_flag=True, help="Display total file sizes")
@filter_option
@format_option
@quiet_option
@no_trunc_option
@pass_settings
def list_containers(
    settings: Settings,
    show_all: bool,
    last: int,
    latest: bool,
    with_size: bool,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    no_trunc: bool,
) -> None:
    count = 1 if latest else last
    parsed_filters = parse_filters(filters, container_list.FILTERS)

    async def find() -> tuple[list[StoredContainer], Mapping[str, int]]:
        async with connect_containers(settings) as client:
            matching = await client.listed(parsed_filters, with_stopped=show_all or count > 0)
            return matching, await client.written_bytes() if with_size else {}

    containers, sizes = run_query(find())
    rows = container_rows(containers, now=SYSTEM_CLOCK.now(), no_trunc=no_trunc, sizes=sizes)
    columns = SIZE_COLUMNS if with_size else CONTAINER_COLUMNS
    echo_list(rows[:count] if count > 0 else rows, columns, format_=format_, quiet=quiet)


container.add_command(list_containers, "ps")


@container.command(help="Display detailed information on one or more containers.")
@object_format_option
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, format_: str, names: Sequence[str]) -> None:
    # Imported late: it loads the managers' client, which would slow down `exec` and the other commands.
    from pyswarm.cli.commands.networks.inspect import with_container_networks

    objects = []

    async def find(client: ContainersClient, name: str) -> None:
        objects.append(await with_container_networks(settings, await client.inspect(name)))

    failures = run(_for_each_container(settings, names, find))
    echo_objects(objects, format_)
    echo_each_failure(failures)


@container.command(help="Fetch the logs of a container.")
@click.option("-f", "--follow", is_flag=True, help="Follow log output")
@click.option(
    "-n",
    "--tail",
    default="all",
    metavar="N|all",
    help="Number of lines to show from the end of the logs (default all)",
)
@log_time_options
@details_option
@click.argument("name", metavar="CONTAINER")
@pass_settings
def logs(
    settings: Settings, follow: bool, tail: str, since: str, until: str, timestamps: bool, details: bool, name: str
) -> None:
    from pyswarm.cli.commands.containers.pending import find_when_started
    from pyswarm.cli.commands.containers.remote_fallback import on_container_or_task
    from pyswarm.cli.view.logs import LogStyle, log_lines, write_chunks

    lines, now = tail_count(tail), SYSTEM_CLOCK.now()
    start, end = parse_since(since, now=now), parse_since(until, now=now)

    style = LogStyle(timestamps=timestamps, raw=True, details=details)

    async def print_all() -> None:
        async with connect_containers(settings) as client:
            container_id = (await find_when_started(settings, client, name)).id if follow else name
            async for record in client.logs(container_id, follow=follow, tail=lines, since=start, until=end):
                single_line = LogLines(timestamp=record.timestamp, stream=record.stream, data=record.data)
                chunks = record.pieces or [single_line]  # a runtime of an older version sends a line at a time
                write_chunks((chunk.stream, log_lines(chunk, record.details, "", style)) for chunk in chunks)

    def remote(target: str) -> None:
        from pyswarm.cli.commands.services.logs import print_logs

        print_logs(settings, target, style, follow=follow, tail=lines, since=start, until=end, until_exit=True)

    on_container_or_task(settings, name, local=lambda: run(print_all()), remote=remote)


@container.command(
    help="Stop one or more running containers: send the stop signal, then SIGKILL after the grace period."
)
@stop_options
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def stop(settings: Settings, seconds: int | None, signal: str, names: Sequence[str]) -> None:
    import asyncio

    async def stop_all() -> list[SwarmError]:
        """Stop them concurrently, so that the grace periods do not add up."""
        async with connect_containers(settings) as client:
            outcomes = await asyncio.gather(
                *(client.stop(name, seconds, signal) for name in names), return_exceptions=True
            )
        failures = [outcome for outcome in outcomes if isinstance(outcome, SwarmError)]
        for name, outcome in zip(names, outcomes, strict=True):
            if outcome is None:
                click.echo(name)
            elif not isinstance(outcome, SwarmError):
                raise outcome
        return failures

    echo_each_failure(run(stop_all()))


@container.command(help="Kill one or more running containers, or send them another signal.")
@click.option(
    "-s", "--signal", default="KILL", metavar="SIGNAL", help="Signal to send, by name or number (default KILL)"
)
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def kill(settings: Settings, signal: str, names: Sequence[str]) -> None:
    _echo_each(settings, names, lambda client, name: client.kill(name, signal))


@container.command(help="Pause all processes within one or more containers.")
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def pause(settings: Settings, names: Sequence[str]) -> None:
    _echo_each(settings, names, lambda client, name: client.pause(name))


@container.command(help="Unpause all processes within one or more containers.")
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def unpause(settings: Settings, names: Sequence[str]) -> None:
    _echo_each(settings, names, lambda client, name: client.unpause(name))


@container.command("rm", help="Remove one or more containers.")
@click.option("-f", "--force", is_flag=True, help="Force the removal of a running container (uses SIGKILL)")
@click.option(
    "-v",
    "--volumes",
    is_flag=True,
    help="Remove anonymous volumes associated with the container (always done for tasks)",
)
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, force: bool, volumes: bool, names: Sequence[str]) -> None:
    _echo_each(settings, names, lambda client, name: client.remove(name, force=force, with_volumes=volumes))


@container.command(help="Block until one or more containers stop, then print their exit codes.")
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def wait(settings: Settings, names: Sequence[str]) -> None:
    from pyswarm.cli.commands.containers.pending import find_when_started

    async def wait_for(client: ContainersClient, name: str) -> None:
        click.echo(str(await client.wait((await find_when_started(settings, client, name)).id)))

    echo_each_failure(run(_for_each_container(settings, names, wait_for)))


def _echo_each(
    settings: Settings, names: Sequence[str], action: Callable[[ContainersClient, str], Awaitable[None]]
) -> None:
    async def act_and_echo(client: ContainersClient, name: str) -> None:
        await action(client, name)
        click.echo(name)

    echo_each_failure(run(_for_each_container(settings, names, act_and_echo)))


async def _for_each_container(
    settings: Settings, names: Sequence[str], action: Callable[[ContainersClient, str], Awaitable[None]]
) -> list[SwarmError]:
    async with connect_containers(settings) as client:
        return await collect_failures(names, partial(action, client))
