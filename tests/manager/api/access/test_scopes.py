"""What an operator who is limited to stacks may write, and that errors reveal nothing of other stacks."""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack, label_of
from lib.specs.builders import a_revision, a_service
from lib.specs.elevated import container, port, template, volume
from msgspec.structs import replace

from pyswarm.common.specs.compose_labels import NAME_LABEL, SERVICE_LABEL
from pyswarm.manager.api.access.scope import Scope, check_new_stack, check_scope
from pyswarm.manager.core.ownership.references import Dependent, Need, spec_of_revision
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound, PermissionDenied, SwarmError
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.objects import STACK_LABEL, VERSION_OF_LABEL, Secret
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import ConfigReference, ConfigSpec, Dependency, NodeSpec, SecretReference, SecretSpec
from pyswarm.proto.model.states import Availability, PublishMode, StartCondition
from pyswarm.proto.model.users import PortRange, User, UserRole, UserSpec
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import networks_pb2, types_pb2

WEB = in_stack("shop_web")
BLOG = (
    port(8080)(in_stack("blog_web")),
    SecretSpec("blog_key", label_of("blog"), b"content"),
    ConfigSpec("blog_conf", label_of("blog"), b"content"),
    NetworkSpec("blog_net"),
)


def on_network(name: str) -> Callable[..., object]:
    return template(networks=(NetworkReference(network_name=name),))


def with_secret(name: str) -> Callable[..., object]:
    return container(secrets=(SecretReference(secret_name=name),))


async def as_alice(*, with_blog: bool = True) -> AccessApi:
    api = await AccessApi.start()
    await api.create_network(NetworkSpec("proxy"))
    if with_blog:
        await api.deploy("blog", *BLOG)
    api.act_as(SHOP_OPERATOR)
    return api


async def test_a_stack_goes_through_its_whole_life() -> None:
    api = await as_alice()
    networks = template(networks=tuple(NetworkReference(network_name=name) for name in ("proxy", "shop_net")))
    web = networks(with_secret("shop_key")(port(8000)(volume("shop_web-{{.Task.Slot}}")(WEB))))
    rest = (SecretSpec("shop_key", label_of("shop"), b"content"), NetworkSpec("shop_net"))
    await api.deploy("shop", web, *rest)
    await api.deploy("shop", web, port(0)(in_stack("shop_api")), *rest)
    await api.rotate("shop_key")
    await api.roll_back("shop_web")
    await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)
    await api.control.RemoveStack(pb.RemoveStackRequest(name="shop"), None)
    assert [service.spec.name for service in api.store.view.services()] == ["blog_web"]
    assert [secret.spec.name for secret in api.store.view.secrets()] == ["blog_key"]


async def test_a_container_name_outside_the_stack_can_be_kept_but_not_taken() -> None:
    api = await AccessApi.start()
    postgres, other = (container(labels={NAME_LABEL: name}) for name in ("postgres", "blog-db-1"))
    await api.create(postgres(WEB))
    api.act_as(SHOP_OPERATOR)
    await api.update(container(env=("A=1",))(postgres(WEB)))
    with pytest.raises(PermissionDenied, match="container name blog-db-1 is outside your stacks"):
        await api.update(other(WEB))
    with pytest.raises(PermissionDenied, match="container name postgres is outside your stacks"):
        await api.create(postgres(in_stack("shop_db")))
    await api.update(container(labels={NAME_LABEL: "shop-front"})(WEB))


@pytest.mark.parametrize(
    "labels",
    [{SERVICE_LABEL: "admin-db"}, *({NAME_LABEL: f"shop-admin-db-{slot}"} for slot in ("1", "2", "{{.Task.Slot}}"))],
)
async def test_a_container_name_of_a_stack_with_a_longer_name_cannot_be_taken(labels: dict[str, str]) -> None:
    api = await AccessApi.start()
    await api.deploy("shop-admin", container(labels={SERVICE_LABEL: "db"})(in_stack("shop-admin_db")))
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match=r"container name shop-admin-db-. is in use outside your stacks"):
        await api.deploy("shop", container(labels={SERVICE_LABEL: "web"} | labels)(WEB))
    await api.deploy("shop", container(labels={SERVICE_LABEL: "admin-web"})(WEB))


async def test_a_secret_can_be_removed_and_created_again() -> None:
    api = await as_alice()
    await api.create_secret("shop_key")
    await api.create(with_secret("shop_key")(WEB))
    await api.update(WEB)
    await api.control.RemoveSecret(pb.RemoveSecretRequest(id="shop_key"), None)
    await api.create_secret("shop_key")


