"""Writes of services, stacks and secrets are checked against the cluster's routes."""

import asyncio

import pytest
from lib.managers.access_api import SHOP_OPERATOR, in_stack, spec_message, stack_request
from lib.managers.features import FEATURES
from lib.routes.route_api import RouteApi, certificate_secret, publishing, routed
from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.api.needs import NeedsServicer
from pyswarm.manager.api.path_queries import PathQueries
from pyswarm.manager.core.references.proxy_network import backend_address
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted
from pyswarm.proto.model.networks import PROXY_NETWORK_ID, NetworkReference, NetworkSpec
from pyswarm.proto.model.routes import PROXY_NAME, ResponseHeader, Route, RouteOptions
from pyswarm.proto.model.spec import EndpointSpec, SecretSpec, ServiceSpec
from pyswarm.proto.model.states import PublishMode
from pyswarm.proto.model.users import PortRange
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.needs_pb2 import ListUnmetNeedsRequest

WEB = routed("shop_web", "shop.test")
OWN = routed("shop_web", "shop.test", certificate="shop_tls")


def on_network(spec: ServiceSpec, name: str) -> ServiceSpec:
    return replace(spec, task_template=replace(spec.task_template, networks=(NetworkReference(network_name=name),)))


@pytest.mark.parametrize("spec", [WEB, on_network(WEB, "bridge"), on_network(WEB, "shop_net")])
async def test_a_second_deploy_changes_nothing(spec: ServiceSpec) -> None:
    api = await RouteApi.start()
    await api.deploy("shop", spec, NetworkSpec("shop_net"))
    assert backend_address(api.service("shop_web"))
    version, request = api.store.view.version, stack_request("shop", spec, NetworkSpec("shop_net"), prune=True)
    request.leaves_networks = False
    await api.control.ApplyStack(request, None)
    assert api.store.view.version == version


@pytest.mark.parametrize(
    ("first", "second"),
    [("a.test", "a.test/api"), ("*.a.test", "b.a.test"), ("b.a.test", "*.a.test"), ("*", "*/api")],
)
async def test_a_host_belongs_to_one_stack(first: str, second: str) -> None:
    api = await RouteApi.start()
    await api.create(routed("shop_web", first, protocol="http"))
    rival = routed("blog_web", second, protocol="http")
    plan = api.control.PlanStack(stack_request("blog", rival), None)
    for write in (api.create(rival), api.deploy("blog", rival), plan):
        with pytest.raises(AlreadyExists, match="by service shop_web, which belongs to stack shop"):
            await write
    await api.create(routed("shop_api", second, protocol="http"))
    await api.create(routed("blog_web", "c.b.a.test", "other.test"))


async def test_of_concurrent_or_batched_claims_one_succeeds() -> None:
    api = await RouteApi.start()
    results = await asyncio.gather(*(api.create(routed(f"shop_{n}", "a.test")) for n in "ab"), return_exceptions=True)
    assert [type(each) for each in results] == [type(None), AlreadyExists]
    requests = (pb.CreateServiceRequest(spec=spec_message(routed(f"shop_{n}", "b.test"))) for n in "cd")
    first, second = await api.write(*(pb.ClusterWrite(create_service=each) for each in requests))
    assert first.id == api.service("shop_c").id
    assert "b.test is already routed by service shop_c" in second.error.message


async def test_two_services_swap_routes_in_one_deploy_and_keep_their_tasks() -> None:
    api = await RouteApi.start()
    await api.deploy("shop", routed("shop_a", "a.test"), routed("shop_b", "b.test"))
    await api.deploy("shop", routed("shop_a", "b.test"), routed("shop_b", "a.test"))
    assert [each.service_name for each in (await api.list_routes()).routes] == ["shop_b", "shop_a"]
    assert api.service("shop_a").spec_version == 1


