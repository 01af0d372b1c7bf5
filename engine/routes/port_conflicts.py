"""Report a port conflict between services in Docker's wording, which names the other service and its id."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.managers import list_services
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, Reason
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import PublishMode


@asynccontextmanager
async def docker_port_conflict(node: Node, spec: ServiceSpec, service_id: str = "") -> AsyncIterator[None]:
    """Wrap the write of `spec`. The managers' error lacks the other service's id and publish mode."""
    try:
        yield
    except AlreadyExists as error:
        if error.reason == Reason.NAME_TAKEN:
            raise
        others = (from_message(each, Service) for each in (await list_services(node)).services if each.id != service_id)
        if (conflict := port_conflict(spec, others)) is None:
            raise
        raise InvalidArgument(f"rpc error: code = InvalidArgument desc = {conflict}", remedy=error.remedy) from error


def port_conflict(spec: ServiceSpec, others: Iterable[Service]) -> str | None:
    """Describe the first port of `spec` that is taken. Two ports in host mode may share a number."""
    wanted = [port for port in spec.endpoint_spec.ports if port.published_port]
    for service in others:
        for held in (*service.spec.endpoint_spec.ports, *service.ports):
            is_ingress = held.publish_mode is PublishMode.INGRESS
            if any(
                (port.published_port, port.protocol) == (held.published_port, held.protocol)
                and (is_ingress or port.publish_mode is PublishMode.INGRESS)
                for port in wanted
            ):
                return (
                    f"port '{held.published_port}' is already in use by service '{service.spec.name}' ({service.id}) "
                    f"as {'an ingress' if is_ingress else 'a host-published'} port"
                )
    return None
