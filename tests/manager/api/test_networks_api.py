"""The Networks service and the leader's loops together: from a request to tasks with addresses, and back to nothing."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from lib.managers.features import FEATURES
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node, a_service_spec, with_overlay
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.access import rule_of
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.explain.events import user_events
from pyswarm.manager.api.networks import NetworksServicer
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import STACK_LABEL, Attachment, Network, Task, TaskStatus
from pyswarm.proto.model.states import Role, TaskState
from pyswarm.proto.v1 import control_pb2, types_pb2
from pyswarm.proto.v1 import networks_pb2 as pb

ADMINISTRATOR = Caller(is_local=True)


class Manager:
    def __init__(self) -> None:
        self.store = Store()
        consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(consensus, self.store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
        self.parts: dict[str, Any] = {
            "store": self.store, "writer": self.writer, "consensus": consensus, "entropy": SYSTEM_ENTROPY,
        }  # fmt: skip
        self.control = ControlServicer(clock=SYSTEM_CLOCK, **self.parts, features=FEATURES)
        self.networks = NetworksServicer(**self.parts)

    async def create(self, name: str, **of_spec: Any) -> types_pb2.Network:
        spec = to_message(NetworkSpec(name, **of_spec), types_pb2.NetworkSpec)
        return (await self.networks.CreateNetwork(pb.CreateNetworkRequest(spec=spec), None)).network

    async def listed(self, caller: Caller = ADMINISTRATOR, **asked: Any) -> pb.ListNetworksResponse:
        set_caller(caller)
        return pb.ListNetworksResponse.FromString(
            await self.networks.ListNetworks(pb.ListNetworksRequest(**asked), None)
        )

    async def run(self, name: str, replicas: int = 1, **of_spec: Any) -> list[Task]:
        """Create a service, and return its tasks once the scheduler has decided on all of them."""
        spec = to_message(a_service_spec(name, replicas=replicas, **of_spec), types_pb2.ServiceSpec)
        id = (await self.control.CreateService(control_pb2.CreateServiceRequest(spec=spec), None)).id
        await self.until(lambda: sum(bool(t.node_id or t.status.err) for t in self.tasks(id)) == replicas)
        return self.tasks(id)

    def tasks(self, service_id: str) -> list[Task]:
        return list(self.store.view.tasks_of_service(service_id))

    def task(self, id: str) -> Task:
        found = self.store.view.task(id)
        assert found is not None
        return found

    async def report(self, task: Task, state: TaskState) -> None:
        await self.writer.write([Update(replace(self.task(task.id), status=TaskStatus(state=state)))])

    async def until(self, holds: Callable[[], object]) -> None:
        _, commits = self.store.view_and_watch()
        with commits:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                while not holds():
                    await commits.next_batch()

    def events(self) -> list[tuple[str, str]]:
        events = [h for commit in self.store.history() for h in user_events(commit.events, commit.snapshot)]
        return [(h.action, h.attributes["name"]) for h in events if h.type == "network"]


@pytest.fixture
async def manager() -> AsyncIterator[Manager]:
    made = Manager()
    places = [with_overlay(a_node(f"n{n}", version=0), n) for n in (1, 2)]
    await made.writer.write([Create(a_cluster(version=0)), *map(Create, places)])
    leading = asyncio.create_task(
        lead(clock=SYSTEM_CLOCK, failure_log=StrictFailureLog(), **made.parts, hooks=FEATURES)
    )
    yield made
    leading.cancel()
    with pytest.raises(asyncio.CancelledError):
        await leading


def worker(node_id: str) -> Caller:
    return Caller(node_id=node_id, role=Role.WORKER)


def names(answer: pb.ListNetworksResponse) -> list[str]:
    return [network.spec.name for network in answer.networks]


async def test_a_service_on_a_network_has_tasks_with_addresses_that_its_view_shows(manager: Manager):
    made = await manager.create("net")
    await manager.create("idle")
    await manager.create("settings", config_only=True)
    tasks = await manager.run("web", 3, networks=("net",))
    assert [task.addresses for task in tasks] == [("10.232.0.2",), ("10.232.0.3",), ("10.232.0.4",)]
    answer = await manager.listed(with_views=True)
    assert (names(answer), answer.used_ids) == (["idle", "net", "settings"], [made.id])
    assert [len(view.endpoints) for view in answer.views] == [0, 3, 0]
    assert names(await manager.listed(ids=[made.id[:6], "IDLE"])) == ["net", "idle"]


async def test_networks_that_are_created_at_once_get_a_subnet_each(manager: Manager):
    made = await asyncio.gather(*(manager.create(f"net{n}") for n in range(20)))
    assert len({network.subnets[0].subnet for network in made}) == len({network.vni for network in made}) == 20


async def test_the_leader_deletes_a_removed_network_when_its_last_task_has_ended(manager: Manager):
    made = await manager.create("net")
    first, second = await manager.run("web", 2, networks=("net",))
    await manager.control.RemoveService(control_pb2.RemoveServiceRequest(id="web"), None)
    await manager.networks.RemoveNetwork(pb.RemoveNetworkRequest(id="net"), None)
    assert names(await manager.listed()) == []
    await manager.until(lambda: not any(task.is_wanted for task in manager.tasks(first.service_id)))
    await manager.report(second, TaskState.SHUTDOWN)
    assert manager.store.view.find(Network, made.id) is not None
    await manager.report(first, TaskState.SHUTDOWN)
    await manager.until(lambda: not manager.store.view.count("network"))
    assert manager.events() == [("create", "net"), ("remove", "net")]


async def test_a_task_on_a_full_network_starts_when_a_virtual_ip_is_released(manager: Manager):
    await manager.create("net", subnets=(Subnet("10.9.0.0/29"),))
    await manager.run("idle", 0, networks=("net",))
    *_, last = await manager.run("web", 4, networks=("net",))
    assert (last.node_id, last.status.err) == ("", "no address is left on network net (5 in 10.9.0.0/29)")
    await manager.control.RemoveService(control_pb2.RemoveServiceRequest(id="idle"), None)
    await manager.until(lambda: manager.task(last.id).addresses)


async def test_a_worker_finds_an_attachable_network_that_it_has_no_task_on(manager: Manager):
    await manager.create("open", attachable=True)
    await manager.create("closed")
    (task,) = await manager.run("web", networks=("closed",), constraints=("node.id==n1",))
    assert names(await manager.listed(worker(task.node_id))) == ["closed", "open"]
    assert names(await manager.listed(worker("n2"))) == ["open"]
    with pytest.raises(NotFound):
        await manager.listed(worker("n2"), ids=["closed"])
    allowed = [m.name for m in pb.DESCRIPTOR.services_by_name["Networks"].methods if _admits_workers(m.name)]
    assert allowed == ["ListNetworks", "ConnectContainer", "DisconnectContainer"]


async def test_a_worker_gets_the_same_error_for_hidden_and_missing_networks(manager: Manager):
    await manager.create("closed")
    (task,) = await manager.run("web", constraints=("node.id==n1",))
    for name in ("closed", "missing"):
        with pytest.raises(NotFound, match=f"{name}, or it is not manually attachable"):
            await manager.listed(worker("n1"), ids=[name])
        set_caller(worker("n1"))
        with pytest.raises(NotFound, match=f"{name}, or it is not manually attachable"):
            await manager.networks.ConnectContainer(
                pb.ConnectContainerRequest(network=name, container_id=task.id), None
            )


def _admits_workers(method: str) -> bool:
    return rule_of(f"/pyswarm.v1.Networks/{method}").admits(worker("n1"))


async def test_a_worker_connects_its_own_containers_alone_and_the_attachment_ends_with_the_task(manager: Manager):
    await manager.create("open", attachable=True)
    (task,) = await manager.run("web", constraints=("node.id==n1",))
    await manager.report(task, TaskState.RUNNING)
    request = pb.ConnectContainerRequest(network="open", container_id=task.id, aliases=["www"])
    set_caller(worker("n2"))
    with pytest.raises(NotFound, match="on this node"):
        await manager.networks.ConnectContainer(request, None)
    set_caller(worker("n1"))
    made = await manager.networks.ConnectContainer(request, None)
    assert (made.name, made.node_id, made.aliases) == (f"web.1.{task.id}", "n1", ["www"])
    set_caller(worker("n2"))
    with pytest.raises(NotFound, match="on this node"):
        await manager.networks.DisconnectContainer(
            pb.DisconnectContainerRequest(network="open", container_id=task.id), None
        )
    await manager.report(task, TaskState.FAILED)
    await manager.until(lambda: not manager.store.view.count("attachment"))
    assert manager.events() == [("create", "open"), ("connect", "open"), ("disconnect", "open")]


async def test_the_manager_validates_network_requests_itself(manager: Manager):
    with pytest.raises(InvalidArgument, match="macvlan"):
        await manager.create("net", driver="macvlan")
    with pytest.raises(InvalidArgument, match="macvlan"):
        await manager.control.ApplyStack(a_stack(driver="macvlan"), None)
    with pytest.raises(FailedPrecondition, match="pre-defined"):
        await manager.networks.RemoveNetwork(pb.RemoveNetworkRequest(id="host"), None)
    with pytest.raises(InvalidArgument, match="alias"):
        await manager.networks.ConnectContainer(pb.ConnectContainerRequest(network="net", aliases=["a b"]), None)


def a_stack(**of_network: Any) -> control_pb2.ApplyStackRequest:
    spec = a_service_spec("shop_web", labels={STACK_LABEL: "shop"}, networks=("shop_default",))
    return control_pb2.ApplyStackRequest(
        name="shop",
        services=[to_message(spec, types_pb2.ServiceSpec)],
        networks=[to_message(NetworkSpec("shop_default", **of_network), types_pb2.NetworkSpec)],
    )


async def test_a_plan_shows_a_stacks_networks_and_where_its_tasks_cannot_go(manager: Manager):
    plan = await manager.control.PlanStack(a_stack(options={"encrypted": "", "colour": "red"}), None)
    assert [(each.kind, each.name, each.action) for each in plan.others] == [("network", "shop_default", "created")]
    assert plan.services[0].tasks[0].why_not == "no suitable node (cannot encrypt (no WireGuard) on 2 nodes)"
    assert plan.warnings == ["network shop_default: these options are kept, and have no effect: colour"]
    assert not manager.store.view.count("network")


async def test_a_deploy_by_a_client_that_knows_no_networks_takes_none_away(manager: Manager):
    await manager.control.ApplyStack(a_stack(), None)
    bare = a_stack()
    del bare.networks[:], bare.services[0].task_template.networks[:]
    with pytest.raises(FailedPrecondition, match="service shop_web off all networks"):
        await manager.control.ApplyStack(bare, None)
    bare.leaves_networks = True
    assert [change.action for change in (await manager.control.ApplyStack(bare, None)).changes] == ["updated"]


async def test_a_stack_watch_reports_only_that_stacks_networks(manager: Manager):
    watch = manager.control.Watch(control_pb2.WatchRequest(kinds=["network"], stack="shop"), None)
    await anext(watch)
    await manager.create("other")
    deployed = await manager.control.ApplyStack(a_stack(), None)
    assert [(event.kind, event.id) for event in (await anext(watch)).events] == [("network", deployed.changes[0].id)]
    await watch.aclose()  # type: ignore[attr-defined]


async def test_services_written_in_one_batch_get_distinct_virtual_ips(manager: Manager):
    await manager.create("net", subnets=(Subnet("10.9.0.0/29"),))
    specs = [
        to_message(a_service_spec(f"s{n}", replicas=0, networks=("net",)), types_pb2.ServiceSpec) for n in range(6)
    ]

    async def requests() -> AsyncIterator[control_pb2.WriteRequest]:
        creations = [control_pb2.CreateServiceRequest(spec=spec) for spec in specs]
        yield control_pb2.WriteRequest(writes=[control_pb2.ClusterWrite(create_service=each) for each in creations])

    (answer,) = [each async for each in manager.control.Write(requests(), None)]
    assert [result.error.code for result in answer.results] == [""] * 5 + ["resource-exhausted"]
    assert len({service.virtual_addresses for service in manager.store.view.services()}) == 5


async def test_a_backup_keeps_networks_and_who_holds_which_address(manager: Manager):
    await manager.create("net")
    (task,) = await manager.run("web", networks=("net",))
    restored = Store()
    restored.restore(*manager.store.backup())
    assert restored.view.named(Network, "net") == manager.store.view.named(Network, "net")
    assert restored.view.holder_of("10.232.0.2") == task.id


async def test_a_standalone_container_keeps_its_attachment_until_its_node_releases_it_or_is_removed(manager: Manager):
    await manager.create("open", attachable=True)
    first, second = "a" * 64, "b" * 64

    async def connect(node_id: str, id: str, name: str) -> str:
        set_caller(worker(node_id))
        asked = pb.ConnectContainerRequest(network="open", container_id=id, name=name)
        return (await manager.networks.ConnectContainer(asked, None)).address

    def names_of_places() -> list[str]:
        return [each.name for each in manager.store.view.all(Attachment)]

    address = await connect("n1", first, "web")
    assert await connect("n1", first, "renamed") == address != await connect("n2", second, "db")
    with pytest.raises(AlreadyExists, match="another node"):
        await connect("n2", first, "web")
    parting = pb.DisconnectContainerRequest(network="open", container_id=first)
    with pytest.raises(FailedPrecondition, match="not connected"):
        await manager.networks.DisconnectContainer(parting, None)
    with pytest.raises(FailedPrecondition, match="containers renamed, db"):
        await manager.networks.RemoveNetwork(pb.RemoveNetworkRequest(id="open"), None)
    set_caller(worker("n1"))
    await manager.networks.DisconnectContainer(parting, None)
    assert names_of_places() == ["db"]
    node = manager.store.view.node("n2")
    assert node is not None
    await manager.writer.write([Delete("node", node.id, node.version)])
    await manager.until(lambda: not names_of_places())
