"""Service and node listings, shared by Control and by Discovery, which redacts them."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.batched_encoding import encode_in_batches
from pyswarm.manager.api.caller import in_callers_thread
from pyswarm.manager.api.encoding_cache import EncodingCache
from pyswarm.manager.api.health_cache import HealthCache
from pyswarm.manager.api.selection import find_services, in_stack
from pyswarm.manager.core.health.counts import ReplicaCounts, service_counts
from pyswarm.manager.raft.port import Consensus, Member
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.objects import ManagerStatus, Network, Node, Service
from pyswarm.proto.model.states import Reachability
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

Redactor = Callable[[Any], Any]
"""Returns the part of an object that the caller is allowed to see."""


class ServiceListEncoder:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._healths = HealthCache(store)
        self._services = EncodingCache(pb.ListServicesResponse, "services", types_pb2.Service)
        self._networks = EncodingCache(pb.ListServicesResponse, "networks", types_pb2.Network)

    async def encode(
        self,
        snapshot: Snapshot,
        request: pb.ListServicesRequest,
        redact: Redactor,
        *,
        rights: Rights | None = None,
        now: float = 0.0,
    ) -> bytes:
        """Only a user, who has `rights`, gets the services' health: it quotes errors that are hidden from workers."""

        def with_statuses() -> list[tuple[Service, pb.ServiceStatus]]:
            assessor, rows = self._healths.assessor(snapshot, now=now), []
            for service in in_stack(find_services(snapshot, request.ids), request.stack):
                counts = service_counts(snapshot, service)
                health = masked(assessor.health(service, desired=counts.desired), rights) if rights else None
                rows.append((service, status_message(service, counts, health)))
            return rows

        # This walks over tasks and, for a global service, over all nodes, which is too slow for the event loop.
        services = await in_callers_thread(with_statuses)
        networks = networks_with(
            snapshot, (vip.network_id for service, _ in services for vip in service.virtual_addresses)
        )
        self._services.forget_removed(self._store.view, Service)
        self._networks.forget_removed(self._store.view, Network)
        return await encode_in_batches(
            pb.ListServicesResponse(version=snapshot.version, assessed_at=now),
            (self._services.of(redact(service)) for service, _ in services),
            (self._networks.of(redact(network)) for network in networks),
            statuses=(status for _, status in services),
        )


def status_message(service: Service, counts: ReplicaCounts, health: ServiceHealth | None = None) -> pb.ServiceStatus:
    return pb.ServiceStatus(
        service_id=service.id,
        running=counts.running,
        desired=counts.desired,
        completed=counts.completed,
        health=None if health is None else to_message(health, pb.ServiceHealth),
    )


def masked(health: ServiceHealth, rights: Rights) -> ServiceHealth:
    return replace(health, cause=rights.mask(health.cause)) if health.cause else health


def networks_with(snapshot: Snapshot, ids: Iterable[str]) -> list[Network]:
    return [network for id in sorted(set(ids)) if (network := snapshot.find(Network, id)) is not None]


def with_reachability(node: Node, members: Sequence[Member], consensus: Consensus) -> Node:
    member = next((m for m in members if m.node_id == node.id), None)
    if member is None:
        return node if node.manager_status is None else replace(node, manager_status=None)
    leader = consensus.leadership.leader
    status = ManagerStatus(
        raft_id=member.raft_id,
        addr=member.api_addr,
        reachability=Reachability.REACHABLE if member.raft_id in consensus.reachable() else Reachability.UNREACHABLE,
        leader=leader is not None and leader.raft_id == member.raft_id,
        raft_port=member.custom_raft_port,
    )
    return replace(node, manager_status=status)
