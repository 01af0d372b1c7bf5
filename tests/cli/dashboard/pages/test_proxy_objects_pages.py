"""The dashboard hides the proxy's secrets and events until the user asks for them."""

import pytest
from lib.monitoring import dashboard_samples as samples
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages import Request, render
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.spec import SecretSpec
from pyswarm.proto.v1.control_pb2 import ClusterEvent

NAME = "pyswarm-proxy-cert-a1"


@pytest.mark.parametrize(("page", "show"), [("resources", "all"), ("events", "proxy")])
def test_a_link_or_a_search_shows_the_hidden_entries(page: str, show: str):
    event = ClusterEvent(type="secret", action="create", id="a1", attributes={"name": NAME})
    cluster = replace(samples.broken_cluster(), secrets=(Secret("a1", spec=SecretSpec(NAME)),), events=(event,))

    def html(**fields: str) -> str:
        request = Request(page, **fields)
        return "".join(render(cluster.view_for(request), request).fragments.values())

    assert NAME not in html()
    assert "Hidden: 1 " in html()
    assert f"show={show}" in html()
    assert NAME in html(show=show)
    assert NAME in html(query="cert")
