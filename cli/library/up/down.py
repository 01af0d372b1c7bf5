"""`down`: remove a Compose project's services and networks, and on request its data and images."""

import shlex
from collections.abc import Iterator, Sequence

from msgspec import Struct

from pyswarm.cli import notices
from pyswarm.cli.client.builds.remote_build import remove_stack_images
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import StackVolume, list_stack_volumes, remove_stack_volumes
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, load_project_name
from pyswarm.cli.library.projects.mounts.volume_contents import is_seed_image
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
from pyswarm.cli.library.up.stopping import wait_for_stop
from pyswarm.cli.library.up.written_files import Writes, describe_writes
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.cli.view.services.stack_changes import change_lines
from pyswarm.cli.view.table import SHORT_ID
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.storage.folder_volumes import COPY_DAYS, is_folder_volume, restore_command
from pyswarm.common.rules.storage.kept_files import has_writable_folder
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidStackFile, NotFound, Remedy
from pyswarm.proto.model.spec import ServiceSpec, images_of


class Removal(Struct, frozen=True, kw_only=True):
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


class _Targets(Struct, frozen=True, kw_only=True):
    """What a `Removal` applies to in the cluster."""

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


class DownPlan(Struct, frozen=True, kw_only=True):
    """`losses` are the files that the user must agree to discard, with a line for each task."""

    removal: Removal
    targets: _Targets
    warnings: Sequence[str]
    losses: Sequence[str]

    @property
    def undecided_folders(self) -> Sequence[StackVolume]:
        return self.targets.folders if self.removal.folders is None else ()


class DownResult(Struct, frozen=True, kw_only=True):
    """The names of the removed services, and the project's volumes that were deleted or still exist."""

    services: Sequence[str]
    deleted_volumes: Sequence[StackVolume]
    kept_volumes: Sequence[StackVolume]


async def plan_down(client: ControlClient, removal: Removal) -> DownPlan:
    targets = await _find_targets(client, removal)
    services = [row.service for row in targets.rows]

    losses, warnings = Writes() if removal.discard_writes else await describe_writes(client, services)
    if removal.volumes:
        warnings = [*_undeletable(removal.stack, targets.specs), *warnings]
    return DownPlan(removal=removal, targets=targets, warnings=warnings, losses=losses)


async def take_down(client: ControlClient, plan: DownPlan, progress: Progress) -> DownResult:
    """Carry out a plan that leaves no question. The services go first, as their tasks use the images and volumes."""
    has_questions = plan.losses or plan.undecided_folders
    assert not has_questions, "the caller has asked, and planned again with the answers"
    removal, targets = plan.removal, plan.targets
    stack = removal.stack
    notices.warn_each(plan.warnings)

    await _remove_services(client, stack, targets.rows, progress, is_all=not targets.remaining)
    if not removal.keys:
        for spec in targets.remaining:
            progress.step(f"Service {spec.name} is kept: its profile is not active")
    elif targets.remaining and not targets.rows:
        notices.note(escape_line(f"Stack {stack} has no service {', '.join(removal.keys)}."))

    if removal.images or removal.volumes:
        await _remove_images(client, removal, targets.specs, progress)

    may_have_kept_files = targets.volumes or any(has_writable_folder(spec.task_template) for spec in targets.specs)
    if removal.volumes and may_have_kept_files:
        progress.step(f"Any saved files stay until they expire: `pyswarm data ls {stack}`.")

    selected = [volume for volume in targets.volumes if _is_deleted(volume, removal, targets)]
    return DownResult(
        services=[spec.name for spec in targets.specs],
        deleted_volumes=await _remove_volumes(client, stack, selected, targets.declared, progress),
        kept_volumes=[volume for volume in targets.volumes if volume not in selected],
    )


def down_plan_text(plan: DownPlan) -> str:
    removal, targets = plan.removal, plan.targets
    lines = [f"remove  service {row.spec.name}" for row in targets.rows]

    for volume in targets.volumes:
        if not removal.volumes:
            lines.append(f"keep    {describe_volume(volume)}")
        elif volume in targets.folders:
            condition = " if you agree" if removal.folders is None else ""
            lines.append(f"delete  {describe_volume(volume)}{condition}, and retain a copy")
        else:
            lines.append(f"delete  {describe_volume(volume)}")

    if removal.images:
        whose = "these services'" if removal.keys else "the project's"
        lines.append(f"remove  {whose} images")

    title = f"Plan for stack {removal.stack}:"
    return "\n  ".join((title, *lines)) if lines else "Nothing would be removed."