OUTSIDE = {
    "labels: it belongs to no stack": lambda spec: replace(spec, labels={}),
    "labels: stack blog is not one of yours": lambda spec: replace(spec, labels=label_of("blog")),
    "labels: the container label": container(labels=label_of("blog")),
    "mounts: volume blog_data is outside": volume("blog_data"),
    "mounts: volume shop{{.Node.Hostname}} is outside": volume("shop{{.Node.Hostname}}"),
    "mounts: volume {{": volume('{{"blog_data"}}'),
    "secrets: secret blog_key was not found": with_secret("blog_key"),
    "configs: config blog_conf was not found": container(configs=(ConfigReference(config_name="blog_conf"),)),
    "networks: network blog_net was not found": on_network("blog_net"),
    "endpoint_spec.ports: port 443 is outside your ports (8000-8099, 30000-32767)": port(443),
    "endpoint_spec.ports: port 8100 is outside": port(8100, mode=PublishMode.HOST),
    "endpoint_spec.ports: the node would publish": port(0, mode=PublishMode.HOST),
    "depends_on: service blog_web was not found": lambda spec: replace(
        spec, depends_on=(Dependency("blog_web", StartCondition.STARTED),)
    ),
    "placement.affinities": lambda _: in_stack("shop_web", affinities=("service!=blog_web",)),
    "placement.affinities: ": lambda _: in_stack("shop_web", affinities=("service.labels.tier!=db",)),
}


@pytest.mark.long
@pytest.mark.parametrize("expected", OUTSIDE)
async def test_a_service_cannot_use_anything_outside_the_scope(expected: str) -> None:
    api, spec = await as_alice(), OUTSIDE[expected](WEB)
    with pytest.raises(PermissionDenied) as on_create:
        await api.create(spec)
    await api.create(WEB)
    with pytest.raises(PermissionDenied) as on_update:
        await api.update(spec)
    # A rollback has no request to check: only the check of the plan can refuse it.
    api.act_as(None)
    await api.update(spec)
    await api.update(WEB)
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied) as on_rollback:
        await api.roll_back("shop_web")
    for caught in (on_create, on_update, on_rollback):
        assert f"service shop_web: {expected}" in caught.value.message


async def test_an_allocated_port_must_be_in_the_range_too() -> None:
    api = await as_alice()
    api.act_as(replace(SHOP_OPERATOR, ports=(PortRange(8000, 8099),)))
    with pytest.raises(PermissionDenied, match="port 30000 is outside"):
        await api.create(port(0)(WEB))


async def test_new_names_start_with_the_stack() -> None:
    api = await as_alice()
    for call in (
        lambda: api.create(replace(WEB, name="web")),
        lambda: api.create_secret("key", label_of("shop")),
        lambda: api.create_network(NetworkSpec("net", label_of("shop"))),
        lambda: api.deploy("shop", WEB, ConfigSpec("conf", label_of("shop"))),
    ):
        with pytest.raises(PermissionDenied, match="name: it must start with shop_"):
            await call()


async def test_subnets_are_automatic_and_nodes_and_shared_networks_are_read_only() -> None:
    api = await as_alice()
    drained = to_message(NodeSpec(availability=Availability.DRAIN), types_pb2.NodeSpec)
    for call in (
        lambda: api.create_network(NetworkSpec("shop_net", label_of("shop"), subnets=(Subnet("172.28.0.0/16"),))),
        lambda: api.control.UpdateNode(pb.UpdateNodeRequest(id="n1", spec=drained), None),
        lambda: api.networks.RemoveNetwork(networks_pb2.RemoveNetworkRequest(id="proxy"), None),
    ):
        with pytest.raises(PermissionDenied):
            await call()


async def test_pruning_stays_in_the_scope() -> None:
    api = await as_alice()
    await api.deploy("shop", WEB, SecretSpec("shop_key", label_of("shop"), b"content"), NetworkSpec("shop_net"))
    secrets = await api.control.PrunePayloads(pb.PrunePayloadsRequest(kind="secret", everything=True), None)
    ids = list(api.store.view.tables.of("network"))
    networks = await api.networks.PruneNetworks(networks_pb2.PruneNetworksRequest(ids=ids), None)
    assert (list(secrets.names), list(networks.names)) == (["shop_key"], ["shop_net"])
    assert (api.store.view.count("secret"), api.store.view.count("network")) == (1, 2)


async def test_a_service_that_an_admin_gave_more_can_only_be_scaled() -> None:
    api, spec = await as_alice(), with_secret("blog_key")(WEB)
    api.act_as(None)
    await api.create(spec)
    api.act_as(SHOP_OPERATOR)
    await api.update(replace(api.service("shop_web").spec, mode=in_stack("x", replicas=2).mode))
    with pytest.raises(PermissionDenied, match="only an admin may change"):
        await api.update(container(image="registry.lab:5000/other:1")(spec))


