"""Each kind of change in a plan: what an operator may write, and the nearest change that is refused."""

from contextlib import nullcontext
from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, in_stack, label_of
from lib.specs.builders import a_cluster, a_network, a_node, a_revision, a_service, a_task
from lib.specs.elevated import container, template, volume
from msgspec.structs import replace

from pyswarm.common.rpc.identity import Caller, set_caller
from pyswarm.manager.api.access.checks import authorize, permitted
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.access.writes import PlanCheck
from pyswarm.manager.api.caller import authorize_caller
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL
from pyswarm.manager.store.changes import Create, Delete, Expect, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage
from pyswarm.proto.model.networks import PROXY_NETWORK_ID, NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    VERSION_OF_LABEL,
    Attachment,
    ClusterImage,
    Config,
    Network,
    Scale,
    Secret,
)
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.routes import PROXY_NAME, Proxy, ProxySpec, Route
from pyswarm.proto.model.spec import ConfigSpec, EndpointSpec, SecretReference, SecretSpec
from pyswarm.proto.model.users import User, UserRole, UserSpec
from pyswarm.proto.model.volumes import (
    BackupPolicy,
    ClusterVolume,
    ManagedVolume,
    OperationKind,
    OperationVolume,
    VolumeCopy,
    VolumeOperation,
    VolumeOwner,
)

SCOPED, UNSCOPED = Rights(UserRole.OPERATOR, Scope(("shop",), ("shared",))), Rights(UserRole.OPERATOR)

WEB = a_service("web", spec=volume("shop_new")(in_stack("shop_web")))
BLOG = a_service("blog", spec=in_stack("blog_web"))
PROXY = a_service("proxy", labels={PROXY_LABEL: ""})
NETWORK = a_network("shop_net", labels=label_of("shop"))
PROXY_NETWORK = a_network(PROXY_NETWORK_ID)
OWN_TASK, BLOGS_TASK, ORPHAN = a_task("t1", service=WEB), a_task("t2", service=BLOG), a_task("t3", service="removed")
COPY = DataLocation("own", 1, storage=Storage("shop_data"), node_id="n1")
FOREIGN_COPY = DataLocation("foreign", 1, storage=Storage("blog_data"), node_id="n1")
OWN_SLOT = (DataUse("shop_web", 1),)
LOCAL = ManagedVolume("local", version=1, name="shop_data", policy=BackupPolicy("target"))
WITH_COPY = replace(LOCAL, id="copied", copies=(VolumeCopy("c1"),))
BACKUP = VolumeOperation("backup", kind=OperationKind.BACKUP, volumes=(OperationVolume(LOCAL.id, LOCAL.name),))
NEW = ManagedVolume("new", version=1, name="shop_new", cluster=ClusterVolume())
OLD_IMAGE = ClusterImage("old", version=1, name="any:1", stack="shop", former_since=1.0)
RECORDED = replace(NETWORK.spec, driver="macvlan")
SNAPSHOT = Snapshot.of(
    *(a_cluster(), a_node(), WEB, BLOG, PROXY, NETWORK, PROXY_NETWORK, OWN_TASK, BLOGS_TASK, ORPHAN, OLD_IMAGE),
    *(Stack("shop", version=1), Stack("blog", version=1), Scale("blog", version=1)),
    Attachment("attached", version=1, network_id="shop_net"),
    *(
        COPY,
        FOREIGN_COPY,
    ),
    *(LOCAL, WITH_COPY, NEW, replace(NEW, id="created", cluster=ClusterVolume(epoch=1))),
    *(replace(NEW, id="unmounted", name="shop_other"), replace(LOCAL, id="foreign", name="blog_data")),
    *(VolumeOwner(name, stack="shop") for name in ("shop_data", "shop_log")),
    Config("blogs", version=1, spec=ConfigSpec("shop_taken", label_of("blog"))),
    Secret("blogs", version=1, spec=SecretSpec("shop_key", label_of("blog"))),
    Stack("shop_x", version=1, networks=(RECORDED,)),
    User("alice", spec=SHOP_OPERATOR),
    Config("own", version=1, spec=ConfigSpec("legacy", label_of("shop"))),
)


def version_of(base: str) -> Create:
    return Create(Config("c2", spec=ConfigSpec(f"{base}.2", label_of("shop") | {VERSION_OF_LABEL: base})))


def creating(name: str, edit: Any = lambda spec: spec, labels: Any = (), id: str = "new") -> Create:
    return Create(a_service(id, spec=edit(replace(in_stack(name), labels=label_of("shop") | dict(labels)))))


