"""Parse assignment messages: this node's tasks and their dependencies.

During a cluster upgrade, managers may request something that this node does not know yet, such as a new mount type.
Only that task is rejected; all others run.
"""

import zlib
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Any, Final

from msgspec import Struct

from pyswarm.common.log import get_logger
from pyswarm.common.upgrade_paths import unsupported_upgrade
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.proto.codec.messages import check_understood, from_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, NetworkViewUpdate
from pyswarm.proto.model.networks import FloatingAssignment, MetadataAccess
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.spec import PortConfig, TaskSpec
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.secrets.payloads import Template

log = get_logger(__name__)

SPEC_CACHE_SIZE = 256
"""How many task specs are cached for further tasks of the same service."""

KINDS: Final = tuple(member.name for member in pb.Assignment.DESCRIPTOR.oneofs_by_name["what"].fields)
"""The assignment kinds that this node supports; it announces them when it opens a session."""


def _payload_content(payload: pb.Payload) -> bytes:
    return Template(payload.data) if payload.is_template else payload.data


def _parse_retained_volume(volume: pb.RetainedVolume) -> str | RequiredVolume:
    return RequiredVolume(volume.service, volume.is_inherited) if volume.is_required else volume.service


DEPENDENCY_PARSERS: Final[Mapping[str, Callable[[Any], object]]] = {
    "payload": _payload_content,
    "volume": _parse_retained_volume,
    "image": lambda sources: sources,
    "logins": lambda image: tuple([from_message(login, Login) for login in image.logins]),
    "volume_job": lambda job: job,
    "prefetch": lambda pull: partial(_parse_task, pull.task),
    "depends_on": lambda dependencies: tuple(dependencies.service_ids),
    "floating": lambda assignment: from_message(assignment, FloatingAssignment),
}
"""The parser of each kind that is stored by id. `Agent` passes the result to that kind's store."""

_NETWORK_KINDS: Final = ("place", "network", "mesh")
"""The kinds that update the node's network; each depends on those before it."""


class AssignmentUpdate(Struct, frozen=True):
    """The content of one assignments message. `parse_errors` maps the id of each unparsable task to the reason."""

    is_complete: bool
    """Whether this is the complete set, so that anything not in it must be removed."""
    tasks: tuple[AcceptedTask, ...] = ()
    parse_errors: Mapping[str, str] = {}
    needs: Mapping[str, Mapping[str, object]] = {}
    """The dependencies, keyed by kind and id."""
    withdrawn: tuple[tuple[str, str], ...] = ()
    """The kind and id of each item to remove, in order: tasks first, then their dependencies."""
    networks: NetworkUpdate = NetworkUpdate()


def read_assignments(message: pb.AssignmentsMessage) -> AssignmentUpdate:
    """Raises FailedPrecondition for a message of the first release, which would read as "remove all tasks"."""
    if message.first_release_tasks:
        raise unsupported_upgrade("the leader")

    tasks: list[AcceptedTask] = []
    parse_errors: dict[str, str] = {}
    needs: dict[str, dict[str, object]] = {kind: {} for kind in DEPENDENCY_PARSERS}
    network_updates: dict[str, list[Any]] = {kind: [] for kind in _NETWORK_KINDS}
    for kind, item in _assigned(message):
        if kind == "task":
            try:
                tasks.append(_parse_task(item))
            except InvalidArgument as error:
                parse_errors[item.task.id] = f"{error.message}: this node runs an older version than the managers"
        elif kind in network_updates:
            network_updates[kind].append(item)
        else:
            needs[kind][item.id] = DEPENDENCY_PARSERS[kind](item)

    is_complete = message.type == pb.AssignmentsMessage.COMPLETE
    withdrawn = tuple((item.kind, item.id) for item in message.withdrawn)
    return AssignmentUpdate(
        is_complete=is_complete,
        tasks=tuple(tasks),
        parse_errors=parse_errors,
        needs=needs,
        withdrawn=withdrawn,
        networks=NetworkUpdate(
            is_complete=is_complete,
            place=from_message(network_updates["place"][-1], LocalNodeInfo) if network_updates["place"] else None,
            networks=tuple(from_message(view, NetworkViewUpdate) for view in network_updates["network"]),
            mesh=tuple(from_message(view, MeshViewUpdate) for view in network_updates["mesh"]),
            gone_networks=tuple(id for kind, id in withdrawn if kind == "network"),
            is_mesh_gone=any(kind == "mesh" for kind, _ in withdrawn),
        ),
    )


def _assigned(message: pb.AssignmentsMessage) -> Iterator[tuple[str, Any]]:
    """Yield the kind and the message of each assigned item."""
    for assignment in map(_unpacked, message.assigned):
        kind = assignment.WhichOneof("what")
        if kind is None:
            # Managers send only kinds that this node has announced. A task that needs an unknown kind is rejected
            # anyway, because its spec cannot be parsed.
            log.error("ignoring an assignment of a kind that this version does not support")
        else:
            yield kind, getattr(assignment, kind)


def _unpacked(assignment: pb.Assignment) -> pb.Assignment:
    return pb.Assignment.FromString(zlib.decompress(assignment.packed)) if assignment.packed else assignment


def _parse_task(update: pb.TaskAssignment) -> AcceptedTask:
    task = from_message(update.task, Task)
    return AcceptedTask(
        task=task,
        spec=_parse_spec(update.spec.SerializeToString()),
        ports=tuple(from_message(port, PortConfig) for port in update.ports),
        service_name=update.service_name,
        status=task.status,
        merge_images_since=update.merge_images_since,
        release=update.release,
        stack=update.stack,
        metadata_access=MetadataAccess(update.metadata_access),
    )


@lru_cache(maxsize=SPEC_CACHE_SIZE)
def _parse_spec(encoded: bytes) -> TaskSpec:
    """Parse a spec, once for all tasks of a service."""
    spec = types_pb2.TaskSpec.FromString(encoded)
    check_understood(spec)
    return from_message(spec, TaskSpec)
