"""Describe a request that was refused before it had a plan: its action and its object (pure).

Only the fields that name an object are read, so no token, command or value enters a record.
"""

from typing import Any, Final

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from pyswarm.common.audit_record import Operation
from pyswarm.common.values.object_name import is_object_name
from pyswarm.manager.api.access.relay import audit_action_of
from pyswarm.manager.api.audit.operations import ENGINE_PREFIX, action_of, name_of, shorten
from pyswarm.manager.store.kinds import KINDS_BY_NAME
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.v1 import audit_pb2, control_pb2, relay_pb2

_OBJECT_FIELDS: Final = (
    *("volume.name", "backup.volume", "name", "user", "id", "spec.name", "ids", "object"),
    *("target", "registry", "reference", "service_id", "node_id", "stack"),
)
"""The first of these fields that is set names a request's object."""


def describe_request(snapshot: Snapshot, method: str, request: object) -> Operation:
    """Describe a request. `request` is a message, its bytes, a stream's first message, or None if unknown."""
    action = action_of(method)
    message: Any = _decoded(method, request) if isinstance(request, bytes) else request
    if isinstance(message, control_pb2.WriteRequest):
        message = next(iter(message.writes), None)
    elif isinstance(message, relay_pb2.RelayInput | relay_pb2.AuthorizeRelayRequest):
        message = message.request
    if isinstance(message, control_pb2.ClusterWrite) and (operation := message.WhichOneof("what")):
        verb, _, kind = operation.partition("_")
        action, message = f"{kind}.{verb}", getattr(message, operation)
    elif isinstance(message, relay_pb2.RelayRequest):
        action = audit_action_of(message) or action
    elif isinstance(message, audit_pb2.RecordEngineRequestRequest) and message.action.startswith(ENGINE_PREFIX):
        action = shorten(message.action)
    elif isinstance(message, control_pb2.RotatePayloadRequest | control_pb2.PrunePayloadsRequest):
        action = action.replace("payload", message.kind) if message.kind in ("secret", "config") else action
    reference = next(filter(None, (_text_at(message, path) for path in _OBJECT_FIELDS)), "")
    if action.startswith("destination.") and not is_object_name(reference):
        reference = ""  # it may be a destination's secret URL in the place of its name
    kind_of_object = KINDS_BY_NAME.get(action.partition(".")[0])
    if kind_of_object is not None and (stored := snapshot.get(kind_of_object.name, reference)) is not None:
        return Operation(action, name_of(stored), stored.id)
    return Operation(action, shorten(reference))


def request_class_of(method: str) -> type[Message]:
    """Return the class of a method's requests, given its full path. Raises KeyError."""
    service, _, name = method.removeprefix("/").partition("/")
    descriptor = control_pb2.DESCRIPTOR.pool.FindServiceByName(service).methods_by_name[name]
    return GetMessageClass(descriptor.input_type)


def _decoded(method: str, request: bytes) -> Message | None:
    """Decode a request that is still in bytes, as it is on a manager that only forwards or relays it."""
    try:
        return request_class_of(method).FromString(request)
    except (KeyError, DecodeError):
        return None


def _text_at(message: Any, path: str) -> str:
    for name in path.split("."):
        message = getattr(message, name, None)
    if path == "ids" and message is not None:
        return ",".join(message)
    return message if isinstance(message, str) else ""
