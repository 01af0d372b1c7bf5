"""`pyswarm down`: remove a Compose project's services and networks, and on request its data and images."""

import shlex
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.builds.remote_build import remove_stack_images
from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import run
from pyswarm.cli.client.storage.stack_volumes import StackVolume, list_stack_volumes, remove_stack_volumes
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.compose.options import check_timeout, discard_writes_option, project_options, timeout_option
from pyswarm.cli.commands.confirmation import ask, has_terminal, yes_option
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, load_project_name
from pyswarm.cli.library.projects.mounts.paths import display_path
from pyswarm.cli.library.projects.mounts.volume_contents import is_seed_image
from pyswarm.cli.library.projects.mounts.volume_names import path_of_volume
from pyswarm.cli.library.projects.running.members import members_of
from pyswarm.cli.library.projects.selection import build_name_of
from pyswarm.cli.library.projects.volumes.external_volumes import (
    cluster_volumes,
    declared_names,
    deletable_volumes,
    unlisted_volumes,
    volumes_of_services,
)
from pyswarm.cli.library.projects.volumes.takeover import check_own
from pyswarm.cli.library.stacks.compose_files import echo_changes
from pyswarm.cli.library.up.written_files import Writes, confirm_discarding, describe_loss, describe_writes
from pyswarm.cli.library.volumes.kept_warnings import kept_warnings
from pyswarm.cli.library.waits.tasks import wait_until_stopped
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.table import SHORT_ID
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.storage.folder_volumes import COPY_DAYS, is_folder_volume, restore_command
from pyswarm.common.rules.storage.kept_files import has_writable_folder
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidStackFile, NotFound
from pyswarm.proto.model.spec import ServiceSpec, images_of
from pyswarm.proto.model.states import NodeState


class _Removal(Struct, frozen=True, kw_only=True):
    """`project` is None if only a name was given. `is_named` is true if the user gave the name.

    `keys` are the services that the user has named. `folders` says whether `volumes` includes the project's folders;
    it is None until the user has decided.
    """

    stack: str
    project: Project | None
    keys: Sequence[str]
    is_named: bool
    folders: bool | None
    volumes: bool
    images: bool
    discard_writes: bool
    dry_run: bool
    timeout: int | None


class _Targets(Struct, frozen=True, kw_only=True):
    """What a `_Removal` applies to in the cluster."""

    rows: Sequence[ServiceRow]
    """The services to remove."""
    remaining: Sequence[ServiceSpec]
    """The stack's other services."""
    volumes: Sequence[StackVolume]
    """Those that `--volumes` may delete."""
    folders: Sequence[StackVolume]
    """Those of `volumes` that hold the project's folders."""
    declared: set[str]
    """The names of the volumes that the project's files declare."""

    @property
    def specs(self) -> list[ServiceSpec]:
        return [row.spec for row in self.rows]


class _Questions(NamedTuple):
    writes: Sequence[str] = ()
    folders: Sequence[StackVolume] = ()


@click.command(
    cls=Command,
    help="Remove the services and networks of a Compose project. Its data stays unless asked. With SERVICE, remove "
    "only that service and those that depend on it.",
)
@project_options
@click.option(
    "-v", "--volumes", is_flag=True, help="Also delete the project's volumes; of its folders, a copy is saved"
)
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
@click.argument("services", metavar="[SERVICE...]", nargs=-1)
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
    services: tuple[str, ...],
) -> None:
    # As in Compose, a name alone selects the whole stack, whatever files the current folder has.
    is_name_only = bool(project_options.name) and project_options == ProjectOptions(name=project_options.name)
    project = None if is_name_only else _load(replace(project_options, services=services))
    stack = project_options.name if project is None else project.name

    asks_about_folders = volumes and not yes and has_terminal()
    removal = _Removal(
        stack=stack,
        project=project,
        keys=services,
        is_named=bool(project_options.name),
        folders=None if asks_about_folders else volumes,
        volumes=volumes,
        images=rmi is not None,
        discard_writes=discard_writes or yes or volumes,
        dry_run=dry_run,
        timeout=timeout,
    )

    while questions := run(_down(settings, removal)):
        if questions.writes:
            confirm_discarding(questions.writes)
            removal = replace(removal, discard_writes=True)
        if questions.folders:
            removal = replace(removal, folders=_confirm_removing(stack, questions.folders))


