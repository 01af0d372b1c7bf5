"""`pyswarm down`: remove a Compose project's services and networks, and on request its data and images."""

from collections.abc import Sequence
from functools import partial

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.remote_build import remove_stack_images
from pyswarm.cli.client.run import run
from pyswarm.cli.client.stack_volumes import StackVolume, list_stack_volumes, remove_stack_volumes
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.kept_warnings import kept_warnings
from pyswarm.cli.commands.projects.options import (
    check_timeout,
    discard_writes_option,
    project_options,
    timeout_option,
    yes_option,
)
from pyswarm.cli.commands.projects.written_files import Writes, confirm_discarding, describe_loss, describe_writes
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.commands.stacks.compose_files import echo_changes
from pyswarm.cli.commands.task_waits import wait_until_stopped
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.projects.external_volumes import cluster_volumes, declared_names, deletable_volumes, unlisted_volumes
from pyswarm.cli.projects.loading import ProjectOptions, load_project, load_project_name
from pyswarm.cli.projects.mounts.volume_contents import is_seed_image
from pyswarm.cli.projects.takeover import check_own
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.kept_files import has_writable_folder
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidStackFile, NotFound
from pyswarm.proto.model.states import NodeState


class _Removal(Struct, frozen=True, kw_only=True):
    """`project` is None if only a name was given. `is_named` is true if the user gave the name."""

    stack: str
    project: Project | None
    is_named: bool
    volumes: bool
    images: bool
    discard_writes: bool
    dry_run: bool
    timeout: int | None


@click.command(cls=Command, help="Remove the services and networks of a Compose project. Its data stays unless asked.")
@project_options
@click.option("-v", "--volumes", is_flag=True, help="Also delete the project's volumes and their data")
@click.option(
    "--rmi",
    type=click.Choice(["local", "all"]),
    is_flag=False,
    flag_value="local",
    help="Also remove the project's built images and shipped files; both values mean the same",
)
@click.option(
    "--remove-orphans", is_flag=True, help="No effect: services that the file no longer defines are always removed"
)
@click.option("--dry-run", is_flag=True, help="Show what would be removed, and change nothing")
@timeout_option
@yes_option
@discard_writes_option
@pass_settings
def down(
    settings: Settings,
    project_options: ProjectOptions,
    volumes: bool,
    rmi: str | None,
    remove_orphans: bool,  # noqa: ARG001 - accepted because Compose's users type it
    dry_run: bool,
    timeout: int | None,
    yes: bool,
    discard_writes: bool,
) -> None:
    # As in Compose, a name alone selects the whole stack, whatever files the current folder has.
    is_name_only = bool(project_options.name) and project_options == ProjectOptions(name=project_options.name)
    project = None if is_name_only else _load(project_options)
    removal = _Removal(
        stack=project_options.name if project is None else project.name,
        project=project,
        is_named=bool(project_options.name),
        volumes=volumes,
        images=rmi is not None,
        discard_writes=discard_writes or yes or volumes,
        dry_run=dry_run,
        timeout=timeout,
    )
    if writes := run(_down(settings, removal)):
        confirm_discarding(writes)
        run(_down(settings, replace(removal, discard_writes=True)))


def _load(options: ProjectOptions) -> Project:
    try:
        return load_project(options)
    except InvalidStackFile as error:
        command = f"pyswarm down --name {load_project_name(options)}"
        alternative = f"`{command}` reads no files, and removes the services of all profiles."
        raise InvalidStackFile(error.message, remedy=f"{error.remedy}\n{alternative}".lstrip()) from error


