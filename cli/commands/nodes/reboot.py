"""`pyswarm node reboot`: start, follow and control a rolling reboot, and set its weekly window."""

from collections.abc import Awaitable, Callable, Iterable, Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.nodes.reboots import RebootsClient
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.flags.types import TIMEOUT
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.progress.reboots import check_outcome, follow_reboot
from pyswarm.cli.reboot_window import parse_window
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.reboots import preview_lines, status_lines, window_line
from pyswarm.common.printable import escape_line
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1 import reboots_pb2 as pb

Call = Callable[[RebootsClient], Awaitable[pb.RebootStatus]]

_DRAIN_NOTICE = "Each node is drained before its reboot. Its standalone containers stop with it."


@click.command(cls=Command, help="Drain, reboot and restore nodes, one at a time.")
@click.option("-a", "--all", "all_nodes", is_flag=True, help="Reboot all nodes")
@click.option("--if-required", is_flag=True, help="Reboot only the nodes that need it")
@click.option("--dry-run", is_flag=True, help="Show the order of the nodes and what will be down, and change nothing")
@click.option("--timeout", type=TIMEOUT, help="Stop if a node is not back after this time (default 15m)")
@yes_option
@wait_options("the nodes are back")
@click.option("--status", is_flag=True, help="Show the current or last rolling reboot, and the window")
@click.option("--watch", is_flag=True, help="Follow the current rolling reboot to its end")
@click.option("--resume", is_flag=True, help="Continue a stopped rolling reboot with the same node")
@click.option("--skip", is_flag=True, help="Continue with the next node")
@click.option("--cancel", is_flag=True, help="End the rolling reboot, and restore the current node's availability")
@click.option("--window", metavar='"DAY HH:MM-HH:MM"', help="Every week in this period, reboot the nodes that need it")
@click.option("--time-zone", metavar="ZONE", help="Time zone of --window, such as Europe/Berlin (default UTC)")
@click.option("--no-window", is_flag=True, help="Remove the weekly window")
@click.argument("names", metavar="[NODE...]", nargs=-1)
@pass_settings
def reboot(
    settings: Settings,
    all_nodes: bool,
    if_required: bool,
    dry_run: bool,
    timeout: float | None,
    yes: bool,
    detach: bool,
    status: bool,
    watch: bool,
    resume: bool,
    skip: bool,
    cancel: bool,
    window: str | None,
    time_zone: str | None,
    no_window: bool,
    names: Sequence[str],
) -> None:
    if sum([bool(names), all_nodes, status, watch, resume, skip, cancel, window is not None, no_window]) != 1:
        raise click.UsageError(
            "specify nodes, or exactly one of --all, --status, --watch, --resume, --skip, --cancel, --window "
            "and --no-window"
        )
    if (dry_run or if_required or timeout is not None) and not (names or all_nodes):
        raise click.UsageError("--dry-run, --if-required and --timeout require nodes or --all")
    if timeout is not None and timeout <= 0:
        raise click.UsageError("--timeout must be positive")
    if time_zone is not None and window is None:
        raise click.UsageError("--time-zone requires --window")

    if names or all_nodes:
        request = pb.StartRebootRequest(all=all_nodes, if_required=if_required, timeout_seconds=timeout or 0.0)
        _start(settings, request, names, dry_run=dry_run, yes=yes, detach=detach)
    elif watch:
        _call_and_follow(settings, RebootsClient.status, detach=detach)
    elif resume or skip:
        _call_and_follow(settings, lambda client: client.resume(skip=skip), detach=detach)
    elif status or cancel:
        _echo_lines(status_lines(run(_call(settings, RebootsClient.cancel if cancel else RebootsClient.status))))
    else:
        weekly = None if window is None else parse_window(window, time_zone=time_zone or "UTC")
        _echo_lines([window_line(run(_call(settings, lambda client: client.set_window(weekly))))])


def _start(
    settings: Settings, request: pb.StartRebootRequest, names: Sequence[str], *, dry_run: bool, yes: bool, detach: bool
) -> None:
    async def read_preview() -> tuple[pb.RebootPreview, Sequence[Node], str]:
        async with connect(settings) as control:
            request.ids.extend(dict.fromkeys([(await control.node(name)).id for name in names]))
            return await RebootsClient(control).preview(request), await control.nodes(), (await control.info()).node_id

    preview, nodes, connected_id = run(read_preview())
    _echo_lines(preview_lines(preview))
    if dry_run:
        return
    if not preview.nodes:
        check_outcome(pb.RebootOperation(state=pb.REBOOT_COMPLETED, results=preview.skipped), nodes)
        return
    if not detach and any(node.node_id == connected_id for node in preview.nodes):
        echo_stderr(
            "The connected manager reboots too. If that ends this command, the reboots continue; "
            "`pyswarm node reboot --watch` follows them."
        )
    confirm(_DRAIN_NOTICE, yes=yes)
    _call_and_follow(settings, lambda client: client.start(request), detach=detach)


def _call_and_follow(settings: Settings, call: Call, *, detach: bool) -> None:
    async def command() -> None:
        status = await _call(settings, call)
        if detach or not status.HasField("operation"):
            _echo_lines(status_lines(status))
            return
        async with background_wait():
            await follow_reboot(settings, status.operation, lambda line: _echo_lines([line]))
        click.echo("Rolling reboot complete.")

    advice = "`pyswarm node reboot --cancel` ends it."
    run_and_follow(command(), status_command="pyswarm node reboot --status", advice=advice)


async def _call(settings: Settings, call: Call) -> pb.RebootStatus:
    async with connect(settings) as control:
        return await call(RebootsClient(control))


def _echo_lines(lines: Iterable[str]) -> None:
    for line in lines:
        click.echo(escape_line(line))
