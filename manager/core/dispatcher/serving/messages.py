"""Encode assignment messages. A spec is encoded once for all tasks of a service, and large sets are split into parts.

An agent is sent only the assignment kinds that it supports.
"""

import zlib
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

from google.protobuf.message import Message
from msgspec import Struct

from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.manager.core.dispatcher.assignments import AssignedTask, AssignmentDiff, LogScope
from pyswarm.manager.core.dispatcher.networks.sent_networks import NOTHING, PendingUpdate
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.confinement import OF_THE_NODE
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.network_views import MeshViewUpdate, NetworkViewUpdate
from pyswarm.proto.model.objects import Config, Secret
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import layers_pb2, networks_pb2, runtime_pb2, types_pb2, volume_jobs_pb2

SPEC_CACHE_SIZE = 1_024
"""Encoded service specs cached for the next task of the same service: all replicas share one spec."""

TASKS_PER_PART = 100
DEPENDENCY_BYTES_PER_PART = 256 * 1024
"""The maximum dependency data in one part of a message. A secret or config is never split."""

NETWORK_BYTES_PER_PART = 32 * 1024
"""The maximum size of newly encoded network updates in one part: a few milliseconds of encoding. Updates that are
already encoded count as dependency data.
"""

COMPRESS_BYTES_MIN = 512
"""Updates from this size on are compressed. That is done once, whereas they are copied, encrypted and buffered for each
of up to thousands of nodes.
"""


class PendingMessage(Struct, frozen=True):
    """The contents of the message with this sequence number. The first is the COMPLETE set, unless it `is_resumed`.

    `digests` are those of `changed`, and `stored_statuses` those of the node's task statuses (resume.py).
    """

    sequence: int
    changed: AssignmentDiff
    networks: PendingUpdate = NOTHING
    wants_receipt: bool = False
    digests: Mapping[str, int] = {}
    is_resumed: bool = False
    stored_statuses: tuple[int, ...] = ()
    log_scopes: Mapping[str, LogScope] = {}
    """Those of the new tasks among `changed`, by task id. An agent keeps the first one that it gets."""

    @property
    def is_complete(self) -> bool:
        return self.sequence == 1 and not self.is_resumed


class EncodedSpecs:
    """Caches the encoded fields that all tasks of a revision share."""

    def __init__(self) -> None:
        self._cache: dict[tuple[object, ...], pb.TaskAssignment] = {}

    def of(self, assigned: AssignedTask) -> pb.TaskAssignment:
        """Return an assignment without its task. The caller must not modify it."""
        revision = assigned.revision
        key = (revision.id, revision.version, assigned.in_place, assigned.metadata_access)
        encoded = self._cache.get(key)
        if encoded is None:
            if len(self._cache) >= SPEC_CACHE_SIZE:
                del self._cache[next(iter(self._cache))]
            encoded = self._cache[key] = pb.TaskAssignment(
                spec=to_message(revision.task_template, types_pb2.TaskSpec),
                ports=[to_message(port, types_pb2.PortConfig) for port in revision.ports],
                service_name=revision.service_name,
                metadata_access=assigned.metadata_access,
                merge_images_since=(revision.merge_images_since or revision.created_at)
                if merges_of(revision.task_template)
                else 0.0,
            )
            _clear_userns_host(encoded.spec)
        return encoded


def _payload(id: str, content: Secret | Config) -> pb.Payload:
    return pb.Payload(id=id, data=content.spec.data, is_template=bool(content.spec.template_driver))


def _volume(id: str, content: str | RequiredVolume) -> pb.RetainedVolume:
    if isinstance(content, RequiredVolume):
        return pb.RetainedVolume(id=id, service=content.service, is_required=True, is_inherited=content.is_inherited)
    return pb.RetainedVolume(id=id, service=content)


def _image(_: str, content: bytes) -> layers_pb2.AssignedImage:
    return layers_pb2.AssignedImage.FromString(content)


def _logins(id: str, content: tuple[Login, ...]) -> pb.ImageLogins:
    return pb.ImageLogins(id=id, logins=[to_message(login, runtime_pb2.RegistryLogin) for login in content])


def _volume_job(_: str, content: bytes) -> volume_jobs_pb2.VolumeJob:
    return volume_jobs_pb2.VolumeJob.FromString(content)


def _prefetch(id: str, content: AssignedTask) -> pb.ImagePrefetch:
    message = pb.ImagePrefetch(id=id, task=EncodedSpecs().of(content))
    message.task.task.CopyFrom(to_message(content.task, types_pb2.Task))
    return message