async def _down(settings: Settings, removal: _Removal) -> list[str]:
    """Remove the stack; or change nothing, and return the written files that the user must first agree to discard."""
    stack, project = removal.stack, removal.project
    async with connect(settings) as client:
        rows = await client.services(stack=stack, one_offs=True)
        inactive = {stack_service_name(stack, key) for key in project.inactive_services} if project else set()
        remaining = [row for row in rows if row.spec.name in inactive]
        removed = [row for row in rows if row.spec.name not in inactive]
        if project is not None and not removal.is_named:
            check_own(project, [row.spec for row in removed])
        specs = [row.spec for row in removed]
        volumes = deletable_volumes(
            await list_stack_volumes(client, stack), project, removed=specs, remaining=[row.spec for row in remaining]
        )
        services = [row.service for row in removed]
        check_timeout(services, removal.timeout)
        writes, notices = Writes() if removal.discard_writes else await describe_writes(client, services)
        if removal.volumes:
            echo_warnings(
                f"volume {name} is not deleted, because its name does not start with {stack}_: "
                f"an admin can run `pyswarm volume rm {name}` on its node"
                for name in unlisted_volumes(stack, specs)
            )
            echo_warnings(
                f"cluster volume {name} is not deleted: if nothing needs its data, run `pyswarm volume rm {name}`"
                for name in cluster_volumes(stack, specs)
            )
        if removal.dry_run:
            _echo_plan(removal, removed, volumes)
            echo_warnings([*notices, describe_loss(writes)] if writes else notices)
            return []
        if writes:
            return list(writes)
        echo_warnings(notices)
        await _remove_services(client, stack, removed, is_all=not remaining)
        for row in remaining:
            click.echo(f"Service {row.spec.name} is kept: its profile is not active")
        if removal.images or removal.volumes:
            # An `up` that has failed or did not wait leaves seed images, which hold the uploaded data.
            only = None if removal.images else partial(is_seed_image, stack)
            for image in await remove_stack_images(client, stack, only=only):
                click.echo(f"Removing image {image}")
        if removal.volumes:
            if volumes or any(has_writable_folder(spec.task_template) for spec in specs):
                click.echo(f"Any kept files stay until they expire: `pyswarm volume kept ls --filter stack={stack}`.")
            await _remove_volumes(client, stack, volumes, declared_names(project) if project else set())
        elif volumes:
            click.echo("Data is kept, and the next `pyswarm up` uses it again:")
            for volume in volumes:
                click.echo(f"  {_describe(volume)}")
            click.echo("To delete it, run this command again with --volumes.")
    return []


def _echo_plan(removal: _Removal, removed: Sequence[ServiceRow], volumes: Sequence[StackVolume]) -> None:
    lines = [f"remove  service {row.spec.name}" for row in removed]
    lines += [f"{'delete' if removal.volumes else 'keep  '}  {_describe(volume)}" for volume in volumes]
    lines += ["remove  the project's images"] if removal.images else []
    click.echo("\n  ".join((f"Plan for stack {removal.stack}:", *lines)) if lines else "Nothing would be removed.")


async def _remove_services(client: ControlClient, stack: str, rows: Sequence[ServiceRow], *, is_all: bool) -> None:
    """Wait until the tasks on live nodes have stopped. Networks and secrets go with the stack's last service."""
    listing = await client.tasks(service_ids=[row.service.id for row in rows]) if rows else TaskList((), {}, {}, {})
    if is_all:
        try:
            echo_changes(await client.remove_stack(stack))
        except NotFound:
            # Not an error: a teardown script need not know whether the stack exists.
            echo_stderr(f"Stack {stack} has no services.")
    else:
        for row in rows:
            await client.remove_service(row.service.id)
            click.echo(f"Removing service {row.spec.name}")
    await wait_for_stop(client, listing)


async def wait_for_stop(client: ControlClient, listing: TaskList) -> None:
    """Wait until these tasks have stopped, except on nodes that are down."""
    lost = {node.id for node in listing.nodes.values() if node.status.state is NodeState.DOWN}
    unreachable = {task.node_id for task in listing.tasks if task.node_id in lost and not task.state.is_terminal}
    echo_warnings(
        f"node {listing.hostname(node_id)} is down: any tasks that still run there are stopped when it returns"
        for node_id in sorted(unreachable)
    )
    await wait_until_stopped(
        client, [task.id for task in listing.tasks if task.node_id not in lost], notify=echo_stderr
    )
    echo_warnings(await kept_warnings(client, listing))


async def _remove_volumes(
    client: ControlClient, stack: str, volumes: Sequence[StackVolume], declared: set[str]
) -> None:
    problems = []
    for result in await remove_stack_volumes(client, stack, volumes, declared=declared) if volumes else ():
        if result.error:
            problems.append(f"failed to delete {_describe(result.volume)}: {result.error}")
        elif result.is_spared:
            click.echo(f"Kept {_describe(result.volume)}: the project did not create it")
        else:
            click.echo(f"Deleted {_describe(result.volume)}")
        echo_warnings([result.note] if result.note else [])
    if problems:
        raise FailedPrecondition("\n".join(problems), remedy="Run the command again when the cause is fixed.")


def _describe(volume: StackVolume) -> str:
    return escape_line(f"volume {volume.name} on {volume.node_name}{', which is down' if volume.is_node_lost else ''}")