def _confirm_removing(stack: str, folders: Sequence[StackVolume]) -> bool:
    echo_stderr("These volumes hold what programs wrote into the project's folders, which Compose would not delete:")
    for volume in folders:
        path = path_of_volume(stack, volume.name)
        echo_stderr(f"  {display_path(path[0])}: {_describe(volume)}" if path else f"  {_describe(volume)}")
    return ask(f"Delete them too, and retain a copy for up to {COPY_DAYS} days?")


def _load(options: ProjectOptions) -> Project:
    try:
        return load_project(options)
    except InvalidStackFile as error:
        command = shlex.join(("pyswarm", "down", "--name", load_project_name(options), *options.services))
        extent = "" if options.services else ", and removes the services of all profiles"
        alternative = f"`{command}` reads no files{extent}."
        raise InvalidStackFile(error.message, remedy=f"{error.remedy}\n{alternative}".lstrip()) from error


async def _down(settings: Settings, removal: _Removal) -> _Questions | None:
    """Remove the services; or change nothing, and return what the user must first be asked."""
    async with connect(settings) as client:
        targets = await _find_targets(client, removal)
        services = [row.service for row in targets.rows]
        check_timeout(services, removal.timeout)

        writes, notices = Writes() if removal.discard_writes else await describe_writes(client, services)
        if removal.volumes:
            notices = [*_undeletable(removal.stack, targets.specs), *notices]

        if removal.dry_run:
            _echo_plan(removal, targets)
            echo_warnings([*notices, describe_loss(writes)] if writes else notices)
            return None

        undecided_folders = targets.folders if removal.folders is None else ()
        if writes or undecided_folders:
            return _Questions(writes, undecided_folders)

        echo_warnings(notices)
        await _remove_targets(client, removal, targets)
    return None


async def _find_targets(client: ControlClient, removal: _Removal) -> _Targets:
    stack = removal.stack
    project = removal.project

    rows = await client.services(stack=stack, one_offs=True)
    removed = _removed_services(removal, rows)
    removed_specs = [row.spec for row in removed]
    remaining = [row.spec for row in rows if row not in removed]

    existing = await list_stack_volumes(client, stack)
    volumes = deletable_volumes(existing, project, removed=removed_specs, remaining=remaining)
    if removal.keys:
        volumes = volumes_of_services(volumes, removed_specs, project, removal.keys)

    declared = declared_names(project) if project else set()
    folders = [
        volume for volume in volumes if is_folder_volume(volume.name, stack=stack) and volume.name not in declared
    ]
    return _Targets(rows=removed, remaining=remaining, volumes=volumes, folders=folders, declared=declared)


async def _remove_targets(client: ControlClient, removal: _Removal, targets: _Targets) -> None:
    """The services go first, because their tasks use the images and the volumes."""
    stack = removal.stack

    await _remove_services(client, stack, targets.rows, is_all=not targets.remaining)
    if not removal.keys:
        for spec in targets.remaining:
            click.echo(f"Service {spec.name} is kept: its profile is not active")
    elif targets.remaining and not targets.rows:
        echo_stderr(escape_line(f"Stack {stack} has no service {', '.join(removal.keys)}."))

    if removal.images or removal.volumes:
        await _remove_images(client, removal, targets.specs)

    may_have_kept_files = targets.volumes or any(has_writable_folder(spec.task_template) for spec in targets.specs)
    if removal.volumes and may_have_kept_files:
        click.echo(f"Any saved files stay until they expire: `pyswarm data ls {stack}`.")

    deleted = [volume for volume in targets.volumes if _is_deleted(volume, removal, targets)]
    await _remove_volumes(client, stack, deleted, targets.declared)
    _echo_kept(removal, [volume for volume in targets.volumes if volume not in deleted])


def _is_deleted(volume: StackVolume, removal: _Removal, targets: _Targets) -> bool:
    """Compose would not delete a project's folders, so those need the user's consent besides `--volumes`."""
    if volume in targets.folders:
        return bool(removal.folders)
    return removal.volumes


