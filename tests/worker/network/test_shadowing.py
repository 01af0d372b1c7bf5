"""Services' ports that are shadowed by standalone containers on this node."""

from pyswarm.proto.model.network_views import Share
from pyswarm.proto.model.standalone import PortBinding
from pyswarm.worker.network.standalone.sandbox import Sandbox, shadowed_port_problems

MINE = Sandbox("1" * 64, "mine", ports=(PortBinding("tcp", 80, "0.0.0.0", 8080), PortBinding("udp", 53, "::", 53)))


def test_a_shadowed_service_port_is_reported_with_the_containers_name():
    (problem,) = shadowed_port_problems([MINE], [Share("tcp", 8080, node, 1) for node in (2, 3)])
    assert problem.what.startswith("port 8080/tcp of a service is shadowed on this node by container mine")
    assert "Stop container mine" in problem.remedy


def test_additional_shadowed_ports_are_counted():
    (problem,) = shadowed_port_problems([MINE], [Share("tcp", 8080, 2, 1), Share("udp", 53, 2, 1)])
    assert problem.what.startswith("port 53/udp (and 1 more) of a service")


def test_another_protocol_or_an_equal_target_port_is_not_shadowing():
    assert shadowed_port_problems([MINE], [Share("udp", 8080, 2, 1), Share("tcp", 80, 2, 1)]) == ()
