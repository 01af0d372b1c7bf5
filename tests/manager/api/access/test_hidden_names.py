"""Errors, warnings and explanations hide other stacks' names in any wording, and admins still see the names."""

import re
from collections.abc import Awaitable, Callable

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack, label_of
from lib.managers.features import FEATURES
from lib.specs.builders import a_node, a_task
from lib.specs.elevated import port, template
from lib.worlds.volume_world import LOCAL, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.access import redaction
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.hidden_names import mask_names, mask_volume_error
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.errors import AlreadyExists, SwarmError
from pyswarm.proto.model.attempts import EarlierAttempts, RestartTracker, TaskExit
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.reasons import OWNER_ARGUMENT, ReasonCode
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import networks_pb2
from pyswarm.worker.network.model.subnet_overlap import SubnetOverlaps
from pyswarm.worker.network.model.updates import NetworkUpdate, NetworkViewUpdate
from pyswarm.worker.network.model.views import Views

SHOP = Rights(UserRole.OPERATOR, Scope(("shop",)))
WEB = in_stack("shop_web")
SUBNETS = (Subnet("10.77.0.0/24"),)


@pytest.fixture(autouse=True)
def without_phrases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the fallback find nothing, as if every sentence had been reworded."""
    monkeypatch.setattr(redaction, "_OBJECT_NAMES", re.compile("(?P<names>(?!))"))


def routed(name: str):
    spec = in_stack(name)
    return replace(spec, endpoint_spec=replace(spec.endpoint_spec, routes=(Route(host="a.test", target_port=80),)))


async def with_blog() -> AccessApi:
    api = await AccessApi.start()
    await api.deploy("shop", WEB, NetworkSpec("shop_net"))
    await api.create_network(NetworkSpec("blog_net", label_of("blog"), subnets=SUBNETS))
    await api.create(port(8080)(in_stack("blog_web")))
    await api.create(routed("blog_site"))
    await api.create(replace(in_stack("shop_taken"), labels=label_of("blog")))
    for name in ("blog_api", "blog_db"):
        await api.create(template(networks=(NetworkReference(network_name="shop_net"),))(in_stack(name)))
    return api


CALLS: dict[str, Callable[[AccessApi], Awaitable[object]]] = {
    "port": lambda api: api.update(port(8080)(WEB)),
    "route": lambda api: api.update(routed("shop_web")),
    "service name": lambda api: api.deploy("shop", in_stack("shop_taken")),
    "subnet": lambda api: api.create_network(NetworkSpec("shop_x", label_of("shop"), subnets=SUBNETS)),
    "network": lambda api: api.networks.RemoveNetwork(networks_pb2.RemoveNetworkRequest(id="shop_net"), None),
}


@pytest.mark.long
@pytest.mark.parametrize("call", CALLS)
async def test_an_error_names_another_stack_only_to_an_admin(call: str) -> None:
    api = await with_blog()
    for user in (replace(SHOP_OPERATOR, domains=("a.test",)), None):
        api.act_as(user)
        with pytest.raises(SwarmError) as caught:
            await CALLS[call](api)
        assert ("blog" in str(caught.value)) == (user is None), str(caught.value)


async def test_a_warning_hides_the_names_of_other_stacks() -> None:
    api = await with_blog()
    api.act_as(SHOP_OPERATOR)
    response = await api.deploy("shop", WEB, prune=True)
    assert list(response.warnings) == ["network shop_net stays: it is in use by services (hidden)"]


def test_a_reworded_error_hides_the_name_and_a_remedy_that_needs_it() -> None:
    with pytest.raises(AlreadyExists) as caught, SHOP.masking_errors():
        raise AlreadyExists(
            f"{mask_names('blog_a', 'shop_a', 'blog_b')} came first", remedy=f"Remove {mask_names('blog_a')}."
        )
    assert str(caught.value) == "(hidden), shop_a came first\nSomething outside your stacks uses it: ask an admin."
    assert mask_names("blog_a", "blog_a") == "blog_a, blog_a"


def test_a_lost_race_for_a_name_does_not_show_the_id_of_the_other_service() -> None:
    with pytest.raises(Conflict) as caught, SHOP.masking_errors():
        raise Conflict("service", "xyz", expected=0, found=3, why="xyz has the name")
    assert caught.value.message == "(hidden) has the name"


@pytest.mark.parametrize(("rights", "is_visible"), [(SHOP, False), (UNRESTRICTED, True)])
def test_only_an_unscoped_user_sees_the_error_of_a_volume_job(rights: Rights, is_visible: bool) -> None:
    with rights.masking_errors():
        assert ("blog_data" in mask_volume_error("cannot read blog_data")) == is_visible


@pytest.mark.parametrize("sentence", ["", "the volume is taken: {owner} has it", "{owner} holds the volume"])
@pytest.mark.parametrize(
    "code",
    [code for code in ReasonCode if OWNER_ARGUMENT in code.parameters and code is not ReasonCode.NOT_REMOVED_WITH_DATA],
)
def test_a_quoted_reason_hides_its_owner_in_any_wording(
    code: ReasonCode, sentence: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    args = dict.fromkeys(code.parameters, "shop_x")
    monkeypatch.setattr(code, "sentence", sentence or code.sentence)
    for owner, expected in (("blog_db", "(hidden)"), ("shop_db", "shop_db")):
        quoted, masked = (f"2 wait ({code.of(**args | {OWNER_ARGUMENT: name})})" for name in (owner, expected))
        assert SHOP.mask(quoted) == masked


@pytest.mark.parametrize(
    ("cluster_network", "local_network"), [("blog_net", "shop_net"), ("shop_net", "blog_net"), ("blog_a", "blog_b")]
)
def test_a_node_reports_overlapping_subnets_without_other_stacks(cluster_network: str, local_network: str) -> None:
    def update(name: str) -> NetworkUpdate:
        return NetworkUpdate(networks=(NetworkViewUpdate(name, NetworkSettings(name=name, subnet="10.77.0.0/24")),))

    overlaps, node = SubnetOverlaps(), a_node()
    overlaps.record_local_update(update(local_network), Views())
    overlaps.filter_updates([update(cluster_network)], Views())
    node = replace(node, status=replace(node.status, network_troubles=tuple(overlaps.problems().values())))
    (problem,), (masked,) = node.status.network_troubles, SHOP.redact(node).status.network_troubles
    assert "blog" in problem.what
    assert masked.what == re.sub(r"blog_\w+", "(hidden)", problem.what)


def test_a_task_does_not_name_another_stacks_service_that_shares_its_single_node_volume() -> None:
    world, mount = VolumeWorld(), replace(LOCAL, source="shop_data", single_node=True)
    for node in list(world.snapshot.nodes()):
        world.apply([Update(replace(node, description=replace(node.description, features=("single-node-volumes",))))])
    specs = (mounting(mount, name="shop_web", on="n1"), mounting(mount, name="blog_backup", on="n2"))
    world.run(*(replace(spec, labels=label_of(spec.name.partition("_")[0])) for spec in specs))
    (task,) = world.snapshot.tasks_of_service(world.service("shop_web").id)
    for rights, name in ((SHOP, "(hidden)"), (UNRESTRICTED, "blog_backup")):
        for answer in (rights.redact(task), explain(world.snapshot, "shop_web", [], rights, FEATURES)):
            assert f"service {name} shares its volumes" in str(answer)
            assert ("blog" in str(answer)) == (rights is UNRESTRICTED)


def test_why_hides_the_owner_in_the_state_and_the_history_of_a_node() -> None:
    reason = ReasonCode.NOT_REMOVED_WITH_DATA.of(status="heartbeat failure", kind="volume", owner="blog_data")
    ready = a_node("n1")
    down = replace(ready, status=replace(ready.status, state=NodeState.DOWN, message=str(reason), reason=reason))
    commits = [(2, (Event("update", "node", down, ready),))]
    for rights, name in ((SHOP, "(hidden)"), (UNRESTRICTED, "blog_data")):
        explanation = explain(Snapshot.of(down), "n1", commits, rights, FEATURES)
        assert name in explanation.state
        assert name in explanation.steps[-1].cause
        assert ("blog" in str(explanation)) == (rights is UNRESTRICTED)


def test_the_errors_that_a_task_remembers_are_masked_like_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()  # these errors have no structured reason
    exit = TaskExit(cause="port 80/tcp is already published by service blog_web")
    task = replace(a_task(), earlier=EarlierAttempts(RestartTracker(last_exit=exit), update_failure=exit))
    assert "blog_web" not in repr(SHOP.redact(task))