CALLS: dict[str, Callable[[AccessApi], Awaitable[object]]] = {
    "create": lambda api: api.create(in_stack("blog_web")),
    "create with own label": lambda api: api.create(replace(WEB, name="blog_web")),
    "update": lambda api: api.update(BLOG[0]),
    "roll back": lambda api: api.roll_back("blog_web"),
    "remove": lambda api: api.remove("blog_web"),
    "rebalance": lambda api: api.control.RebalanceServices(pb.RebalanceServicesRequest(ids=["blog_web"]), None),
    "deploy": lambda api: api.deploy("blog", *BLOG),
    "deploy a secret": lambda api: api.deploy("shop", WEB, BLOG[1]),
    "deploy other content": lambda api: api.deploy("shop", WEB, SecretSpec("blog_key", label_of("shop"), b"guess")),
    "deploy a network": lambda api: api.deploy("shop", WEB, NetworkSpec("blog_net")),
    "roll back a stack": lambda api: api.control.RollbackStack(pb.RollbackStackRequest(name="blog"), None),
    "remove a stack": lambda api: api.control.RemoveStack(pb.RemoveStackRequest(name="blog"), None),
    "use a secret": lambda api: api.create(with_secret("blog_key")(WEB)),
    "use a network": lambda api: api.create(on_network("blog_net")(WEB)),
    "create a secret": lambda api: api.create_secret("blog_key"),
    "add a version": lambda api: api.create_secret("shop_x", {STACK_LABEL: "shop", VERSION_OF_LABEL: "blog_key"}),
    "rotate": lambda api: api.rotate("blog_key", b"content"),
    "compare": lambda api: api.control.UpdateSecret(pb.UpdateSecretRequest(id="blog_key", same_data=b"guess"), None),
    "remove a secret": lambda api: api.control.RemoveSecret(pb.RemoveSecretRequest(id="blog_key"), None),
    "relabel": lambda api: api.control.UpdateConfig(pb.UpdateConfigRequest(id="blog_conf", labels={}), None),
    "remove a config": lambda api: api.control.RemoveConfig(pb.RemoveConfigRequest(id="blog_conf"), None),
    "create a network": lambda api: api.create_network(NetworkSpec("blog_net", label_of("blog"))),
    "remove a network": lambda api: api.networks.RemoveNetwork(networks_pb2.RemoveNetworkRequest(id="blog_net"), None),
}


@pytest.mark.long
@pytest.mark.parametrize("call", CALLS)
async def test_a_write_gets_the_same_error_whether_or_not_the_other_stack_exists(call: str) -> None:
    errors = []
    for with_blog in (True, False):
        with pytest.raises((PermissionDenied, NotFound)) as caught:
            await CALLS[call](await as_alice(with_blog=with_blog))
        errors.append((caught.type, str(caught.value)))
    assert errors[0] == errors[1]


async def test_errors_and_warnings_do_not_name_what_else_holds_a_port_or_uses_an_object() -> None:
    api = await as_alice()
    await api.deploy("shop", WEB, NetworkSpec("shop_net"))
    await api.create_secret("shop_key", label_of("shop"))
    api.act_as(None)
    await api.create(on_network("shop_net")(with_secret("shop_key")(in_stack("blog_api"))))
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(AlreadyExists, match=r"port 8080/tcp is already published by service \(hidden\)"):
        await api.update(port(8080)(WEB))
    for call in (
        lambda: api.deploy("shop", port(8080)(WEB)),
        lambda: api.rotate("shop_key"),
        lambda: api.control.RemoveSecret(pb.RemoveSecretRequest(id="shop_key"), None),
        lambda: api.control.RemoveStack(pb.RemoveStackRequest(name="shop"), None),
        lambda: api.networks.RemoveNetwork(networks_pb2.RemoveNetworkRequest(id="shop_net"), None),
    ):
        with pytest.raises(SwarmError) as caught:
            await call()
        assert "blog" not in str(caught.value)
    (result,) = await api.write(pb.ClusterWrite(remove_secret=pb.RemoveSecretRequest(id="shop_key")))
    assert "(hidden)" in result.error.message
    assert "blog" not in str(result)
    response = await api.deploy("shop", WEB, prune=True)
    assert list(response.warnings) == ["network shop_net stays: it is in use by service (hidden)"]


async def test_an_id_prefix_matches_only_in_the_scope() -> None:
    api = await AccessApi.start()
    services = [a_service(f"abc{stack}", spec=in_stack(f"{stack}_web"), version=0) for stack in ("shop", "blog")]
    await api.writer.write([Create(service) for service in services])
    api.act_as(SHOP_OPERATOR)
    await api.remove("abc")
    assert [service.id for service in api.store.view.services()] == ["abcblog"]


