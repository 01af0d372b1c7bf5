"""What a release asks of the nodes that hold a project's writable folders (pure).

A task merges its version's files into such a folder when it starts (agent_runtime/volume/merge). Every request can be
repeated, so a new leader simply sends it again.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum

from msgspec import Struct

from pyswarm.common.specs.storage.image_mounts import folders_without_image, merges_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState


class FolderAction(Enum):
    READ = "read"
    FORGET_ORDER = "forget order"
    """The next task merges its files, even if later ones were merged before."""
    UNDO_FIRST_MERGE = "undo first merge"
    """The next task that brings no files takes back what was merged."""


class FolderRequest(Struct, frozen=True):
    action: FolderAction
    volume: str
    subpath: str = ""


class FolderAnswer(Struct, frozen=True):
    """The answers of all nodes that have the volume. `images` are the last that they have merged, by subpath."""

    images: Mapping[str, frozenset[str]] = {}
    awaits_undo: bool = False
    error: str = ""


FolderAnswers = Mapping[FolderRequest, FolderAnswer]


def undo_requests(first_merges: Iterable[tuple[str, str]]) -> list[FolderRequest]:
    return [FolderRequest(FolderAction.UNDO_FIRST_MERGE, volume, subpath) for volume, subpath in sorted(first_merges)]


def order_requests(specs: Sequence[ServiceSpec], stale_volumes: Collection[str]) -> list[FolderRequest]:
    """A node then forgets which files it has, so only the stage that merges into a volume may ask for that."""
    volumes = {volume for spec in specs for volume, _ in merges_of(spec.task_template) if volume in stale_volumes}
    return [FolderRequest(FolderAction.FORGET_ORDER, volume) for volume in sorted(volumes)]


def repair_folders(
    snapshot: Snapshot, services: Sequence[Service], first_merges: Collection[tuple[str, str]], answers: FolderAnswers
) -> tuple[list[FolderRequest], list[Service]]:
    """Return the requests that the repair after an undo needs, and the services to restart once all are answered.

    A new step may have merged its files into a folder whose other services were not updated yet.
    """
    servers = [service for service in services if not service.spec.mode.is_job]
    volumes = {volume for service in servers for volume, _ in merges_of(service.spec.task_template)}
    reads = {volume: FolderRequest(FolderAction.READ, volume) for volume in sorted(volumes)}
    undos = undo_requests(first_merges)
    requests = [*reads.values(), *undos]
    if not all(request in answers for request in requests):
        return requests, []

    unrestored = {(r.volume, r.subpath) for r in undos if answers[r].awaits_undo and r.subpath in answers[r].images}
    restarted = []
    for service in servers:
        merges = merges_of(service.spec.task_template)
        stale = sorted(
            {v for (v, sub), image in merges.items() if answers[reads[v]].images.get(sub, {image}) != {image}}
        )
        if stale and _runs_with(snapshot, service, merges):
            requests += (FolderRequest(FolderAction.FORGET_ORDER, volume) for volume in stale)
            restarted.append(service)
        elif unrestored & folders_without_image(service.spec.task_template):
            restarted.append(service)
    return requests, restarted


def _runs_with(snapshot: Snapshot, service: Service, merges: Mapping[tuple[str, str], str]) -> bool:
    running = (task for task in snapshot.tasks_of_service(service.id) if task.state is TaskState.RUNNING)
    return any(
        merges_of(revision.task_template) == merges for revision in filter(None, map(snapshot.revision_of, running))
    )
