"""The node description, and the generic resources and labels that a task's container gets."""

from lib.specs.builders import a_service, a_task
from msgspec.structs import replace

from pyswarm.common.node_config.parse import settings_of
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.resources import GenericResource
from pyswarm.worker.agent.describe import declared_node_of, describe_node
from pyswarm.worker.agent.tasks.container_config import container_config
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.network.port import JoinedNetwork


def test_a_node_reports_the_labels_and_resources_of_its_configuration():
    given = {"labels": ["disk=ssd", "edge"], "node-generic-resources": ["gpu=g2", "gpu=g1", "licence=3"]}
    description = describe_node(declared_node_of(settings_of(given)))
    assert description.engine_labels == {"disk": "ssd", "edge": ""}
    assert description.resources.generic == (
        GenericResource("gpu", name="g1"),
        GenericResource("gpu", name="g2"),
        GenericResource("licence", 3),
    )
    assert description.resources.pids > 100


def test_the_reserve_is_taken_from_the_allocatable_resources_and_not_from_the_total():
    given = {"reserve.memory": "100m", "reserve.pids": 50, "reserve.cpus": 0.5, "node-generic-resources": ["licence=3"]}
    description = describe_node(declared_node_of(settings_of(given)))
    total, allocatable = description.resources, description.allocatable
    assert replace(total, generic=()) == describe_node().resources
    assert allocatable.memory_bytes <= total.memory_bytes - (100 << 20)
    assert allocatable.pids <= total.pids - 50
    assert (allocatable.nano_cpus, allocatable.generic) == (total.nano_cpus - 500_000_000, total.generic)


def test_the_node_itself_may_be_an_extra_host():
    web = a_service("web")
    hosts = ("host.docker.internal:host-gateway", "db:fd00::1")
    spec = replace(web.spec.task_template.container_spec, extra_hosts=hosts)
    accepted = AcceptedTask(a_task("t", service=web), replace(web.spec.task_template, container_spec=spec), "web")
    config = container_config(
        accepted, node_id="n1", node=NodeDescription(), joined=JoinedNetwork("", gateway="172.30.0.1")
    )
    assert list(config.extra_hosts) == ["host.docker.internal:172.30.0.1", "db:fd00::1"]


def test_a_container_has_the_labels_by_which_docker_finds_those_of_a_service():
    web = a_service("web")
    task = a_task("t", service=web, node="n1", slot=2)
    accepted = AcceptedTask(task, web.spec.task_template, service_name="web")
    config = container_config(
        accepted, node_id="n1", node=NodeDescription(), joined=JoinedNetwork("", gateway="172.30.0.1")
    )
    found = {name: value for name, value in config.labels.items() if name.startswith("com.docker.swarm.")}
    assert found == {
        "com.docker.swarm.node.id": "n1",
        "com.docker.swarm.service.id": web.id,
        "com.docker.swarm.service.name": "web",
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": "t",
        "com.docker.swarm.task.name": "web.2.t",
    }


def test_a_container_gets_variables_for_its_generic_resources():
    train = a_service("train", reserve_generic={"gpu": 2, "licence": 1})
    resources = (GenericResource("gpu", name="g1"), GenericResource("gpu", name="g4"), GenericResource("licence", 1))
    task = replace(a_task("t", service=train), assigned_generic=resources)
    accepted = AcceptedTask(task, train.spec.task_template, service_name="train")
    config = container_config(
        accepted, node_id="n1", node=NodeDescription(), joined=JoinedNetwork("", gateway="172.30.0.1")
    )
    assert list(config.env) == ["DOCKER_RESOURCE_GPU=g1,g4", "DOCKER_RESOURCE_LICENCE=1"]
