"""`pyswarm volume move`, and `volume cancel`, which stops any operation that is not committed yet."""

import click

from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.commands.volumes.operations import call, follow, node_option, operation_wait_options, run_operation
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.moved_files import moved_files_notice
from pyswarm.cli.view.volumes.managed_volumes import select_operation
from pyswarm.cli.view.volumes.operations import describe_operation, running_users
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.volumes import OperationPhase, VolumeOperation


@click.command(
    cls=Command,
    help=(
        "Move a volume and its tasks to another node. Volumes that they also mount move with it. A cluster volume "
        "is copied while its tasks run, and they stop only for the last changes. A local volume's tasks are stopped "
        "for the whole copy, and its old data is kept until `data rm`."
    ),
)
@click.option(
    "--to",
    "to_node",
    metavar="NODE",
    help="Node to move the volume to (default: its standby's, or another that can run its services)",
)
@node_option
@operation_wait_options
@click.argument("name", metavar="VOLUME")
@pass_settings
def move(settings: Settings, to_node: str | None, node: str, detach: bool, name: str) -> None:
    if to_node == "":  # an unset shell variable must not leave the choice to the managers
        raise InvalidArgument("--to is empty", remedy="Give a node from `pyswarm node ls`.")

    async def start(client: VolumesClient) -> VolumeOperation:
        operation = await client.move(name, node=node, to_node=to_node or "")
        listing = await client.control.tasks(node_ids=[operation.source_node_id])
        if notice := moved_files_notice(listing, running_users(operation, listing)):
            echo_stderr(notice)
        return operation

    run_operation(settings, start, detach=detach)


@click.command(cls=Command, help="Cancel the operation in progress on a volume. The data stays where it was.")
@node_option
@operation_wait_options
@click.argument("name", metavar="VOLUME")
@pass_settings
def cancel(settings: Settings, node: str, detach: bool, name: str) -> None:
    async def request_cancellation(client: VolumesClient) -> VolumeOperation:
        operation = select_operation(await client.reports(), name, node=await client.resolve_self(node))
        return await client.cancel(operation.id)

    operation = call(settings, request_cancellation)
    if detach:
        click.echo(operation.id)
    elif follow(settings, operation).operation.phase is OperationPhase.SUCCEEDED:
        raise FailedPrecondition(
            f"{describe_operation(operation)} finished before it could be cancelled",
            remedy=f"`pyswarm volume history {name}` shows the result.",
        )
    else:
        click.echo(f"Cancelled {describe_operation(operation)}.")
