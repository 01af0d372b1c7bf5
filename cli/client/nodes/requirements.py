"""Pre-flight check: ask the managers which services require something that their nodes lack or do not allow."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.specs.log_settings import log_driver_warnings
from pyswarm.common.specs.privileges import task_privileges
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.v1 import needs_pb2, types_pb2

if TYPE_CHECKING:
    from pyswarm.proto.v1 import needs_pb2_grpc

TIMEOUT_SECONDS = 5.0
"""The managers wait 3 s for unresponsive nodes."""
_CHECK_TIMEOUT_SECONDS = 30.0


async def unmet_needs(
    control: ControlClient, specs: Sequence[ServiceSpec], *, only_volumes: bool = False
) -> Sequence[str]:
    """Return warnings about the services' log options, and about requirements that no node can meet."""
    log_warnings = [] if only_volumes else [warning for spec in specs for warning in log_driver_warnings(spec)]
    return [*log_warnings, *await _ask_managers(control, specs, only_volumes=only_volumes)]


async def _ask_managers(control: ControlClient, specs: Sequence[ServiceSpec], *, only_volumes: bool) -> Sequence[str]:
    """Return warnings, or none if the call fails: that also affects the caller's next call, which reports it."""
    relevant = [spec for spec in specs if _has_requirements(spec)]
    if not relevant:
        return ()
    request = needs_pb2.ListUnmetNeedsRequest(
        services=[to_message(spec, types_pb2.ServiceSpec) for spec in relevant], only_volumes=only_volumes
    )
    try:
        return (await needs_stub(control).ListUnmetNeeds(request, timeout=TIMEOUT_SECONDS)).warnings
    except SwarmError:
        return ()


async def passed_over(
    control: ControlClient, specs: Sequence[ServiceSpec]
) -> tuple[dict[str, tuple[str, ...]], list[str]]:
    """Return the Compose keys that the cluster will ignore, by service, and their warnings. Raises SwarmError."""
    request = needs_pb2.ListPassedOverRequest(services=[to_message(spec, types_pb2.ServiceSpec) for spec in specs])
    services = (await needs_stub(control).ListPassedOver(request, timeout=_CHECK_TIMEOUT_SECONDS)).services
    return {item.service: tuple(item.keys) for item in services}, [item.warning for item in services]


def needs_stub(control: ControlClient) -> "needs_pb2_grpc.NeedsAsyncStub":
    stub: needs_pb2_grpc.NeedsAsyncStub = service_stub(control.channel, needs_pb2, "Needs")
    return stub


def _has_requirements(spec: ServiceSpec) -> bool:
    template = spec.task_template
    if spec.endpoint_spec.ports or spec.endpoint_spec.routes:
        return True
    return bool(spec.mode.is_per_node or mounts_of(template) or template.log_driver.name or task_privileges(template))