async def test_a_rollback_cannot_take_a_host_back() -> None:
    api = await RouteApi.start()
    await api.deploy("shop", WEB)
    await api.deploy("shop", in_stack("shop_web"))
    await api.create(routed("blog_web", "shop.test"))
    for write in (api.roll_back("shop_web"), api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)):
        with pytest.raises(AlreadyExists):
            await write
    await api.remove("blog_web")
    await api.reconcile()
    await api.roll_back("shop_web")
    assert backend_address(api.service("shop_web"))


@pytest.mark.parametrize(
    "rival",
    [publishing("x_lb", 80), publishing("x_lb", 443, publish_mode=PublishMode.HOST), a_service_spec(PROXY_NAME)],
)
async def test_routes_need_the_proxys_ports_and_name(rival: ServiceSpec) -> None:
    api = await RouteApi.start()
    await api.create(rival)
    with pytest.raises(AlreadyExists, match="routes need"):
        await api.create(WEB)
    assert not await api.reconcile()
    await api.remove(rival.name)
    await api.create(WEB)
    for _ in ("before the proxy exists", "afterwards"):
        with pytest.raises(AlreadyExists):
            await api.create(rival)
        await api.reconcile()
    await api.create(publishing("x_quic", 443, protocol="udp"))


async def test_one_deploy_replaces_a_published_port_by_a_route_and_back() -> None:
    api = await RouteApi.start()
    api.act_as(replace(SHOP_OPERATOR, ports=(PortRange(80, 80),), domains=("shop.test",)))
    await api.deploy("shop", publishing("shop_web", 80))
    await api.deploy("shop", WEB)
    assert await api.reconcile()
    await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)
    assert [each.spec.name for each in api.store.view.services()] == ["shop_web"]


async def test_a_users_network_of_the_proxys_name_is_left_alone() -> None:
    api = await RouteApi.start()
    await api.create_network(NetworkSpec(PROXY_NAME))
    with pytest.raises(AlreadyExists, match="network name"):
        await api.create(WEB)
    assert not await api.reconcile()
    await api.create(on_network(in_stack("shop_db"), PROXY_NAME))


@pytest.mark.parametrize("name", [PROXY_NAME, PROXY_NETWORK_ID, PROXY_NETWORK_ID[:12]])
async def test_only_routed_services_join_the_proxys_network(name: str) -> None:
    api = await RouteApi.start()
    await api.create(WEB)
    with pytest.raises(InvalidArgument, match="managed by pyswarm"):
        await api.create(on_network(in_stack("shop_db"), name))


async def test_a_service_on_an_encrypted_network_needs_an_encrypted_proxy() -> None:
    api = await RouteApi.start()
    await api.create_network(NetworkSpec("safe", options={"encrypted": ""}))
    await api.create(WEB)
    with pytest.raises(FailedPrecondition, match="encrypted network safe"):
        await api.update(on_network(WEB, "safe"))
    await api.update_proxy(is_encrypted=True)
    assert api.store.view.get("network", PROXY_NETWORK_ID).spec.is_encrypted
    await api.update(on_network(WEB, "safe"))
    with pytest.raises(FailedPrecondition, match="must stay encrypted"):
        await api.update_proxy(is_encrypted=False)


async def test_the_number_of_hosts_is_limited() -> None:
    api = await RouteApi.start()
    await api.create(routed("shop_many", *(f"h{n}.test" for n in range(1000))))
    with pytest.raises(ResourceExhausted, match="1,001 hosts"):
        await api.create(WEB)


@pytest.mark.long
async def test_the_size_of_options_is_limited_and_equal_options_count_once() -> None:
    def with_headers(values: list[str]) -> ServiceSpec:
        options = (RouteOptions(response_headers=(ResponseHeader("x-a", value),)) for value in values)
        routes = tuple(Route(f"h{n}.test", target_port=80, options=each) for n, each in enumerate(options))
        return replace(WEB, endpoint_spec=EndpointSpec(routes=routes))

    api = await RouteApi.start()
    with pytest.raises(ResourceExhausted, match="the options of all routes"):
        await api.create(with_headers([f"{n}{'$' * 2000}" for n in range(100)]))
    await api.create(with_headers(["$" * 2000] * 100))


