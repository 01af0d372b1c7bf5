"""Shared by the backup and move commands: options, and following an operation to its result.

Phases and hints go to standard error. Standard output has the result, or with `--detach` the operation's id.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from typing import TypeVar

import click

from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.client.storage.volumes import VolumesClient, connect_volumes
from pyswarm.cli.commands.following import WaitTimedOut, wait_limit
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.library.volumes import backups
from pyswarm.cli.library.waits.volume_operations import OperationFollower
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport
from pyswarm.cli.view.volumes.operations import describe_operation, operation_error, result_lines, retained_copy_lines
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.volumes import OperationKind, OperationPhase, VolumeOperation

T = TypeVar("T")

node_option = click.option(
    "--node", default="", metavar="NODE", help="Node that has the volume, if several have one of this name"
)
operation_wait_options = wait_options("the operation ends")


def call(settings: Settings, request: Callable[[VolumesClient], Awaitable[T]]) -> T:

    return run_with(connect_volumes(settings), request)


def find_volume(settings: Settings, name: str, *, node: str, copy_id: str = "") -> VolumeReport:
    return call(settings, partial(backups.find_volume, name=name, node=node, copy_id=copy_id))


def run_operation(
    settings: Settings, start: Callable[[VolumesClient], Awaitable[VolumeOperation]], *, detach: bool
) -> None:
    """Start an operation, follow it, and print its result. Raises its cause and remedy if it fails."""
    operation = call(settings, start)
    if detach:
        echo_started(operation)
        return
    follower = follow(settings, operation)
    echo_result(follower)
    if operation.kind in (OperationKind.MOVE, OperationKind.RESTORE):
        echo_retained_copies(settings, [follower.operation])


def echo_started(operation: VolumeOperation) -> None:
    click.echo(operation.id)
    echo_stderr(f"Started {describe_operation(operation)}. `pyswarm volume ls --nodes` shows its status.")


def echo_phase(line: str) -> None:
    echo_stderr(escape_line(line))


def echo_result(follower: OperationFollower) -> None:
    """Raises the cause and remedy of a failed operation."""
    if follower.operation.phase is OperationPhase.FAILED:
        raise operation_error(follower.operation)
    for line in result_lines(follower.operation, follower.node_names):
        click.echo(escape_line(line))


def follow(settings: Settings, operation: VolumeOperation) -> OperationFollower:
    """Print the phases until the operation has ended, successfully or not."""
    follower = OperationFollower(settings, operation, echo_phase)

    async def wait() -> None:
        async with wait_limit():
            await follower.run()

    try:
        run(wait())
    except (KeyboardInterrupt, WaitTimedOut):
        can_cancel = follower.operation.phase < OperationPhase.ACTIVATING
        hint = f" To stop it: pyswarm volume cancel {operation.volumes[0].name}" if can_cancel else ""
        echo_stderr(f"Interrupted, but {describe_operation(operation)} continues in the background.{hint}")
        raise
    return follower


def echo_retained_copies(settings: Settings, operations: Sequence[VolumeOperation]) -> None:
    with suppress(SwarmError):  # the operations have succeeded, and `volume history` lists the copies too
        nodes = {node.id: node for node in call(settings, lambda client: client.control.nodes())}
        for operation, report in product(operations, call(settings, lambda client: client.reports())):
            for line in retained_copy_lines(operation, report, nodes):
                echo_stderr(escape_line(line))
