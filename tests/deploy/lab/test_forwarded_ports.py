"""Which hosts serve each port of a lab, and the URLs that `up` prints for them."""

from lib.specs.builders import a_node, a_port, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.project_addresses import endpoints_of
from pyswarm.deploy.lab.uplink.ports import Port, Target, container_ports, published_ports
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.proto.model.states import NodeState, PublishMode, TaskState

NODES = [a_node("m1"), a_node("w1"), a_node("w2", state=NodeState.DOWN)]
M1, W1, _ = (node.description.hostname for node in NODES)
INGRESS = a_port(8080, mode=PublishMode.INGRESS)


def publishing(*ports):
    return replace(a_service(), ports=ports)


def test_every_ready_host_serves_an_ingress_port():
    service = publishing(INGRESS, replace(INGRESS, protocol="udp", host_ip="127.0.0.2"))
    assert published_ports([service], [], NODES) == {
        Port(8080): [Target(M1, 8080), Target(W1, 8080)],
        Port(8080, "udp"): [Target(M1, 8080, "127.0.0.2"), Target(W1, 8080, "127.0.0.2")],
    }


def test_a_port_in_host_mode_follows_its_running_tasks_and_stays_open_without_one():
    service = publishing(a_port(9000))
    tasks = [a_task("a", node="m1", state=TaskState.FAILED), a_task("b", node="w2"), a_task("c", node="w1")]
    assert published_ports([service], tasks, NODES) == {Port(9000): [Target(W1, 9000)]}
    assert published_ports([service], tasks[:2], NODES) == {Port(9000): []}


def test_up_prints_exactly_the_forwarded_ports():
    service = publishing(replace(INGRESS, host_ip="127.0.0.2"), a_port(9000), a_port(0))
    tasks = [a_task("a", node="m1"), a_task("b", node="w1")]
    tasks = [replace(task, status=replace(task.status, host_ports=(40000 + n,))) for n, task in enumerate(tasks)]
    listed = TaskList(tasks=tasks, revisions={}, services={}, nodes={node.id: node for node in NODES})
    lines = list(map(str, endpoints_of([service], listed, "127.0.0.1", is_lab=True)))
    assert lines == [f"http://127.0.0.1:{number} -> web:80" for number in (8080, 9000, 40000, 40001)]
    assert sorted(published_ports([service], tasks, NODES)) == [Port(8080), Port(9000), Port(40000), Port(40001)]


def test_a_containers_port_is_dialled_where_it_is_bound():
    bindings = [PortBinding("tcp", 80, "0.0.0.0", 81), PortBinding("tcp", 80, "::1", 82)]
    bindings += [PortBinding("udp", 53, "127.0.0.1", 83), PortBinding("sctp", 80, "0.0.0.0", 84)]
    assert container_ports({"m1": bindings}, taken=(), previous={}) == {
        Port(81): Target("m1", 81),
        Port(83, "udp"): Target("m1", 83, "127.0.0.1"),
    }


def test_a_containers_port_stays_with_its_first_host_and_yields_to_a_service():
    bindings = {host: [PortBinding("tcp", 80, "0.0.0.0", 81)] for host in ("m1", "w1", "w2")}
    previous = {Port(81): Target("w1", 81)}
    assert container_ports(bindings, taken=(), previous=previous) == previous
    assert container_ports(bindings, taken=[Port(81)], previous=previous) == {}
