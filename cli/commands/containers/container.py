"""`pyswarm container …`: the group and `ls`, for all containers on this node, both standalone and those of tasks."""

from collections.abc import Mapping, Sequence

import click

from pyswarm.cli.client.run import run_query
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_list,
    filter_option,
    format_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
)
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.containers.container_rows import (
    CONTAINER_COLUMNS,
    SIZE_COLUMNS,
    StoredContainer,
    container_rows,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api import container_list

_LAZY = {
    "attach": Lazy(".containers.attach:attach", "Attach standard input, output and error to a running container."),
    "commit": Lazy(".images.commit_export:commit", "Create a new image from a container's changes."),
    "cp": Lazy(".containers.cp:copy", "Copy files/folders between a container and the local filesystem."),
    "create": Lazy(".containers.run:create", "Create a new container on this node and print its ID."),
    "diff": Lazy(".images.commit_export:diff", "List the changes to a container's filesystem."),
    "events": Lazy(".containers.events:events", "Stream the events of this node's containers until interrupted."),
    "exec": Lazy(".containers.exec:execute", "Execute a command in a running container."),
    "export": Lazy(".images.commit_export:export", "Export a container's filesystem as a tar archive."),
    "port": Lazy(".containers.standalone:port", "List port mappings or a specific mapping for the container."),
    "prune": Lazy(".prune:prune_containers", "Remove all stopped containers and their logs."),
    "rename": Lazy(".containers.standalone:rename", "Rename a container."),
    "restart": Lazy(".containers.standalone:restart", "Restart one or more containers."),
    "run": Lazy(".containers.run:run_container", "Run a new container on this node; no cluster is needed."),
    "start": Lazy(".containers.launch:start", "Start one or more created or stopped containers."),
    "stats": Lazy(".containers.stats:stats", "Display the live resource usage of containers, until Ctrl-C."),
    "top": Lazy(".containers.stats:top", "Display the running processes of a container."),
    "update": Lazy(".containers.standalone:update", "Update the resource limits or restart policy of containers."),
    "logs": Lazy(".containers.logs:logs", "Fetch the logs of a container."),
    "wait": Lazy(".containers.logs:wait", "Wait until containers stop, then print their exit codes."),
    "inspect": Lazy(".containers.inspect:inspect", "Display detailed information on one or more containers."),
    "stop": Lazy(".containers.lifecycle:stop", "Stop one or more running containers."),
    "kill": Lazy(".containers.lifecycle:kill", "Kill one or more running containers, or send them another signal."),
    "pause": Lazy(".containers.lifecycle:pause", "Pause all processes within one or more containers."),
    "unpause": Lazy(".containers.lifecycle:unpause", "Unpause all processes within one or more containers."),
    "rm": Lazy(".containers.lifecycle:remove", "Remove one or more containers."),
}
_HEADINGS = (
    Heading("Everyday commands", "run ls logs exec stop start restart rm", more="ps"),
    Heading("Inspect containers", "inspect stats top port events wait attach"),
    Heading("Change containers", "create update rename kill pause unpause prune"),
    Heading("Files", "cp diff commit export"),
)


container = CommandGroup("container", lazy=_LAZY, headings=_HEADINGS, help="Manage the containers on this node.")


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
