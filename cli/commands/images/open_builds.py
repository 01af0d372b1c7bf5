"""`builder ps` and `builder cancel`: the builds that clients run through the managers."""

from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_list, echo_warnings, format_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.table import Row, column
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.common.values.human import ago
from pyswarm.proto.v1 import relay_pb2 as pb

_COLUMNS = tuple(column(key.upper(), key) for key in ("ID", "Stack", "Image", "Node", "Created", "Status"))


@click.command(cls=Command, help="List the builds that run or wait in the cluster, oldest first.")
@format_option
@click.option("-q", "--quiet", is_flag=True, help="Only display IDs")
@pass_settings
def ps(settings: Settings, format_: str, quiet: bool) -> None:
    response = _call(settings, "ListBuilds", pb.ListBuildsRequest())
    echo_warnings(response.warnings)
    echo_list([_row(build, SYSTEM_CLOCK.now()) for build in response.builds], _COLUMNS, format_=format_, quiet=quiet)


@click.command(cls=Command, help="Cancel builds that run or wait in the cluster.")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@pass_settings
def cancel(settings: Settings, ids: Sequence[str]) -> None:
    for id in ids:
        _call(settings, "CancelBuild", pb.CancelBuildRequest(id=id))
        click.echo(id)


def _call(settings: Settings, method: str, request: object) -> Any:
    return run_with(
        connect(settings),
        lambda client: getattr(service_stub(client.channel, pb, "Relay"), method)(
            request, timeout=CALL_TIMEOUT_SECONDS
        ),
    )


def _row(build: pb.OpenBuild, now: float) -> Row:
    return {
        "ID": build.id,
        "Stack": build.task.stack,
        "Image": escape_line(", ".join(build.tags)),
        "Node": build.task.node_name,
        "Created": ago(now - build.age_seconds, now),
        "Status": f"behind {build.ahead}" if build.ahead else "running",
    }
