"""Report the files that nodes have kept while a command replaced or removed tasks.

Nodes are asked only about tasks with writable folders or replaced image mounts. Sets are matched by their tasks, so
no clocks are compared.
"""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.node_storage import query_nodes
from pyswarm.cli.library.projects.deployed_mounts import fetch_deployed
from pyswarm.cli.records import TaskList
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.node_support.agent_features import KEPT_FILES
from pyswarm.common.rules.storage.kept_files import (
    DISCARDED,
    RETENTION_DAYS,
    SHIPPED,
    describe_kept,
    describe_paths,
    has_writable_folder,
)
from pyswarm.common.specs.storage.image_mounts import folders_without_image, has_writable_image_mount, merges_of
from pyswarm.common.values.human import human_duration
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import STACK_LABEL, Node, Revision, Service, Task
from pyswarm.proto.model.spec import TaskSpec, mounts_of
from pyswarm.proto.model.states import MountType, NodeState, TaskState
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet

_SETS_MAX: Final = 5
_QUERY_SECONDS: Final = 5.0
_NO_TASKS: Final = TaskList((), {}, {}, {})


@asynccontextmanager
async def warning_about_kept_files(client: ControlClient, services: Iterable[Service]) -> AsyncIterator[None]:
    """Warn after a block that rolls these services back and waits for them, also if it fails."""
    ids = [service.id for service in services if _may_keep_files(service)]
    before = await client.tasks(service_ids=ids) if ids else _NO_TASKS
    try:
        yield
    except SwarmError:
        await warn_after_failure(client, before)
        raise
    if ids:
        after = await client.tasks(service_ids=ids)
        await _warn_after_rollback(client, before, after)


async def warn_after_failure(client: ControlClient, before: TaskList, *, stack: str = "") -> None:
    """Warn about the services of `before`, or about a stack. The command's own error matters more than one of this."""
    if stack or before.tasks:
        try:
            after = await client.tasks(service_ids=() if stack else list(before.services), stack=stack)
        except SwarmError:
            after = _NO_TASKS  # `kept_warnings` reports the managers' failure
        await _warn_after_rollback(client, before, after)


async def kept_warnings(client: ControlClient, before: TaskList, after: TaskList = _NO_TASKS) -> list[str]:
    """Return warnings about a program's files that were kept between two listings of the same services' tasks.

    The other sets are the normal results of a deploy, and are printed as plain lines.
    """
    ended = _ended_with_files(before, after)
    started = _started_with_folders(before, after)
    node_ids = {task.node_id for task in (*ended, *started)}
    sets, query_warnings = await _query(client, _able_to_answer(node_ids, {**before.nodes, **after.nodes}))

    ended_ids = {task.id for task in ended}
    started_ids = {task.id for task in started}
    for kept in sets:
        # Shipped files are kept when a task ends, and a folder's files when a new task merges.
        task_ids = ended_ids if kept.reason == SHIPPED else started_ids
        if kept.quiet_task_id in task_ids:
            notices.note(_previous_files_line(kept))

    programs_sets = [
        kept for kept in sets if kept.task_id in started_ids or (kept.task_id in ended_ids and kept.reason == DISCARDED)
    ]
    return [*query_warnings, *_describe_sets(programs_sets)]


def _may_keep_files(service: Service) -> bool:
    """Whether a node may keep files when the service changes between its current and its previous version."""
    templates = [spec.task_template for spec in (service.spec, service.previous_spec) if spec]
    return any(has_writable_folder(template) or _mounted_images(template) for template in templates)


async def _warn_after_rollback(client: ControlClient, before: TaskList, after: TaskList) -> None:
    warnings = await kept_warnings(client, before, after)
    warnings += await _unrestored_folders(client, before, after)
    notices.warn_each(warnings)


def _ended_with_files(before: TaskList, after: TaskList) -> list[Task]:
    """Return the tasks that have ended, and had a private copy of a folder or an image that no task mounts now."""
    unended = [task for task in after.tasks if not task.state.is_terminal]
    unended_ids = {task.id for task in unended}
    still_mounted = {
        image for revision in _revisions_of(unended, after) for image in _mounted_images(revision.task_template)
    }

    def has_files_to_keep(template: TaskSpec) -> bool:
        return has_writable_image_mount(template) or not _mounted_images(template) <= still_mounted

    with_files = _tasks_with(has_files_to_keep, before)
    return [task for task in with_files if not task.state.is_terminal and task.id not in unended_ids]


def _started_with_folders(before: TaskList, after: TaskList) -> list[Task]:
    """Return the new tasks whose start may have merged files into a folder, or undone a merge."""

    def has_folder(template: TaskSpec) -> bool:
        return has_writable_folder(template) or bool(folders_without_image(template))

    earlier_ids = {task.id for task in before.tasks}
    return [task for task in _tasks_with(has_folder, after) if task.id not in earlier_ids]


