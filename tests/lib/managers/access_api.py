"""The control API with its real store, writer and access rules, called in process as root or as a user."""

from collections.abc import AsyncIterator, Iterable
from typing import Any

from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node, a_service_spec, with_overlay

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.caller import authorize_caller
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.networks import NetworksServicer
from pyswarm.manager.core.ownership.volume_owners import record_owners
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec
from pyswarm.proto.model.users import PortRange, User, UserRole, UserSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import networks_pb2, types_pb2

OPERATOR = UserSpec("olga", UserRole.OPERATOR)
SHOP_OPERATOR = UserSpec(
    "alice", UserRole.OPERATOR, ("shop",), ("proxy",), (PortRange(8000, 8099), PortRange(30000, 32767))
)


def in_stack(name: str, **of_spec: Any) -> ServiceSpec:
    """Return the spec of a service `STACK_NAME`."""
    return a_service_spec(name, labels=label_of(name), **of_spec)


def label_of(name: str) -> dict[str, str]:
    return {STACK_LABEL: name.partition("_")[0]}


def spec_message(spec: ServiceSpec) -> types_pb2.ServiceSpec:
    return to_message(spec, types_pb2.ServiceSpec)


def stack_request(name: str, *specs: Any, **fields: Any) -> pb.ApplyStackRequest:
    """`specs` are those of services, secrets, configs and networks."""

    def of(kind: type) -> Iterable[Any]:
        return (spec for spec in specs if isinstance(spec, kind))

    request = pb.ApplyStackRequest(
        name=name,
        services=map(spec_message, of(ServiceSpec)),
        configs=(to_message(spec, types_pb2.ConfigSpec) for spec in of(ConfigSpec)),
        networks=(to_message(spec, types_pb2.NetworkSpec) for spec in of(NetworkSpec)),
        leaves_networks=True,
        **fields,
    )
    for spec in of(SecretSpec):
        request.secrets.add(spec=to_message(spec, types_pb2.SecretSpec), data=spec.data)
    return request


class AccessApi:
    """Calls are made as root until `act_as` names a user."""

    def __init__(self) -> None:
        self.store = Store()
        consensus, clock = SingleNodeConsensus(self.store), FakeClock()
        self.consensus, self._clock = consensus, clock
        self._leaders_writer = Writer(consensus, self.store, clock=clock, entropy=SYSTEM_ENTROPY)
        self._recorded_services: tuple[Service, ...] = ()
        self.writer = Writer(consensus, self.store, clock=clock, entropy=SYSTEM_ENTROPY, authorize=authorize_caller)
        parts = {"store": self.store, "writer": self.writer, "consensus": consensus, "entropy": SYSTEM_ENTROPY}
        self.control, self.networks = (
            ControlServicer(clock=clock, **parts, features=FEATURES),
            NetworksServicer(**parts),
        )

    @classmethod
    async def start(cls) -> "AccessApi":
        api = cls()
        api.act_as(None)
        node = with_overlay(a_node("n1", version=0), routed=("192.168.1.0/24",))
        await api.writer.write((Create(a_cluster(version=0)), Create(node)))
        return api

    def act_as(self, spec: UserSpec | None) -> None:
        self._clock.advance(0.001)  # who created a service first decides who owns its volume
        if spec is None:
            set_caller(Caller(is_local=True))
        else:
            set_caller(Caller(user_id=spec.name), find_user=lambda: User(spec.name, spec=spec))

    async def record_volume_owners(self) -> None:
        """Do what the leader does after services have changed."""
        before, self._recorded_services = self._recorded_services, tuple(self.store.view.services())
        if changes := record_owners(self.store.view, (*before, *self._recorded_services)).changes:
            await self._leaders_writer.write(changes)

    def service(self, name: str) -> Service:
        service = self.store.view.service_by_name(name)
        assert service is not None
        return service

    async def create(self, spec: ServiceSpec) -> None:
        await self.control.CreateService(pb.CreateServiceRequest(spec=spec_message(spec)), None)

    async def update(self, spec: ServiceSpec, **fields: Any) -> None:
        await self.control.UpdateService(pb.UpdateServiceRequest(id=spec.name, spec=spec_message(spec), **fields), None)

    async def roll_back(self, name: str) -> None:
        await self.control.UpdateService(pb.UpdateServiceRequest(id=name, rollback=True), None)

    async def remove(self, name: str) -> None:
        await self.control.RemoveService(pb.RemoveServiceRequest(id=name), None)

    async def deploy(self, name: str, *specs: Any, **fields: Any) -> pb.ApplyStackResponse:
        return await self.control.ApplyStack(stack_request(name, *specs, **fields), None)

    async def create_secret(self, name: str, labels: dict[str, str] | None = None) -> None:
        spec = types_pb2.SecretSpec(name=name, labels=label_of(name) if labels is None else labels)
        await self.control.CreateSecret(pb.CreateSecretRequest(spec=spec, data=b"content"), None)

    async def rotate(self, name: str, data: bytes = b"new", kind: str = "secret") -> None:
        await self.control.RotatePayload(pb.RotatePayloadRequest(kind=kind, name=name, data=data), None)

    async def create_network(self, spec: NetworkSpec) -> None:
        request = networks_pb2.CreateNetworkRequest(spec=to_message(spec, types_pb2.NetworkSpec))
        await self.networks.CreateNetwork(request, None)

    async def write(self, *writes: pb.ClusterWrite) -> list[pb.WriteResult]:
        async def requests() -> AsyncIterator[pb.WriteRequest]:
            yield pb.WriteRequest(writes=writes)

        return [result async for response in self.control.Write(requests(), None) for result in response.results]
