"""The managers check a route's password secret, keep its hashes secret, and never open a protected route unnoticed."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, in_stack, label_of
from lib.routes.password_hashes import BCRYPT, OTHER_BCRYPT, SLOW_BCRYPT
from lib.routes.route_api import RouteApi
from msgspec.structs import replace

from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.option_guards import with_current_protection
from pyswarm.manager.features.routes.protection import protection_warnings
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted, SwarmError
from pyswarm.proto.model.routes import PROXY_NAME, Route, RouteOptions
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, SecretSpec, ServiceSpec
from pyswarm.proto.v1 import control_pb2 as pb

LAN = ("10.0.0.0/8",)


def route(address: str, **options: Any) -> Route:
    host, slash, path = address.partition("/")
    return Route(host, slash + path, 8000, "http", options=RouteOptions(**options))


def web(*routes: Route, ports: tuple[PortConfig, ...] = ()) -> ServiceSpec:
    return replace(in_stack("shop_web"), endpoint_spec=EndpointSpec(ports=ports, routes=routes))


def users(name: str = "shop_users", text: str = f"ann:{BCRYPT}") -> SecretSpec:
    return SecretSpec(name=name, labels=label_of(name), data=text.encode())


def mounted_secrets(api: RouteApi) -> str:
    references = api.service(PROXY_NAME).spec.task_template.container_spec.secrets
    return "".join(api.store.view.secret(each.secret_id).spec.data.decode() for each in references)


SITE, ADMIN = route("shop.test"), route("shop.test/admin", basic_auth="shop_users")


async def test_the_secret_is_checked_follows_rotation_stays_while_used_and_enters_no_config():
    api = await RouteApi.start()
    with pytest.raises(NotFound, match=r"basic_auth of service shop_web, does not exist\n.*--label \S+=shop`"):
        await api.deploy("shop", web(ADMIN))
    with pytest.raises(InvalidArgument, match=r"Apache's MD5.*\n.*secret rotate shop_users FILE"):
        await api.deploy("shop", web(ADMIN), users(text="ann:$apr1$a$b"))
    await api.deploy("shop", web(ADMIN), users())
    await api.reconcile()
    assert BCRYPT in mounted_secrets(api)
    with pytest.raises(InvalidArgument, match="line 1"):
        await api.rotate("shop_users", b"ann")
    await api.rotate("shop_users", f"ann:{OTHER_BCRYPT}".encode())
    await api.reconcile()
    assert OTHER_BCRYPT in mounted_secrets(api)
    assert not any(b"$2y$" in config.spec.data for config in api.store.view.configs())
    with pytest.raises(FailedPrecondition, match="in use by service shop_web as the basic_auth of a route"):
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="shop_users.2"), None)


async def test_a_route_cannot_name_a_version_that_rotation_would_leave_behind():
    api = await RouteApi.start()
    await api.deploy("shop", web(ADMIN), users())
    await api.rotate("shop_users", f"ann:{OTHER_BCRYPT}".encode())
    with pytest.raises(InvalidArgument, match=r"is one version of secret shop_users.*\nName shop_users"):
        await api.deploy("shop", web(route("shop.test/admin", basic_auth="shop_users.2")))


async def test_a_cycle_error_hides_the_redirects_of_another_stack():
    api = await RouteApi.start()
    routes = (route("blog.test", redirect="private.test"), route("private.test", redirect="shop.test"))
    await api.deploy("blog", replace(in_stack("blog_web"), endpoint_spec=EndpointSpec(routes=routes)))
    api.act_as(replace(SHOP_OPERATOR, domains=("shop.test",)))
    with pytest.raises(InvalidArgument, match=r"shop\.test -> blog\.test.* is a cycle") as refusal:
        await api.create(web(route("shop.test", redirect="blog.test")))
    assert "private.test" not in refusal.value.message


async def test_an_operator_cannot_use_the_secret_of_another_stack():
    api = await RouteApi.start()
    await api.deploy("blog", in_stack("blog_web"), users("blog_users"))
    api.act_as(replace(SHOP_OPERATOR, domains=("shop.test",)))
    with pytest.raises(SwarmError, match="blog_users was not found in your stacks"):
        await api.create(web(route("shop.test", basic_auth="blog_users")))


async def test_a_route_without_its_secret_is_closed_and_reported():
    api = await RouteApi.start()
    await api.deploy("shop", web(SITE, ADMIN), users())
    await api.writer.write([Delete("secret", secret.id) for secret in api.store.view.secrets()])
    await api.reconcile()
    assert b"deny deny_status 503 if TRUE" in proxy_files(api.store.view)["haproxy.cfg"]
    site, admin = (await api.list_routes()).routes
    assert not site.port_problem
    assert "shop.test/admin is closed: its basic_auth secret shop_users does not exist" in admin.port_problem


@pytest.mark.parametrize(
    "routes",
    [
        (route("shop.test/admin", allow=LAN), route("shop.test/Admin")),
        (route("shop.test", allow=LAN), route("shop.test/public", strip_prefix=True)),
        (route("shop.test/admin", allow=LAN, strip_prefix=True), SITE),
    ],
)
async def test_an_open_route_to_everything_that_another_protects_is_refused(routes: tuple[Route, ...]):
    api = await RouteApi.start()
    with pytest.raises(InvalidArgument, match="would bypass the protection"):
        await api.create(web(*routes))


async def test_the_hashes_of_all_secrets_are_limited():
    api, text = await RouteApi.start(), "".join(f"{number}:{SLOW_BCRYPT}\n" for number in range(39))
    routes = [route(f"{number}.shop.test", basic_auth=f"shop_{number}") for number in range(5)]
    with pytest.raises(ResourceExhausted, match="delay each reload"):
        await api.deploy("shop", web(*routes), *(users(each.options.basic_auth, text) for each in routes))


@pytest.mark.parametrize(
    ("spec", "warning"),
    [
        (web(SITE, ADMIN, route("shop.test/admin/public", inherit="false"), route("www.test/blog")), ""),
        (web(ADMIN, route("www.test", redirect="shop.test")), ""),
        (web(ADMIN, route("*.shop.test")), "route *.shop.test reaches the same port as shop.test/admin"),
        (web(ADMIN, route("")), "route * reaches"),
        (web(ADMIN, ports=(PortConfig(target_port=8000),)), "also publishes port 8000"),
    ],
)
def test_other_ways_to_the_protected_port_are_reported(spec: ServiceSpec, warning: str):
    assert [warning in text for text in protection_warnings(Snapshot(), [spec])] == [True] * bool(warning)


async def test_a_published_port_beside_a_password_must_say_who_may_connect():
    api, port = await RouteApi.start(), PortConfig(target_port=8000, published_port=8000)
    with pytest.raises(InvalidArgument, match="also publishes port 8000, which bypasses the protection"):
        await api.deploy("shop", web(ADMIN, ports=(port,)), users())
    await api.deploy("shop", web(ADMIN, ports=(replace(port, host_ip="127.0.0.1"),)), users())

    unstated = web(ADMIN, ports=(port,))
    await api.update(replace(unstated, labels={**unstated.labels, "com.pyswarm.ports.public": "8000"}))
    with pytest.raises(InvalidArgument, match="bypasses the protection"):
        await api.update(unstated)


async def test_a_stack_rollback_warns_of_the_routes_that_it_opens():
    api = await RouteApi.start()
    await api.deploy("shop", web(SITE), users())
    await api.deploy("shop", web(route("shop.test", allow=LAN), ADMIN), users())
    first, second = (await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)).warnings
    assert "shop.test loses its allow" in first
    assert "loses its protected route shop.test/admin" in second


async def test_an_automatic_rollback_protects_a_restored_route_below_a_protected_path():
    api = await RouteApi.start()
    await api.deploy("shop", web(SITE, ADMIN), users())
    previous = web(SITE, route("shop.test/admin/logs"))
    (spec,) = with_current_protection(api.store.view, [api.service("shop_web")], [previous])
    assert [each.options.basic_auth for each in spec.endpoint_spec.routes] == ["", "shop_users", "shop_users"]
