"""What the Discovery service shows to workers, and what it hides."""

import asyncio

import pytest
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_network, a_node, a_revision, a_service, a_task, with_overlay
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.access import rules
from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.discovery import CALLS_PER_NODE_MAX, DiscoveryServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import PermissionDenied, ResourceExhausted
from pyswarm.proto.model import spec
from pyswarm.proto.model.networks import VirtualAddress
from pyswarm.proto.model.objects import AsSent, Hold, JobStatus, TaskStatus, UpdateStatus
from pyswarm.proto.model.states import Role, TaskState
from pyswarm.proto.v1 import control_pb2 as pb

WORKER = Caller("w1", Role.WORKER)
X = "PRIVATE"
LISTS = {"ListServices": pb.ListServicesRequest, "ListTasks": pb.ListTasksRequest, "ListNodes": pb.ListNodesRequest}


async def discovery(*, is_hidden: bool = False) -> DiscoveryServicer:
    """Return the servicer of a cluster that has X in every field that workers must not see."""
    container = spec.ContainerSpec(
        "web:1", command=(X,), args=(X,), env=(f"A={X}",), dir=X, user=X, hostname=X, pre_stop=(X,), extra_hosts=(X,),
        mounts=(spec.Mount(source=X, volume=spec.VolumeSpec(options={"o": X})),), healthcheck=spec.HealthConfig((X,)),
        readiness=spec.HealthConfig((X,)), secrets=(spec.SecretReference(X, X),), configs=(spec.ConfigReference(X, X),),
    )  # fmt: skip
    service = a_service(labels={"route": "web.example"}, container=container, networks=("net",))
    template = replace(service.spec.task_template, log_driver=spec.LogDriver("syslog", {"token": X}))
    service = replace(
        service, spec=replace(service.spec, task_template=template), previous_spec=service.spec, hold=Hold(X, X),
        update_status=UpdateStatus(message=X), job_status=JobStatus(message=X), as_sent=AsSent(kept=X.encode()),
        virtual_addresses=(VirtualAddress("net", "10.0.0.2"),),
    )  # fmt: skip
    node = with_overlay(a_node("w2"), lacks=X)
    node = replace(node, status=replace(node.status, message=X))
    status = TaskStatus(TaskState.RUNNING, message=X, err=X)
    task = replace(a_task(service=service), node_id="w2", status=status, why=X, stop_why=X, addresses=("10.0.0.3",))
    cluster = a_cluster(spec=spec.ClusterSpec(hidden_from_workers=is_hidden))
    objects = (cluster, service, a_revision(service), task, node, a_network(options={"key": X}))
    store = Store()
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=SYSTEM_CLOCK, entropy=SYSTEM_ENTROPY)
    await writer.write([Create(replace(each, version=0)) for each in objects])
    set_caller(WORKER)
    return DiscoveryServicer(store, consensus)


async def test_a_worker_learns_where_a_service_is() -> None:
    response = pb.ListTasksResponse.FromString(await (await discovery()).ListTasks(pb.ListTasksRequest(), None))
    assert response.services[0].spec.labels == {"route": "web.example"}
    assert (response.tasks[0].addresses, response.tasks[0].status.state) == (["10.0.0.3"], TaskState.RUNNING)
    assert response.networks[0].subnets[0].subnet == "10.0.0.0/20"


@pytest.mark.parametrize("method", LISTS)
async def test_a_worker_cannot_read_the_configuration_of_other_services(method: str) -> None:
    answer = await getattr(await discovery(), method)(LISTS[method](), None)
    assert b"w2" in answer or b"web.example" in answer
    assert X.encode() not in answer


@pytest.mark.parametrize("method", LISTS)
async def test_listing_is_denied_when_disabled(method: str) -> None:
    with pytest.raises(PermissionDenied, match="workers are not allowed to list services"):
        await getattr(await discovery(is_hidden=True), method)(LISTS[method](), None)


def test_control_and_logs_stay_closed_to_workers() -> None:
    closed = [
        rule for method, rule in rules().items() if method.startswith(("/pyswarm.v1.Control", "/pyswarm.v1.Logs"))
    ]
    assert closed
    assert not any(rule.admits(WORKER) for rule in closed)


async def test_one_node_cannot_monopolize_the_leader() -> None:
    servicer = await discovery()
    many = (servicer.ListNodes(pb.ListNodesRequest(), None) for _ in range(CALLS_PER_NODE_MAX + 3))
    answers = await asyncio.gather(*many, return_exceptions=True)
    assert sum(isinstance(each, ResourceExhausted) for each in answers) == 3
    assert await servicer.ListNodes(pb.ListNodesRequest(), None)
