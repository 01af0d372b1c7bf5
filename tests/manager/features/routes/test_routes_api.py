"""The Routes service, and what callers may do with routes and with the proxy's objects."""

from typing import Any

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, in_stack, stack_request
from lib.routes.route_api import NOW, PROXY, RouteApi, certificate_secret, routed
from msgspec.structs import replace

from pyswarm.manager.api.access.relay import check_permitted
from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.api.audit.operations import describe_write
from pyswarm.manager.api.explain.events import user_events
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, PermissionDenied
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.routes import CERTIFICATE_LABEL, PROXY_NAME, HostCertificate
from pyswarm.proto.model.spec import SecretReference
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import User
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import relay_pb2


async def with_proxy() -> RouteApi:
    api = await RouteApi.start()
    await api.deploy("blog", routed("blog_web", "blog.test"), certificate_secret("blog_tls", "shop.test"))
    await api.reconcile()
    return api


async def test_not_even_root_edits_mounts_or_imitates_the_proxys_objects() -> None:
    api = await with_proxy()
    proxy, plain = api.service(PROXY_NAME).spec, in_stack("shop_web")
    files = proxy.task_template.container_spec
    secret, config = files.secrets[0].secret_name, files.configs[0].config_name
    container = replace(plain.task_template.container_spec, secrets=(SecretReference(secret_name=secret),))
    mounting = replace(plain, task_template=replace(plain.task_template, container_spec=container))
    for write in (
        api.remove(PROXY_NAME),
        api.update(replace(proxy, labels={**proxy.labels, "a": "b"})),
        api.create(replace(plain, labels={PROXY_LABEL: "service"})),
        api.create(mounting),
        api.control.PlanStack(stack_request("shop", mounting), None),
        api.create_secret("mine", {CERTIFICATE_LABEL: "blog.test"}),
        api.rotate(secret),
        api.rotate(config, kind="config"),
        api.control.UpdateSecret(pb.UpdateSecretRequest(id=secret), None),
        api.control.RemoveConfig(pb.RemoveConfigRequest(id=config), None),
    ):
        with pytest.raises(PermissionDenied):
            await write


async def test_a_route_is_pending_until_a_running_proxy_has_it_and_its_certificate() -> None:
    async def pending() -> list[str]:
        return [status.route.host for status in (await api.list_routes()).routes if status.is_pending]

    api = await RouteApi.start()
    await api.deploy("blog", routed("blog_web", "blog.test", protocol="http"))
    await api.reconcile()
    assert await pending() == ["blog.test"]
    task = Task("proxy", service_id=api.service(PROXY_NAME).id, status=TaskStatus(TaskState.RUNNING))
    await api.writer.write((Create(replace(task, desired_state=TaskState.RUNNING)),))
    assert await pending() == []

    await api.deploy("shop", routed("shop_web", "local.test", "public.example.com"))
    assert await pending() == ["local.test", "public.example.com"]
    await api.reconcile()
    assert await pending() == ["local.test"]  # nothing signs its certificate here


async def test_the_proxy_can_be_restarted() -> None:
    api = await with_proxy()
    listing = await api.control.ListServices(pb.ListServicesRequest(ids=[PROXY_NAME]), None)
    spec = pb.ListServicesResponse.FromString(listing).services[0].spec
    spec.task_template.force_update += 1
    await api.control.UpdateService(pb.UpdateServiceRequest(id=PROXY_NAME, spec=spec), None)
    assert api.service(PROXY_NAME).spec_version == 2
    assert not await api.reconcile()


async def test_an_operator_cannot_enter_the_proxy() -> None:
    api = await with_proxy()
    task, request = Task("t", service_id=api.service(PROXY_NAME).id), relay_pb2.RelayRequest(exec={"args": ["sh"]})
    with pytest.raises(PermissionDenied):
        check_permitted(rights_of(User("u", spec=OPERATOR)), api.store.view, task, request)