ENCODERS: Final[Mapping[str, Callable[[str, Any], Message]]] = {
    "payload": _payload,
    "volume": _volume,
    "image": _image,
    "logins": _logins,
    "volume_job": _volume_job,
    "prefetch": _prefetch,
    "depends_on": lambda id, content: pb.ServiceDependencies(id=id, service_ids=content),
    "floating": lambda _, content: to_message(content, pb.FloatingAssignment),
}


def assignments_messages(
    pending: PendingMessage, specs: EncodedSpecs, kinds: Collection[str]
) -> Iterator[pb.SessionResponse]:
    """Yield the parts of a message, encoding each on demand. `kinds` are those that the agent supports."""
    for part in _parts(pending, specs, kinds):
        message = part.assignments
        message.type = pb.AssignmentsMessage.COMPLETE if pending.is_complete else pb.AssignmentsMessage.INCREMENTAL
        message.applies_to, message.results_in = pending.sequence - 1, pending.sequence
        message.wants_receipt = pending.wants_receipt
        if not message.is_continued:
            digests = message.digests
            for key, digest in (*pending.digests.items(), *pending.networks.digests.items()):
                digests[key] = digest
            message.stored_statuses.extend(pending.stored_statuses)
        yield part


def _encode_network_update(update: NetworkViewUpdate | MeshViewUpdate) -> bytes:
    """Return a serialized message with only this update. Concatenated messages parse as one with all updates."""
    if isinstance(update, MeshViewUpdate):
        assignment = pb.Assignment(mesh=to_message(update, networks_pb2.MeshViewUpdate))
    else:
        assignment = pb.Assignment(network=to_message(update, networks_pb2.NetworkViewUpdate))
    if len(plain := assignment.SerializeToString()) >= COMPRESS_BYTES_MIN:
        assignment = pb.Assignment(packed=zlib.compress(plain))
    return pb.AssignmentsMessage(assigned=[assignment]).SerializeToString()


def _continued(part: pb.SessionResponse) -> pb.SessionResponse:
    part.assignments.is_continued = True
    return part


def _parts(pending: PendingMessage, specs: EncodedSpecs, kinds: Collection[str]) -> Iterator[pb.SessionResponse]:
    changed, networks = pending.changed, pending.networks
    part, tasks = pb.SessionResponse(), 0
    if networks.place is not None:
        part.assignments.assigned.add(place=to_message(networks.place, networks_pb2.LocalNodeInfo))
    size, fresh_bytes = 0, 0
    updates: list[bytes] = []
    for chunk in networks.chunks:
        if fresh_bytes >= NETWORK_BYTES_PER_PART or size >= DEPENDENCY_BYTES_PER_PART:
            part.assignments.MergeFromString(b"".join(updates))
            updates, size, fresh_bytes = [], 0, 0
            yield _continued(part)
            part = pb.SessionResponse()
        is_cached = chunk.is_encoded
        update = chunk.encoded(_encode_network_update)
        updates.append(update)
        size += len(update)
        fresh_bytes += 0 if is_cached else len(update)
    part.assignments.MergeFromString(b"".join(updates))
    for dependency in changed.needs:
        if dependency.kind not in kinds:
            continue
        encoded = ENCODERS[dependency.kind](dependency.id, dependency.content)
        if size and size + encoded.ByteSize() > DEPENDENCY_BYTES_PER_PART:
            yield _continued(part)
            part, size = pb.SessionResponse(), 0
        getattr(part.assignments.assigned.add(), dependency.kind).CopyFrom(encoded)
        size += encoded.ByteSize()
    for assigned in changed.update:
        if tasks == TASKS_PER_PART:
            yield _continued(part)
            part, tasks = pb.SessionResponse(), 0
        assignment = part.assignments.assigned.add().task
        assignment.CopyFrom(specs.of(assigned))
        assignment.task.CopyFrom(to_message(assigned.task, types_pb2.Task))
        if (scope := pending.log_scopes.get(assigned.task.id)) is not None:
            assignment.stack, assignment.release = scope.stack, scope.release
        tasks += 1
    for task_id in changed.remove:
        part.assignments.withdrawn.add(kind="task", id=task_id)
    for kind, id in (*changed.remove_needs, *networks.withdrawn):
        if kind in kinds:
            part.assignments.withdrawn.add(kind=kind, id=id)
    yield part


def _clear_userns_host(task: types_pb2.TaskSpec) -> None:
    """`userns_mode: host` only opts out of the managers' default. Nodes know just `auto`."""
    for container in (task.container_spec, *(companion.container_spec for companion in task.companions)):
        if container.user_namespace == OF_THE_NODE:
            container.ClearField("user_namespace")