def _removed_services(removal: _Removal, rows: Sequence[ServiceRow]) -> list[ServiceRow]:
    """Return the named services and, as Compose does, their dependents; without names, all of the active profiles."""
    stack, project = removal.stack, removal.project
    if removal.keys:
        named = set(_named_services(removal, rows))
        specs = [row.spec for row in rows]
        removed = [row for row in rows if named & with_dependencies(specs, [row.spec.name])]
    else:
        inactive = {stack_service_name(stack, key) for key in project.inactive_services} if project else set()
        removed = [row for row in rows if row.spec.name not in inactive]
    if project is not None and not removal.is_named:
        check_own(project, [row.spec for row in removed])
    return removed


def _named_services(removal: _Removal, rows: Sequence[ServiceRow]) -> Iterator[str]:
    stack, project = removal.stack, removal.project
    owners = running_services(project) if project else {}
    names = {key: stack_service_name(stack, owner) for key, owner in owners.items()}
    names |= {member.key: member.row.spec.name for member in members_of(stack, rows)}
    for key in removal.keys:
        # Without files, a misspelt service looks like one that is already removed.
        if project is not None and key not in names:
            remedy = did_you_mean(key, names) or "`pyswarm compose ps` lists the services."
            raise NotFound(f"no such service: {key}", remedy=remedy)
        yield names.get(key, stack_service_name(stack, key))


def _undeletable(stack: str, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    for name in unlisted_volumes(stack, specs):
        yield (
            f"volume {name} is not deleted, because its name does not start with {stack}_: "
            f"an admin can run `pyswarm volume rm {name}` on its node"
        )
    for name in cluster_volumes(stack, specs):
        yield f"cluster volume {name} is not deleted: if nothing needs its data, run `pyswarm volume rm {name}`"


def _echo_plan(removal: _Removal, targets: _Targets) -> None:
    lines = [f"remove  service {row.spec.name}" for row in targets.rows]

    for volume in targets.volumes:
        if not removal.volumes:
            lines.append(f"keep    {_describe(volume)}")
        elif volume in targets.folders:
            condition = " if you agree" if removal.folders is None else ""
            lines.append(f"delete  {_describe(volume)}{condition}, and retain a copy")
        else:
            lines.append(f"delete  {_describe(volume)}")

    if removal.images:
        whose = "these services'" if removal.keys else "the project's"
        lines.append(f"remove  {whose} images")

    title = f"Plan for stack {removal.stack}:"
    click.echo("\n  ".join((title, *lines)) if lines else "Nothing would be removed.")


def _echo_kept(removal: _Removal, volumes: Sequence[StackVolume]) -> None:
    if not volumes:
        return
    click.echo("Data is kept, and the next `pyswarm up` uses it again:")
    for volume in volumes:
        click.echo(f"  {_describe(volume)}")
    if not removal.keys:  # only a deployed service tells all its volumes
        click.echo(f"To delete it, run this command again with {'--yes' if removal.volumes else '--volumes'}.")


async def _remove_images(client: ControlClient, removal: _Removal, specs: Sequence[ServiceSpec]) -> None:
    stack = removal.stack
    used = {build_name_of(image) for spec in specs for image in images_of(spec.task_template)}

    def is_removed(image: str) -> bool:
        is_selected = not removal.keys or build_name_of(image) in used
        # An `up` that has failed or did not wait leaves seed images, which hold the uploaded data.
        return is_selected and (removal.images or is_seed_image(stack, image))

    for image in await remove_stack_images(client, stack, only=is_removed):
        click.echo(f"Removing image {image}")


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
            volume = result.volume._replace(is_node_lost=False)  # the error says so
            problems.append(f"failed to delete {_describe(volume)}: {result.error}")
        elif result.is_spared:
            click.echo(f"Kept {_describe(result.volume)}: the project did not create it")
        else:
            click.echo(f"Deleted {_describe(result.volume)}")
        if result.copy_id:
            command = escape_line(restore_command(result.copy_id[:SHORT_ID]))
            click.echo(f"  A copy is saved for up to {COPY_DAYS} days. To bring it back: {command}")
        echo_warnings([result.note] if result.note else [])
    if problems:
        raise FailedPrecondition("\n".join(problems), remedy="Run the command again when the cause is fixed.")


def _describe(volume: StackVolume) -> str:
    return escape_line(f"volume {volume.name} on {volume.node_name}{', which is down' if volume.is_node_lost else ''}")
