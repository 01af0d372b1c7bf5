"""Which range of the node's IDs a task's or a standalone container's user namespace gets."""

import pytest

from pyswarm.common.specs.runtime_config import spec_from_config
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.objects import STACK_LABEL, NodeDescription, Task
from pyswarm.proto.model.spec import Companion, ContainerSpec, TaskSpec
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.model.states import CompanionKind
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.container_config import container_config
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import members_of
from pyswarm.worker.network.port import JoinedNetwork
from pyswarm.worker.standalone.shared_containers import shared_id_range

RUNNING = [
    pb.Container(id=name, config=pb.ContainerConfig(user_namespace=id_range))
    for name, id_range in (("shop", "stack:shop"), ("blog", "stack:blog"), ("plain", ""))
]


@pytest.mark.parametrize(
    ("mode", "labels", "id_range"),
    [("auto", {STACK_LABEL: "shop"}, "stack:shop"), ("auto", {}, "service:s1"), ("host", {}, ""), ("", {}, "")],
)
def test_all_containers_of_a_task_get_the_range_of_the_main_one(
    mode: str, labels: dict[str, str], id_range: str
) -> None:
    sidecar = Companion("side", CompanionKind.SIDECAR, ContainerSpec(labels={STACK_LABEL: "other"}))
    main = ContainerSpec(labels=labels, user_namespace=mode, layer_limit_bytes=1 << 30)
    accepted = AcceptedTask(Task(id="t1", service_id="s1"), TaskSpec(main, companions=(sidecar,)))
    configs = [
        container_config(accepted, node_id="n1", node=NodeDescription(), joined=JoinedNetwork(""), member=member)
        for member in members_of(accepted)
    ]
    assert [(config.user_namespace, config.layer_limit_bytes) for config in configs] == [
        (id_range, 0),
        (id_range, 1 << 30),
    ]
    assert spec_from_config(configs[0]).user_namespace == ("auto" if id_range else "")


def joining(mode: str, *, network: str = "", pid: str = "", ipc: str = "") -> StandaloneSpec:
    network, pid, ipc = (name and f"container:{name}" for name in (network, pid, ipc))
    container = ContainerSpec(user_namespace=mode, confinement=Confinement(pid_namespace=pid, ipc_namespace=ipc))
    return StandaloneSpec(container_spec=container, endpoints=(StandaloneEndpoint(network or "bridge"),))


@pytest.mark.parametrize(
    ("spec", "id_range"),
    [
        (joining("auto"), ""),
        (joining("auto", network="shop"), "stack:shop"),
        (joining("auto", network="plain"), ""),
        (joining("auto", network="blog", pid="shop", ipc="shop"), "stack:shop"),
        (joining("", pid="plain"), ""),
    ],
)
def test_a_standalone_container_gets_the_range_of_the_one_that_it_joins(spec: StandaloneSpec, id_range: str) -> None:
    assert shared_id_range(spec, RUNNING) == id_range


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (joining("auto", pid="shop", ipc="blog"), "different user namespaces"),
        (joining("auto", ipc="plain"), "without a user namespace"),
        (joining("", pid="shop"), "with a user namespace"),
    ],
)
def test_processes_and_ipc_are_not_shared_across_ranges(spec: StandaloneSpec, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        shared_id_range(spec, RUNNING)
