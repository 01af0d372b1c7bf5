"""Published ports: given once, kept, and refused by name when they are taken."""

import pytest
from lib.specs.builders import a_port, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.manager.core.allocator.ports import DYNAMIC_PORTS, allocate_ports
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists
from pyswarm.proto.model.states import PublishMode

INGRESS, HOST = PublishMode.INGRESS, PublishMode.HOST
FIRST = DYNAMIC_PORTS.start


def test_an_unspecified_port_is_allocated_and_kept():
    web = a_service("web", ports=(a_port(DYNAMIC_PORTS.start, mode=INGRESS),))
    snapshot = Snapshot.of(web, version=1)
    spec = a_service_spec("api", ports=(a_port(0, mode=INGRESS),))
    (given,) = allocate_ports(snapshot, spec, None)
    assert given.published_port == DYNAMIC_PORTS.start + 1
    api = replace(a_service("api"), ports=(given,))
    assert allocate_ports(Snapshot.of(web, api, version=1), spec, api) == (given,)


@pytest.mark.parametrize(
    ("wanted", "given"),
    [
        pytest.param(((80, 0), (81, FIRST)), (FIRST + 1, FIRST), id="it makes way for one that is chosen"),
        pytest.param(((79, 0), (80, 0)), (FIRST + 1, FIRST), id="it is not given to another port"),
    ],
)
def test_allocated_ports_are_kept_or_reassigned_when_ports_are_added(
    wanted: tuple[tuple[int, int], ...], given: tuple[int, ...]
):
    api = a_service("api", ports=(a_port(FIRST, 80, INGRESS),))
    spec = a_service_spec("api", ports=tuple(a_port(published, target, INGRESS) for target, published in wanted))
    ports = allocate_ports(Snapshot.of(api, version=1), spec, api)
    assert tuple(p.published_port for p in ports) == given


@pytest.mark.parametrize(
    ("mine", "theirs", "conflict"),
    [(INGRESS, INGRESS, True), (HOST, INGRESS, True), (INGRESS, HOST, True), (HOST, HOST, False)],
)
def test_publish_modes_decide_whether_two_services_can_share_a_port(mine, theirs, conflict):
    snapshot = Snapshot.of(a_service("web", ports=(a_port(8080, mode=theirs),)), version=1)
    spec = a_service_spec("api", ports=(a_port(8080, mode=mine),))
    if conflict:
        with pytest.raises(AlreadyExists, match="8080/tcp is already published by service web"):
            allocate_ports(snapshot, spec, None)
    else:
        assert allocate_ports(snapshot, spec, None) == spec.endpoint_spec.ports
