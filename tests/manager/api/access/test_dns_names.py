"""On a shared network, a scoped user's service cannot answer for an outside host, or for another service's tasks."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack
from lib.specs.builders import a_service
from lib.specs.elevated import container, template
from msgspec.structs import replace

from pyswarm.common.specs.replica_alias import replica_alias
from pyswarm.manager.api.access.dns_names import dns_name_refusals
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.networks import PROXY_NETWORK_ID, NetworkReference, NetworkSpec
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.users import User, UserRole, UserSpec

ALICE = replace(SHOP_OPERATOR, domains=("*.shop.test",))
FIELDS = ["aliases", "ready_aliases", "task_aliases", "hostname"]


def named(name: str, field: str = "aliases", network: str = "proxy") -> ServiceSpec:
    names: dict[str, Any] = {} if field == "hostname" else {field: (name,)}
    spec = template(networks=(NetworkReference(network_name=network, **names),))(in_stack("shop_web"))
    return spec if names else container(hostname=name)(spec)


async def cluster(user: UserSpec | None = ALICE) -> AccessApi:
    api = await AccessApi.start()
    await api.create_network(NetworkSpec("proxy"))
    api.act_as(user)
    return api


@pytest.mark.parametrize(
    ("name", "field"),
    [
        *(("mail.provider.test", field) for field in FIELDS),
        *((name, "aliases") for name in ("MAIL.Provider.test.", "tasks.blog_web", "blog_web.proxy")),
        ("mx{{.Task.Slot}}.provider.test", "task_aliases"),
        (replica_alias("mail.provider.test", ordinal=3), "task_aliases"),
        ('{{print "mail" "." "provider"}}', "hostname"),
    ],
)
async def test_a_dotted_name_needs_the_domain(name: str, field: str) -> None:
    api = await cluster()
    with pytest.raises(PermissionDenied, match="on the shared network proxy is outside your domains"):
        await api.deploy("shop", named(name, field))


@pytest.mark.parametrize(
    ("name", "field"),
    [
        *(
            (name, "aliases")
            for name in ("web", "web.", "API.Shop.test.", "web.default", "web.shop", "web.x.svc.cluster.local")
        ),
        ("web-{{.Task.Slot}}", "task_aliases"),
        (replica_alias("primary", ordinal=0), "task_aliases"),
        ("{{.Node.Hostname}}", "hostname"),
    ],
)
async def test_plain_names_and_the_users_domains_are_allowed(name: str, field: str) -> None:
    await (await cluster()).deploy("shop", named(name, field))


async def test_a_stacks_own_network_has_no_such_rule_until_it_is_shared() -> None:
    api = await cluster()
    await api.deploy("shop", named("mail.provider.test", network="shop_net"), NetworkSpec("shop_net"))
    api.act_as(None)
    await api.writer.write((Create(User("bob", spec=UserSpec("bob", UserRole.OPERATOR, ("blog",), ("shop_net",)))),))
    api.act_as(ALICE)
    with pytest.raises(PermissionDenied, match="shared network shop_net"):
        await api.deploy("shop", named("api.provider.test", network="shop_net"), NetworkSpec("shop_net"))


async def test_a_name_that_the_service_has_can_be_kept() -> None:
    api = await cluster(None)
    await api.deploy("shop", named("mail.provider.test"))
    api.act_as(ALICE)
    await api.deploy("shop", container(env=("A=1",))(named("mail.provider.test")))


async def test_a_template_is_refused_although_its_text_has_no_dot() -> None:
    api = await cluster()
    with pytest.raises(PermissionDenied, match="outside your domains"):
        await api.deploy("shop", named('{{printf "mail%cprovider" 46}}', "hostname"))


@pytest.mark.parametrize(("id", "name"), [("", "bridge"), (PROXY_NETWORK_ID, "routes")])
def test_a_network_without_dns_has_no_such_rule(id: str, name: str) -> None:
    spec = template(networks=(NetworkReference(id, name, aliases=("mail.provider.test",)),))(in_stack("shop_web"))
    assert not [*dns_name_refusals(Scope(("shop",), (name,)), Snapshot.of(), None, a_service(spec=spec))]