def test_a_pattern_covers_stacks_and_their_names() -> None:
    scope = Scope(("shop", "review-*"))
    assert all(map(scope.has_stack, ("shop", "review-1", "review-1_x")))
    assert not any(map(scope.has_stack, ("", "Shop", "shop2", "shop_x", "review")))
    assert all(map(scope.has_name, ("shop_web", "review-12_web")))
    assert not any(map(scope.has_name, ("shop", "shopping_web", "review-12", "review_web")))


@pytest.mark.parametrize(("scope", "other"), [("shop", "shop_x"), ("shop_x", "shop"), ("shop_*", "shop"), ("a", "A")])
def test_a_scope_cannot_coexist_with_a_stack_or_scope_that_shares_its_names(scope: str, other: str) -> None:
    spec = UserSpec("alice", UserRole.OPERATOR, (scope,))
    service = a_service("web", labels={STACK_LABEL: other})
    for existing in (service, User("bob", spec=UserSpec("bob", UserRole.VIEWER, (other,)))):
        with pytest.raises(FailedPrecondition, match="names and volumes"):
            check_scope(Snapshot.of(existing), spec)
    check_scope(Snapshot.of(service), replace(spec, stacks=(scope, other)))
    check_scope(Snapshot.of(service), replace(spec, stacks=("shop-x",)))


async def test_a_stack_that_shares_names_with_a_scope_cannot_be_created() -> None:
    api = await AccessApi.start()
    await api.writer.write((Create(User("alice", spec=SHOP_OPERATOR)),))
    colliding = replace(WEB, name="shop_x_db", labels={STACK_LABEL: "shop_x"})
    with pytest.raises(FailedPrecondition, match="cannot create stack shop_x"):
        await api.deploy("shop_x", colliding)
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="would overlap"):
        await api.create(colliding)
    # Root can still create it service by service, as Docker's CLI does. Its volumes are protected then.
    api.act_as(None)
    await api.create(colliding)
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match="also belongs to another stack"):
        await api.create(volume("shop_x_data")(WEB))
    await api.create(volume("shop_data")(WEB))


@pytest.mark.parametrize(
    ("name", "stack", "is_own"),
    [("shop_old", None, True), ("shop_old", "shop", True), ("shop_old", "blog", False), ("blog_old", "shop", False)],
)
def test_a_removed_service_is_in_a_scope_by_its_name_unless_its_label_disagrees(name: str, stack, is_own: bool) -> None:
    revision = a_revision(a_service(name, spec=container(labels=label_of(stack) if stack else {})(in_stack(name))))
    dependent = Dependent(holder=revision, need=Need.TASK, spec=spec_of_revision(Snapshot.of(), revision))
    assert Scope(("shop",)).has_dependent(Snapshot.of(), dependent) == is_own


@pytest.mark.parametrize(
    ("holder", "is_own"), [(Stack("shop"), True), (Stack("blog"), False), (BackupTarget("shop"), False)]
)
def test_of_other_dependents_only_its_stacks_are_in_a_scope(holder: object, is_own: bool) -> None:
    assert Scope(("shop",)).has_dependent(Snapshot.of(), Dependent(holder=holder, need=Need.NOW, spec=None)) == is_own


@pytest.mark.parametrize(
    ("existing", "name", "stacks", "is_allowed"),
    [
        (("shop",), "BOB", ("shop_x",), True),
        (("shop",), "alice", ("shop_x",), False),
        (("shop",), "alice", ("shop", "shop_x"), False),
        (("shop", "shop_x"), "alice", ("shop",), False),
        (("shop*",), "alice", ("shop_x",), False),
        (("shop_x",), "alice", ("*",), True),
        (("*",), "alice", ("_",), True),
    ],
)
def test_a_scope_may_collide_only_with_the_same_users_earlier_one(
    existing, name: str, stacks, is_allowed: bool
) -> None:
    snapshot = Snapshot.of(User("bob", spec=UserSpec("bob", UserRole.OPERATOR, existing)))
    with nullcontext() if is_allowed else pytest.raises(FailedPrecondition):
        check_scope(snapshot, UserSpec(name, UserRole.OPERATOR, stacks))


def test_a_scope_has_neither_the_empty_stack_nor_a_secret_that_is_named_like_a_shared_network() -> None:
    assert not Scope(("*",)).has_stack("")
    assert not Scope(("shop",), ("proxy",)).can_see(Secret("s1", spec=SecretSpec("proxy")))


def test_a_running_services_revision_is_in_a_scope_by_its_label_alone() -> None:
    service = a_service("legacy", labels=label_of("shop"))
    assert Scope(("shop",)).has_dependent(Snapshot.of(service), Dependent(a_revision(service), Need.TASK, service.spec))


def test_a_stack_that_existed_before_an_overlapping_scope_can_still_be_deployed() -> None:
    check_new_stack(Snapshot.of(User("alice", spec=SHOP_OPERATOR), Stack("shop_x")), "shop_x")
