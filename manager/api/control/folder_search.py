"""Find the node that has the content of a host folder, before the first task writes that folder elsewhere.

The services of a project have what `up` has found in their labels. core/volumes/host_folders.py reads both.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import cast

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import project_stack, shared_folders
from pyswarm.manager.api.caller import in_callers_thread
from pyswarm.manager.api.explain.host_folders import found_folders, history_of, paths_to_survey
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.objects import HostFolder, Service
from pyswarm.proto.model.spec import ServiceSpec, TaskSpec, mounts_of
from pyswarm.proto.model.states import FolderState
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.needs_pb2 import PathQueryResult

Answers = Mapping[str, PathQueryResult]
Survey = Callable[[Mapping[str, Collection[str]]], Awaitable[Answers]]
"""`PathQueries.survey`."""


async def search_folders(
    survey: Survey | None, snapshot: Snapshot, messages: Iterable[types_pb2.ServiceSpec]
) -> Answers:
    """Ask the nodes, unless the folders of these specs are known."""
    # The message has the same fields as the model type, and most specs need not be decoded again.
    with_mounts = [message for message in messages if mounts_of(cast("TaskSpec", message.task_template))]
    if survey is None or not with_mounts:
        return {}

    specs = (from_message(message, ServiceSpec) for message in with_mounts)
    paths_of = await in_callers_thread(paths_to_search, snapshot, specs)
    return await survey(paths_of) if paths_of else {}


def paths_to_search(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> dict[str, set[str]]:
    """Return the paths to ask each node about, by its id (pure)."""
    if not can_store(snapshot, "Service.found_folders"):
        return {}
    return paths_to_survey(snapshot, [spec for spec in specs if _new_folders(snapshot, spec)])


def with_found_folders(snapshot: Snapshot, plan: Plan, answers: Answers) -> Plan:
    """Return the plan with what the nodes have answered stored in the services that it writes (pure)."""

    def with_folders(change: Change) -> Change:
        if isinstance(change, Create | Update) and isinstance(service := change.object, Service):
            return type(change)(_with_folders(snapshot, service, answers))
        return change

    return replace(plan, changes=tuple(map(with_folders, plan.changes))) if answers else plan


def _with_folders(snapshot: Snapshot, service: Service, answers: Answers) -> Service:
    if not (paths := _new_folders(snapshot, service.spec)):
        return service
    results = found_folders(snapshot, [service.spec], answers)
    fullest = (from_message(result.folder, HostFolder) for result in results if not result.is_uniform)
    filled = (folder for folder in fullest if folder.path in paths and folder.state is FolderState.FILLED)
    return replace(service, found_folders=tuple(filled))


def _new_folders(snapshot: Snapshot, spec: ServiceSpec) -> list[str]:
    return [path for path in _written_folders(spec) if not history_of(snapshot, spec).was_used(path)]


def _written_folders(spec: ServiceSpec) -> frozenset[str]:
    if project_stack(spec):
        return frozenset()
    return host_data_paths(spec.task_template).intersection(shared_folders(spec))
