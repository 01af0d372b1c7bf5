"""Ask the managers, before anything starts, which services need a path that their nodes do not have."""

from collections.abc import Sequence
from typing import cast

from pyswarm.cli.client.control import ControlClient
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.v1 import needs_pb2, needs_pb2_grpc, types_pb2

TIMEOUT_SECONDS = 5.0
"""The managers wait 3 s for silent nodes."""


async def unmet_needs(control: ControlClient, specs: Sequence[ServiceSpec]) -> Sequence[str]:
    """Return warnings, and none when the managers cannot tell.

    An older manager does not know the question. Whatever else keeps one from answering also stops the call that
    follows, which says so.
    """
    asked = [spec for spec in specs if spec.task_template.container_spec.mounts or spec.task_template.log_driver.name]
    if not asked:
        return ()
    stub = cast("needs_pb2_grpc.NeedsAsyncStub", needs_pb2_grpc.NeedsStub(control.channel))
    request = needs_pb2.ListUnmetNeedsRequest(services=[to_message(spec, types_pb2.ServiceSpec) for spec in asked])
    try:
        return (await stub.ListUnmetNeeds(request, timeout=TIMEOUT_SECONDS)).warnings
    except SwarmError:
        return ()
