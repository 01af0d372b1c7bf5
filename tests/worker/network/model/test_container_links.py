"""Which links a container gets."""

import pytest

from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.worker.network.model.container_links import NetworkRequest, free_link, gateway_link

OPEN, INTERNAL = NetworkSettings(), NetworkSettings(is_internal=True)


@pytest.mark.parametrize(
    ("network_request", "networks", "link"),
    [
        pytest.param(NetworkRequest("c"), [], "eth0", id="without a network it is the only one"),
        pytest.param(NetworkRequest("c"), [OPEN, INTERNAL], "eth2", id="behind those of the networks"),
        pytest.param(
            NetworkRequest("c", publishes=True), [OPEN, INTERNAL], "eth2", id="a published port moves nothing"
        ),
        pytest.param(NetworkRequest("c"), [INTERNAL], "", id="internal networks lead nowhere"),
        pytest.param(NetworkRequest("c", publishes=True), [INTERNAL], "eth1", id="but published ports answer"),
        pytest.param(NetworkRequest("c", built_in="none"), [], "", id="none"),
    ],
)
def test_the_link_to_the_gateway_is_the_last(
    network_request: NetworkRequest, networks: list[NetworkSettings], link: str
):
    assert gateway_link(network_request, networks) == link


def test_one_more_link_takes_the_first_free_name():
    assert free_link(["lo", "eth0", "eth2"]) == "eth1"