async def test_an_own_certificate_must_exist_and_suit_its_host() -> None:
    api = await RouteApi.start()
    with pytest.raises(NotFound, match="secret shop_tls"):
        await api.deploy("shop", OWN)
    with pytest.raises(InvalidArgument, match="cannot be used"):
        await api.deploy("shop", OWN, SecretSpec(name="shop_tls", data=b"text"))
    with pytest.raises(InvalidArgument, match="not valid for that host"):
        await api.deploy("shop", OWN, certificate_secret("shop_tls", "other.test"))


async def test_a_host_has_one_certificate() -> None:
    api = await RouteApi.start()
    secrets = [certificate_secret(name, "shop.test") for name in ("shop_tls", "shop_other")]
    await api.deploy("shop", OWN, routed("shop_api", "shop.test/api"), *secrets)
    assert [each.certificate.source for each in (await api.list_routes()).routes] == ["secret", "secret"]
    with pytest.raises(InvalidArgument, match="two certificates"):
        await api.update(routed("shop_api", "shop.test/api", certificate="shop_other"))


async def test_an_own_certificate_follows_rotation_and_stays_while_used() -> None:
    api = await RouteApi.start()
    await api.deploy("shop", OWN, certificate_secret("shop_tls", "shop.test"))
    await api.reconcile()
    with pytest.raises(InvalidArgument, match="not valid for that host"):
        await api.rotate("shop_tls", certificate_secret("", "other.test").data)
    renewed = certificate_secret("", "shop.test").data
    await api.rotate("shop_tls", renewed)
    await api.reconcile()
    mounted = api.service(PROXY_NAME).spec.task_template.container_spec.secrets
    assert renewed in [api.store.view.secret(each.secret_id).spec.data for each in mounted]
    assert not (await api.control.PrunePayloads(pb.PrunePayloadsRequest(kind="secret", everything=True), None)).names
    with pytest.raises(FailedPrecondition, match="in use by service shop_web"):
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="shop_tls.2"), None)
    await api.control.RemoveStack(pb.RemoveStackRequest(name="shop"), None)
    await api.reconcile()
    assert not api.store.view.count("secret")


async def test_a_deploy_warns_of_a_certificate_version_that_rotation_leaves_behind() -> None:
    api = await RouteApi.start()
    await api.deploy("shop", OWN, certificate_secret("shop_tls", "shop.test"))
    await api.rotate("shop_tls", second := certificate_secret("", "shop.test").data)
    await api.deploy("shop", pinned := routed("shop_web", "shop.test", "shop.test/api", certificate="shop_tls.2"))
    await api.rotate("shop_tls", certificate_secret("", "shop.test").data)
    await api.reconcile()
    mounted = api.service(PROXY_NAME).spec.task_template.container_spec.secrets
    assert second in [api.store.view.secret(each.secret_id).spec.data for each in mounted]

    needs = NeedsServicer(api.store, PathQueries(lambda *_: False, SYSTEM_ENTROPY), FEATURES)
    for spec, count in ((OWN, 0), (pinned, 1)):
        request = ListUnmetNeedsRequest(services=[spec_message(spec)], only_volumes=True)
        warnings = (await needs.ListUnmetNeeds(request, None)).warnings
        assert sum("shop_tls.2 is one version of secret shop_tls" in text for text in warnings) == count


async def test_the_first_public_host_shows_the_terms() -> None:
    api = await RouteApi.start()
    assert not (await api.deploy("shop", WEB)).warnings
    assert "terms" in (await api.deploy("blog", routed("blog_web", "blog.example.com"))).warnings[0]
    assert not (await api.deploy("wiki", routed("wiki_web", "wiki.example.com"))).warnings