async def test_a_scoped_operator_has_only_their_own_routes_and_certificates() -> None:
    api = await with_proxy()
    api.act_as(replace(SHOP_OPERATOR, domains=("*.test",)))
    with pytest.raises(PermissionDenied, match="secret blog_tls was not found in your stacks"):
        await api.create(routed("shop_web", "shop.test", certificate="blog_tls"))
    with pytest.raises(AlreadyExists, match=r"service \(hidden\), which belongs to stack \(hidden\)") as raised:
        await api.create(routed("shop_web", "blog.test"))
    assert "blog" not in raised.value.remedy
    own = routed("shop_web", "shop.test", certificate="shop_tls")
    await api.deploy("shop", own, certificate_secret("shop_tls", "shop.test"))
    await api.reconcile()
    await api.rotate("shop_tls", certificate_secret("", "shop.test").data)
    assert [each.route.host for each in (await api.list_routes()).routes] == ["shop.test"]
    await api.control.RemoveStack(pb.RemoveStackRequest(name="shop"), None)


@pytest.mark.parametrize("host", ["shop.test", "myshop.test", "a.one.test", "*.one.test", "*"])
async def test_a_scoped_operator_routes_only_their_domains(host: str) -> None:
    api = await RouteApi.start()
    api.act_as(replace(SHOP_OPERATOR, domains=("one.test", "*.shop.test")))
    await api.create(routed("shop_web", "one.test", "a.b.shop.test", "*.shop.test"))
    with pytest.raises(PermissionDenied, match="outside your domains"):
        await api.update(routed("shop_web", host, protocol="http"))


async def test_no_response_event_or_audit_record_has_a_key() -> None:
    api = await with_proxy()
    outputs = [
        await api.update_proxy(acme_ca_pem=PROXY.placeholder_pem),
        await api.list_routes(),
        await api.control.ListSecrets(pb.ListSecretsRequest(), None),
        await api.control.ListConfigs(pb.ListConfigsRequest(), None),
        [user_events(commit.events, commit.snapshot) for commit in api.store.history()],
        describe_write(api.store.view, (Create(PROXY),), "proxy.update"),
    ]
    assert "BEGIN CERTIFICATE" in repr(outputs)
    assert "PRIVATE KEY" not in repr(outputs)


@pytest.mark.parametrize(
    "fields",
    [
        {"replicas": -1},
        {"constraints": ["nonsense"]},
        {"image": "No Image"},
        {"acme_email": "a@b.test,c@d.test"},
        {"acme_directory": "http://ca.test/"},
        {"acme_directory": "https://user:password@ca.test/"},
        {"acme_directory": "https://[/"},
        {"acme_ca_pem": "text"},
    ],
    ids=str,
)
async def test_invalid_settings_are_refused(fields: dict[str, Any]) -> None:
    api = await RouteApi.start()
    with pytest.raises(InvalidArgument):
        await api.update_proxy(**fields)


async def test_settings_change_one_by_one_and_start_nothing() -> None:
    api = await RouteApi.start()
    await api.update_proxy(replicas=5, acme_email="ops@shop.test")
    info = await api.update_proxy(replicas=0)
    assert (info.spec.replicas, info.effective.replicas, info.spec.acme_email) == (0, 3, "ops@shop.test")
    assert not await api.reconcile()
    assert not api.store.view.count("network")


async def test_constraints_that_would_stop_all_routes_are_refused() -> None:
    api = await with_proxy()
    with pytest.raises(FailedPrecondition, match="no node"):
        await api.update_proxy(constraints=["node.labels.edge==yes"])


async def test_why_shows_the_problems_of_certificates_and_of_the_proxy() -> None:
    api = await with_proxy()
    record = HostCertificate("blog.test", error="no such name", remedy="Add it.", next_attempt_at=NOW + 60)
    await api.writer.write((Create(record),))
    explanation = await api.control.Explain(pb.ExplainRequest(name="blog_web"), None)
    *_, route, proxy = explanation.facts
    assert route.startswith("route blog.test:8000/https: no certificate yet; no such name; next attempt at ")
    assert proxy == "the proxy is starting"
    assert "Add it." in explanation.remedies