CASES = {
    "a secret that the plan creates": (
        SCOPED,
        [
            Create(Secret("s2", spec=SecretSpec("shop_new", label_of("shop")))),
            creating("shop_api", container(secrets=(SecretReference("s2"),))),
        ],
        True,
    ),
    "a network that the plan creates": (
        SCOPED,
        [
            Create(Network("n2", spec=NetworkSpec("shop_new", labels=label_of("shop")))),
            creating("shop_api", template(networks=(NetworkReference("n2"),))),
        ],
        True,
    ),
    "a secret with the id of a new service": (
        SCOPED,
        [creating("shop_api", container(secrets=(SecretReference("blogs"),)), id="blogs")],
        False,
    ),
    "a name that starts with a dot": (SCOPED, [creating(".2")], False),
    "editing an own config of any name": (
        SCOPED,
        [Update(Config("own", spec=ConfigSpec("legacy", label_of("shop"))))],
        True,
    ),
    "a service of an existing overlapping stack": (
        UNSCOPED,
        [creating("shop_x_api", labels={STACK_LABEL: "shop_x"})],
        True,
    ),
    "a version of another stack's secret": (
        SCOPED,
        [Create(Secret("s2", spec=SecretSpec("shop_key.2", label_of("shop") | {VERSION_OF_LABEL: "shop_key"})))],
        False,
    ),
    "a network that the stack has recorded": (UNSCOPED, [Update(Stack("shop_x", networks=(RECORDED,)))], True),
    "an object that is gone": (SCOPED, [Delete("user", "gone")], True),
    "an expectation": (Rights(UserRole.VIEWER), [Expect("service", "blog", 1)], True),
    "marking a network": (SCOPED, [Update(replace(NETWORK, is_going=True))], True),
    "editing a network": (SCOPED, [Update(replace(NETWORK, vni=7))], False),
    "an attachment with its network": (SCOPED, [Delete("attachment", "attached"), Delete("network", "shop_net")], True),
    "an attachment alone": (SCOPED, [Delete("attachment", "attached")], False),
    "writing the own stack": (SCOPED, [Update(Stack("shop"))], True),
    "writing another stack": (SCOPED, [Update(Stack("blog"))], False),
    "removing another stack": (SCOPED, [Delete("stack", "blog")], False),
    "a scale alone": (UNSCOPED, [Update(Scale("blog"))], False),
    "removing a scale alone": (UNSCOPED, [Delete("scale", "blog")], False),
    "a scale with its service": (UNSCOPED, [Delete("scale", "blog"), Delete("service", "blog")], True),
    "the revision of a written service": (SCOPED, [Update(WEB), Create(a_revision(WEB, version=0))], True),
    "another revision": (SCOPED, [Update(WEB), Create(a_revision(WEB, spec_version=9, version=0))], False),
    "a removed copy": (SCOPED, [Delete("location", COPY.id)], True),
    "another stack's removed copy": (SCOPED, [Delete("location", FOREIGN_COPY.id)], False),
    "an adopted copy": (SCOPED, [Update(replace(COPY, slots=OWN_SLOT))], False),
    "another stack's adopted copy": (SCOPED, [Update(replace(FOREIGN_COPY, slots=OWN_SLOT))], False),
    "a copy for another stack's slot": (SCOPED, [Update(replace(COPY, slots=(DataUse("blog_web", 1),)))], False),
    "a copy on another node": (SCOPED, [Update(replace(COPY, node_id="n9", slots=OWN_SLOT))], False),
    "moving an own task": (SCOPED, [Update(OWN_TASK)], True),
    "editing an own task": (SCOPED, [Update(replace(OWN_TASK, slot=9))], False),
    "moving another stack's task": (SCOPED, [Update(BLOGS_TASK)], False),
    "moving a removed service's task": (SCOPED, [Update(ORPHAN)], False),
    "a mounted volume without data": (SCOPED, [Update(WEB), Delete("volume", "new")], True),
    "a mounted volume with data": (SCOPED, [Update(WEB), Delete("volume", "created")], False),
    "an unmounted volume": (SCOPED, [Update(WEB), Delete("volume", "unmounted")], False),
    "creating a mounted volume": (SCOPED, [Update(WEB), Create(replace(NEW, id="v9"))], True),
    "creating another volume": (SCOPED, [Update(WEB), Create(replace(NEW, id="v9", name="shop_x"))], False),
    "forgetting an own volume": (SCOPED, [Delete("volume", "local")], True),
    "forgetting another stack's volume": (SCOPED, [Delete("volume", "foreign")], False),
    "forgetting any volume": (UNSCOPED, [Delete("volume", "foreign")], True),
    "editing an own volume": (SCOPED, [Update(replace(LOCAL, policy=BackupPolicy()))], False),
    "backing up an own volume": (SCOPED, [Create(BACKUP), Update(LOCAL)], True),
    "editing it in that plan": (SCOPED, [Create(BACKUP), Update(replace(LOCAL, policy=BackupPolicy("other")))], False),
    "keeping only the copies": (SCOPED, [Update(replace(WITH_COPY, policy=BackupPolicy()))], True),
    "forgetting the copies": (SCOPED, [Delete("volume", "copied")], False),
    "a replaced image of the stack": (SCOPED, [Update(OLD_IMAGE)], True),
    "a version of an own config": (SCOPED, [version_of("legacy")], True),
    "a version of a future config": (SCOPED, [version_of("shop_future")], True),
    "a version of a future foreign config": (SCOPED, [version_of("blog_future")], False),
    "a version of another stack's config": (SCOPED, [version_of("shop_taken")], False),
    "the proxy's network": (SCOPED, [Update(PROXY_NETWORK)], True),
    "removing the proxy's network": (SCOPED, [Update(replace(PROXY_NETWORK, is_going=True))], False),
    "removing the proxy": (SCOPED, [Delete("service", "proxy")], True),
    "editing the proxy": (SCOPED, [Update(PROXY)], False),
    "removing another stack's service": (SCOPED, [Delete("service", "blog")], False),
    "removing a node": (UNSCOPED, [Delete("node", "n1")], False),
}