def _able_to_answer(node_ids: Iterable[str], nodes: Mapping[str, Node]) -> list[str]:
    known = (nodes[node_id] for node_id in node_ids if node_id in nodes)
    return [
        node.id for node in known if node.status.state is NodeState.READY and KEPT_FILES in node.description.features
    ]


def _previous_files_line(kept: KeptFileSet) -> str:
    files = f"{describe_paths(kept)} of {kept.service}:{kept.target}"
    if kept.reason != SHIPPED:  # after an undo, this tells the failed version from the one before it
        files += f" (in place for {human_duration(kept.run_seconds).lower()})"
    return escape_line(f"Kept the previous {files}: pyswarm data restore {kept.id}")


def _describe_sets(sets: Sequence[KeptFileSet]) -> list[str]:
    warnings = [
        f"{escape_line(describe_kept(kept))}. To fetch the files within {RETENTION_DAYS} days: "
        f"pyswarm data restore {escape_line(kept.id)}"
        for kept in sets[:_SETS_MAX]
    ]
    if len(sets) > _SETS_MAX:
        warnings.append(f"{len(sets) - _SETS_MAX} more sets of files were saved: `pyswarm data ls` lists them")
    return warnings


async def _unrestored_folders(client: ControlClient, before: TaskList, after: TaskList) -> list[str]:
    """Return warnings about the folders whose first merges were not undone."""
    places = _folders_no_longer_merged(before, after)
    if not places:
        return []

    stacks = {service.spec.labels.get(STACK_LABEL, "") for service in after.services.values()} - {""}
    for stack in stacks:
        try:
            mounts = await fetch_deployed(client, stack)
        except SwarmError as error:
            return [f"failed to check that the files of stack {stack} were changed back: {error.message}"]
        # A node that has undone the merges no longer reports an image for the folder.
        places = {
            place: (volume, subpath)
            for place, (volume, subpath) in places.items()
            if (volume, subpath) in mounts.merged or volume in mounts.unanswered
        }

    return [
        f"the files in {escape_line(place)} were not changed back, because the previous version sent none there. "
        "Correct them in your folder, with any saved files that you need, and run `pyswarm up`."
        for place in sorted(places)
    ]


def _folders_no_longer_merged(before: TaskList, after: TaskList) -> dict[str, tuple[str, str]]:
    """Return the folders that got files during the command, and that are now mounted without any.

    The keys have the form `SERVICE:TARGET`, and the values are a volume and a subpath.
    """
    ended_earlier_ids = {task.id for task in before.tasks if task.state.is_terminal}
    merged: set[tuple[str, str]] = set()
    for listing in (before, after):
        recent = [task for task in listing.tasks if task.id not in ended_earlier_ids]
        for revision in _revisions_of(recent, listing):
            merged.update(merges_of(revision.task_template))

    current = [task for task in after.tasks if task.desired_state <= TaskState.RUNNING]
    return {
        f"{revision.service_name}:{mount.target}": (mount.source, mount.subpath)
        for revision in _revisions_of(current, after)
        for mount in mounts_of(revision.task_template)
        if not mount.merge_image and (mount.source, mount.subpath) in merged
    }


def _revisions_of(tasks: Iterable[Task], listing: TaskList) -> list[Revision]:
    return [listing.revisions[task.revision_id] for task in tasks if task.revision_id in listing.revisions]


def _mounted_images(task: TaskSpec) -> set[str]:
    return {mount.source for mount in mounts_of(task) if mount.type is MountType.IMAGE}


def _tasks_with(has_mount: Callable[[TaskSpec], bool], listing: TaskList) -> list[Task]:
    revision_ids = {id for id, revision in listing.revisions.items() if has_mount(revision.task_template)}
    return [task for task in listing.tasks if task.revision_id in revision_ids]


async def _query(client: ControlClient, node_ids: Collection[str]) -> tuple[list[KeptFileSet], list[str]]:
    """Return the nodes' sets, oldest first, and a warning if some may be missing."""
    if not node_ids:
        return [], []

    try:
        async with time_limit(_QUERY_SECONDS):
            reports, failures = await query_nodes(client.channel, list(node_ids), kept_files=True)
    except SwarmError as error:
        return [], _failure_warnings(error.message)
    except TimeoutError:
        return [], _failure_warnings("a node did not answer in time")

    sets = [kept for report in reports.values() for kept in report.kept_files.sets]
    sets.sort(key=lambda kept: kept.kept_at)
    first_failure = next((error.message for error in failures.values()), "")
    return sets, _failure_warnings(first_failure)


def _failure_warnings(cause: str) -> list[str]:
    return [f"failed to check for saved files ({cause}): `pyswarm data ls` lists them"] if cause else []