def load_for_removal(options: ProjectOptions) -> Project:
    try:
        return load_project(options)
    except InvalidStackFile as error:
        command = shlex.join(("pyswarm", "down", "--name", load_project_name(options), *options.services))
        extent = "" if options.services else ", and removes the services of all profiles"
        alternative = f"`{command}` reads no files{extent}."
        raise InvalidStackFile(
            error.message, remedy=Remedy(*error.remedy_parts, "\n" * bool(error.remedy), alternative)
        ) from error


async def _find_targets(client: ControlClient, removal: Removal) -> _Targets:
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


def _is_deleted(volume: StackVolume, removal: Removal, targets: _Targets) -> bool:
    """Compose would not delete a project's folders, so those need the user's consent besides `--volumes`."""
    if volume in targets.folders:
        return bool(removal.folders)
    return removal.volumes


def _removed_services(removal: Removal, rows: Sequence[ServiceRow]) -> list[ServiceRow]:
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


def _named_services(removal: Removal, rows: Sequence[ServiceRow]) -> Iterator[str]:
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
            f"an admin can run `pyswarm volume rm --node NODE {name}`"
        )
    for name in cluster_volumes(stack, specs):
        yield f"cluster volume {name} is not deleted: if nothing needs its data, run `pyswarm volume rm {name}`"


async def _remove_images(
    client: ControlClient, removal: Removal, specs: Sequence[ServiceSpec], progress: Progress
) -> None:
    stack = removal.stack
    used = {build_name_of(image) for spec in specs for image in images_of(spec.task_template)}

    def is_removed(image: str) -> bool:
        is_selected = not removal.keys or build_name_of(image) in used
        # An `up` that has failed or did not wait leaves seed images, which hold the uploaded data.
        return is_selected and (removal.images or is_seed_image(stack, image))

    for image in await remove_stack_images(client, stack, only=is_removed):
        progress.step(f"Removing image {image}")


async def _remove_services(
    client: ControlClient, stack: str, rows: Sequence[ServiceRow], progress: Progress, *, is_all: bool
) -> None:
    """Wait until the tasks on live nodes have stopped. Networks and secrets go with the stack's last service."""
    listing = await client.tasks(service_ids=[row.service.id for row in rows]) if rows else TaskList((), {}, {}, {})
    if is_all:
        try:
            for line in change_lines(await client.remove_stack(stack)):
                progress.step(line)
        except NotFound:
            # Not an error: a teardown script need not know whether the stack exists.
            notices.note(f"Stack {stack} has no services.")
    else:
        for row in rows:
            await client.remove_service(row.service.id)
            progress.step(f"Removing service {row.spec.name}")
    await wait_for_stop(client, listing)


async def _remove_volumes(
    client: ControlClient, stack: str, volumes: Sequence[StackVolume], declared: set[str], progress: Progress
) -> list[StackVolume]:
    """Return those that were deleted."""
    results = await remove_stack_volumes(client, stack, volumes, declared=declared) if volumes else []
    problems = []
    for result in results:
        if result.error:
            volume = result.volume._replace(is_node_lost=False)  # the error says so
            problems.append(f"failed to delete {describe_volume(volume)}: {result.error}")
        elif result.is_spared:
            progress.step(f"Kept {describe_volume(result.volume)}: the project did not create it")
        else:
            progress.step(f"Deleted {describe_volume(result.volume)}")
        if result.copy_id:
            command = escape_line(restore_command(result.copy_id[:SHORT_ID]))
            progress.step(f"  A copy is saved for up to {COPY_DAYS} days. To bring it back: {command}")
        notices.warn_each([result.note] if result.note else [])
    if problems:
        raise FailedPrecondition("\n".join(problems), remedy="Run the command again when the cause is fixed.")
    return [result.volume for result in results if not result.is_spared]


def describe_volume(volume: StackVolume) -> str:
    return escape_line(f"volume {volume.name} on {volume.node_name}{', which is down' if volume.is_node_lost else ''}")
