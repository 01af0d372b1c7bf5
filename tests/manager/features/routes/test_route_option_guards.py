"""Route options are not lost to older clients, older managers or automatic rollbacks, and redirects end."""

import pytest
from lib.managers.access_api import in_stack
from lib.managers.features import start_rollback, undo_stack
from lib.routes.route_api import NOW, RouteApi
from msgspec.structs import replace

from pyswarm.cli.flags.values import parse_route
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rules.tasks.served_ports import routed_ports
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, ServiceSpec
from pyswarm.proto.v1 import types_pb2


def routed(*routes: str, name: str = "shop_web") -> ServiceSpec:
    return replace(in_stack(name), endpoint_spec=EndpointSpec(routes=tuple(map(parse_route, routes))))


OPEN = routed("a.test:80/https")
PROTECTED = routed("host=a.test,target=80,allow=10.0.0.0/8")
ADMIN = "host=a.test,path=/admin,target=80,allow=10.0.0.1"


def test_a_route_without_options_has_no_field_that_an_older_manager_refuses() -> None:
    assert not to_message(Route("a.test"), types_pb2.Route).HasField("options")


async def test_removing_options_warns_and_replaces_no_task() -> None:
    api = await RouteApi.start()
    await api.deploy("shop", PROTECTED)
    version = api.service("shop_web").spec_version
    response = await api.deploy("shop", OPEN)
    assert "a.test" in "".join(warning for warning in response.warnings if "allow" in warning)
    await api.update(PROTECTED)
    await api.update(OPEN)
    assert api.service("shop_web").spec_version == version


@pytest.mark.parametrize("protected", [PROTECTED, routed("a.test:80/https", ADMIN)])
async def test_a_failed_update_is_rolled_back_without_opening_a_route(protected: ServiceSpec) -> None:
    api = await RouteApi.start()
    await api.deploy("shop", OPEN)
    await api.deploy("shop", replace(protected, task_template=replace(OPEN.task_template, force_update=1)))
    automatic = start_rollback(api.store.view, api.service("shop_web"), now=NOW, why="").service
    await api.writer.write(undo_stack(api.store.view, "shop", new_id=SYSTEM_ENTROPY.new_id)[0].changes)
    for service in (automatic, api.service("shop_web")):
        assert (service.spec.endpoint_spec, service.spec.task_template.force_update) == (protected.endpoint_spec, 0)


async def test_a_route_that_returns_to_another_service_stays_protected() -> None:
    api = await RouteApi.start()
    await api.deploy("shop", OPEN)
    await api.deploy("shop", routed(), replace(PROTECTED, name="shop_new"))
    await api.writer.write(undo_stack(api.store.view, "shop", new_id=SYSTEM_ENTROPY.new_id)[0].changes)
    assert api.service("shop_web").spec.endpoint_spec == PROTECTED.endpoint_spec


async def test_redirects_cannot_form_a_cycle() -> None:
    api = await RouteApi.start()
    await api.create(routed("host=a.test,redirect=b.test", "host=b.test,path=/x,redirect=c.test"))
    assert not routed_ports(api.service("shop_web"))
    with pytest.raises(InvalidArgument, match=r"b\.test/x -> c\.test -> a\.test -> b\.test is a cycle"):
        await api.create(routed("host=c.test,redirect=a.test", name="blog_web"))
    await api.create(routed("host=c.test,redirect=a.test", "c.test/x:80/https", name="blog_web"))
