"""Convert the node's network views and their changes into records for `pyswarm-names` (pure).

The proxy's network is left out: it has no names, and must not make an internal task's queries go upstream.
"""

from collections.abc import Iterator

from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkSettings
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.worker.dns import records
from pyswarm.worker.network.model.views import Changes, Views


def records_of_views(views: Views) -> Iterator[records.Record]:
    for id, view in views.networks.items():
        if id == PROXY_NETWORK_ID:
            continue
        yield _network(id, view.settings)
        yield from (_service(id, service) for service in view.services.values())
        yield from (_endpoint(id, endpoint) for endpoint in view.endpoints.values())


def records_of_changes(changes: Changes) -> Iterator[records.Record]:
    for change in changes.networks:
        id, (before, settings) = change.id, change.settings
        if id == PROXY_NETWORK_ID:
            continue
        if settings is None:
            yield records.Removal(id)
            continue
        if settings != before:
            yield _network(id, settings)
        for old_service, service in change.services:
            if service is not None:
                yield _service(id, service)
            elif old_service is not None:
                yield records.Removal(id, service_id=old_service.id)
        for old_endpoint, endpoint in change.endpoints:
            if endpoint is not None:
                yield _endpoint(id, endpoint)
            elif old_endpoint is not None:
                yield records.Removal(id, address=old_endpoint.address)


def _network(id: str, settings: NetworkSettings) -> records.Network:
    return records.Network(id, settings.name, settings.subnet, settings.subnet6, settings.is_internal)


def _service(network_id: str, service: NetworkService) -> records.Service:
    return records.Service(
        network_id,
        service.id,
        service.name,
        service.stack,
        service.aliases,
        service.replica_address or service.virtual_address,
        service.ready_aliases,
        service.task_aliases,
    )


def _endpoint(network_id: str, endpoint: Endpoint) -> records.Endpoint:
    return records.Endpoint(
        network_id,
        endpoint.address,
        endpoint.container_id,
        endpoint.name,
        endpoint.aliases,
        endpoint.service_id,
        endpoint.is_serving,
        endpoint.address6,
    )
