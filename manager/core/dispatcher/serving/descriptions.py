"""Validate the description that a node sends when it joins and whenever it opens a session."""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.upgrade_paths import is_too_old, unsupported_upgrade
from pyswarm.manager.core.dispatcher.conditions import Conditions, sanitize_conditions
from pyswarm.manager.core.dispatcher.networks.data_paths import sanitize_data_path
from pyswarm.manager.store.formats import SINCE, has_older_managers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.v1 import ca_pb2, dispatcher_pb2

DESCRIPTION_BYTES_MAX: Final = 64 * 1024
"""Every node change rewrites the description, so one too large for a Raft entry would bring down every leader."""

_NEW_FIELDS: Final = tuple(name for name in NodeDescription.__struct_fields__ if f"NodeDescription.{name}" in SINCE)


def description_in(request: ca_pb2.IssueNodeCertificateRequest | dispatcher_pb2.OpenSessionRequest) -> NodeDescription:
    """Return the description in a request. Raises InvalidArgument when the request is too large, and
    FailedPrecondition when the agent is too old.

    Of a join request, only the basic facts are kept; the node sends the rest when it opens a session. They include
    `runtime`, so that a Docker Engine node is never promoted.
    """
    size = request.ByteSize()
    if isinstance(request, dispatcher_pb2.OpenSessionRequest):
        size -= request.conditions.ByteSize()  # they are truncated instead: a broken node must be able to report
    if size > DESCRIPTION_BYTES_MAX:
        raise InvalidArgument(
            f"the node description has {size:,} bytes; the limit is {DESCRIPTION_BYTES_MAX:,}",
            remedy="Give the node fewer, or shorter, labels and generic resources in its config.toml.",
        )

    description = from_message(request.description, NodeDescription)
    if is_too_old(description.engine_version):
        raise unsupported_upgrade("this node", description.engine_version)

    if not isinstance(request, dispatcher_pb2.OpenSessionRequest):
        return NodeDescription(
            hostname=description.hostname,
            platform=description.platform,
            resources=description.resources,
            engine_version=description.engine_version,
            engine_labels=description.engine_labels,
            runtime=description.runtime,
        )
    path = description.data_path
    return description if path is None else replace(description, data_path=sanitize_data_path(path))


def storable_description(snapshot: Snapshot, description: NodeDescription) -> NodeDescription:
    """Leave out what an older manager could not read. After the migration, every node opens a new session."""
    if not has_older_managers(snapshot):
        return description
    if (path := description.data_path) is not None:
        description = replace(description, data_path=replace(path, can_encrypt=False, rotated_key="", next_key=""))
    return replace(description, **{name: getattr(NodeDescription(), name) for name in _NEW_FIELDS})


def conditions_in(message: dispatcher_pb2.NodeConditions) -> Conditions:
    """Return what is kept of the conditions that an agent reports."""
    return sanitize_conditions(from_message(condition, NodeCondition) for condition in message.conditions)