@pytest.mark.parametrize(("rights", "changes", "is_allowed"), CASES.values(), ids=CASES)
def test_a_change_is_refused_unless_a_rule_allows_it(rights: Rights, changes: list[Any], is_allowed: bool) -> None:
    with nullcontext() if is_allowed else pytest.raises(PermissionDenied):
        authorize(rights, SNAPSHOT, changes)
    assert permitted(UNRESTRICTED, SNAPSHOT, changes) == changes


@pytest.mark.parametrize(
    ("rights", "fields", "is_allowed"),
    [
        (UNSCOPED, {"driver": "macvlan"}, False),
        (UNSCOPED, {"subnets": (Subnet("10.9.0.0/16"),)}, True),
        (UNSCOPED, {"subnets": (Subnet("10.0.0.0/7"),)}, False),
        (UNSCOPED, {"config_from": "missing"}, True),
        (SCOPED, {"config_from": "shop_net"}, True),
        (SCOPED, {"config_from": "missing"}, False),
        (SCOPED, {"config_from": PROXY_NETWORK_ID}, False),
    ],
)
def test_a_new_network_has_a_plain_driver_a_private_subnet_and_a_visible_base(rights, fields, is_allowed: bool) -> None:
    with nullcontext() if is_allowed else pytest.raises(PermissionDenied):
        authorize(
            rights, SNAPSHOT, [Create(Network("new", spec=NetworkSpec("shop_new", labels=label_of("shop"), **fields)))]
        )


def test_no_scope_reserves_the_names_outside_all_stacks() -> None:
    authorize(
        UNSCOPED, Snapshot.of(User("all", spec=UserSpec("all", UserRole.OPERATOR, ("*",)))), [Create(a_service())]
    )


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (container(secrets=(SecretReference("missing"),))(WEB.spec), ""),
        (replace(WEB.spec, labels={PROXY_LABEL: ""}), "are reserved"),
        (replace(WEB.spec, endpoint_spec=EndpointSpec(routes=(Route("a.test", certificate="dns"),))), "DNS provider"),
    ],
)
async def test_not_even_root_imitates_the_proxy_or_uses_its_dns_credentials(spec: Any, message: str) -> None:
    snapshot = Snapshot.of(
        WEB, Proxy(PROXY_NAME, spec=ProxySpec(dns_secret="dns")), Secret("s1", spec=SecretSpec("dns"))
    )
    set_caller(Caller(is_local=True))
    with pytest.raises(PermissionDenied, match=message) if message else nullcontext():
        authorize_caller(snapshot, [Update(replace(WEB, spec=spec))])


def test_the_label_of_a_version_gives_a_service_no_other_name() -> None:
    service = creating("shop_a.2", labels={VERSION_OF_LABEL: "blog_key"}).object
    assert not any(PlanCheck(SCOPED, SNAPSHOT, ()).membership_refusals(None, service))
