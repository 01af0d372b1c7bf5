"""A stack's tasks share one copy of a volume, unless the stack says or shows otherwise. If unclear, it is refused."""

from itertools import permutations

import pytest
from lib.managers.features import apply_stack
from lib.specs.builders import a_node
from lib.worlds.volume_world import LOCAL, VolumeWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.cli.compose import parse_stack
from pyswarm.common.specs.storage.single_node_labels import SINGLE_NODE_LABEL, label_for
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import VolumeSpec, mounts_of


@pytest.fixture
def world():
    world = VolumeWorld()
    for node in list(world.snapshot.nodes()):
        features = (*node.description.features, "single-node-volumes")
        world.apply([Update(replace(node, description=replace(node.description, features=features)))])
    return world


def service(name, mount=LOCAL, labels=(), **options):
    options.setdefault("image", f"{name}:1")
    return mounting(mount, name=name, labels={STACK_LABEL: "shop", **dict(labels)}, **options)


def deploy(world, *specs):
    plan, outcome = apply_stack(world.snapshot, "shop", specs, prune=False, new_id=world.new_id)
    world.apply(plan.changes)
    world.settle()
    return {change.action for change in outcome}


def one_by_one(world, *specs):
    """As Docker's client deploys a stack."""
    for spec in specs:
        world.run(spec)


def nodes(world, *names):
    return {task.node_id for name in names for task in world.running(name)}


def is_single_node(world, name):
    return mounts_of(world.service(name).spec.task_template)[0].single_node


def refusal(action, *arguments):
    with pytest.raises(InvalidArgument) as caught:
        action(*arguments)
    return f"{caught.value.message}\n{caught.value.remedy}"


both_clients = pytest.mark.parametrize("client", [deploy, one_by_one])


@both_clients
def test_replicas_that_write_one_volume_are_refused_with_both_spellings(world, client):
    with pytest.raises(InvalidArgument, match="2 replicas of service web write it") as caught:
        client(world, service("web", replicas=2))
    assert all(text in caught.value.remedy for text in ("node: true", "node: false", SINGLE_NODE_LABEL))
    assert not list(world.snapshot.services())


@both_clients
@pytest.mark.parametrize(("value", "node_count"), [("true", 1), ("false", 3)])
@pytest.mark.parametrize("place", ["volume", "service", "service, for the volume"])
def test_a_label_says_which_is_meant(world, client, place, value, node_count):
    mount = replace(LOCAL, volume=VolumeSpec(labels={SINGLE_NODE_LABEL: value})) if place == "volume" else LOCAL
    labels = {"volume": {}, "service": {SINGLE_NODE_LABEL: value}}.get(place, {label_for("pg"): value})
    client(world, service("web", mount, labels, replicas=3))
    assert (len(world.running("web")), len(nodes(world, "web"))) == (3, node_count)


@pytest.mark.parametrize(("value", "node_count"), [("true", 1), ("false", 3)])
@pytest.mark.parametrize("place", ["volume", "mount"])
def test_the_stack_files_key_says_which_is_meant(world, place, value, node_count):
    key = f"x-single-node: {value}"
    mount = f"{{type: volume, source: v, target: /v, {key}}}" if place == "mount" else "'v:/v'"
    volume = key if place == "volume" else ""
    text = f"services: {{web: {{image: w, volumes: [{mount}], deploy: {{replicas: 3}}}}}}\nvolumes: {{v: {{{volume}}}}}"
    (spec,) = parse_stack([("s.yaml", text)], stack="shop", environment={}).services
    deploy(world, replace(spec, task_template=replace(spec.task_template, networks=())))
    assert len(nodes(world, "shop_web")) == node_count


def test_a_label_with_another_value_is_refused():
    assert "Write true for one copy" in refusal(validate_service_spec, service("a", labels={SINGLE_NODE_LABEL: "one"}))


def test_a_global_service_cannot_be_labelled_single_node(world):
    assert "global" in refusal(deploy, world, service("a", labels={SINGLE_NODE_LABEL: "true"}, is_global=True))


def test_a_service_outside_a_stack_has_a_copy_on_each_node(world):
    world.run(mounting(LOCAL, name="web", replicas=3))
    assert len(nodes(world, "web")) == 3


def test_a_projects_replicas_share_the_volume_as_under_compose(world):
    deploy(world, service("web", labels={PROJECT_LABEL: "shop"}, replicas=3))
    assert len(nodes(world, "web")) == 1


@both_clients
@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_different_services_share_one_copy_in_any_order(world, client, order):
    specs = [service("app"), service("worker"), service("proxy", read_only(LOCAL))]
    client(world, *(specs[index] for index in order))
    assert len(nodes(world, "app", "worker", "proxy")) == 1

    tasks = world.running("app") + world.running("worker") + world.running("proxy")
    client(world, *specs)
    assert world.running("app") + world.running("worker") + world.running("proxy") == tasks


def test_services_that_will_share_one_copy_get_no_warning(world):
    assert world.warnings(service("app"), service("worker")) == []
    deploy(world, service("app"))
    assert world.warnings(service("proxy", read_only(LOCAL), replicas=3)) == []


def test_the_first_placement_suits_every_service_of_the_volume(world):
    deploy(world, service("app"), service("worker", on="n3"))
    assert nodes(world, "app") == nodes(world, "worker") == {"n3"}


@both_clients
def test_replicas_that_read_follow_the_writer(world, client):
    client(world, service("app"), service("proxy", read_only(LOCAL), replicas=3))
    assert (len(world.running("proxy")), nodes(world, "proxy")) == (3, nodes(world, "app"))


def test_a_writer_that_comes_after_spread_readers_is_refused_until_a_label_gathers_them(world):
    proxy = service("proxy", read_only(LOCAL), replicas=3)
    assert "proxy already use a copy on each node" in refusal(one_by_one, world, proxy, service("app"))

    label = {SINGLE_NODE_LABEL: "true"}
    one_by_one(world, service("proxy", read_only(LOCAL), label, replicas=3), service("app", labels=label))
    assert (len(world.running("proxy")), nodes(world, "proxy")) == (3, nodes(world, "app"))


@both_clients
def test_two_instances_of_one_program_are_refused_like_replicas(world, client):
    assert "a and b write it" in refusal(client, world, service("a", image="db:1"), service("b", image="db:1"))


@both_clients
@pytest.mark.parametrize("options", [{"is_global": True}, {"replicas": 3, "max_replicas": 1}])
def test_tasks_that_cannot_share_a_node_keep_a_copy_each(world, client, options):
    client(world, service("db", **options), service("tool"))
    assert (len(nodes(world, "db")), is_single_node(world, "tool")) == (3, False)


@both_clients
@pytest.mark.parametrize("is_labelled", [True, False])
@pytest.mark.parametrize("labels", [(("type", "a"), ("type", "b")), (("A", "yes"), ("B", "yes"))])
def test_services_that_constraints_keep_apart_keep_a_copy_each(world, client, labels, is_labelled):
    def label_nodes():
        for id, (name, value) in zip(("x", "y"), labels, strict=True):
            world.join(a_node(id, labels={name: value}))

    if is_labelled:
        label_nodes()
    constraints = [(f"node.labels.{name}=={value}",) for name, value in labels]
    client(world, *(service(name, image="db:1", constraints=c) for name, c in zip("ab", constraints, strict=True)))
    if not is_labelled:
        label_nodes()
        world.run_for(60)
    assert (nodes(world, "a"), nodes(world, "b")) == ({"x"}, {"y"})


def test_a_service_that_could_find_either_copy_is_refused(world):
    specs = service("a", on="n1"), service("b", on="n2"), service("c")
    assert "tasks of c may find any copy" in refusal(deploy, world, *specs)


def test_a_later_service_may_not_write_a_second_copy_of_a_shared_volume(world):
    deploy(world, service("app"), service("worker"))
    assert "uses its only copy" in refusal(one_by_one, world, service("agent", is_global=True))


@both_clients
def test_replicas_that_are_pinned_to_a_node_need_no_key(world, client):
    client(world, service("web", replicas=2, on="n2"))
    assert len(world.running("web")) == 2


@pytest.mark.parametrize("has_peer", [False, True])
def test_scaling_a_writer_to_two_replicas_is_refused(world, has_peer):
    peers = [service("backup", read_only(LOCAL))] * has_peer
    deploy(world, service("db"), *peers)
    assert "2 replicas of service db" in refusal(world.scale, "db", 2)
    assert "2 replicas of service db" in refusal(deploy, world, service("db", replicas=2), *peers)

    # Docker's API keeps a mount's mark, but takes the labels from the file.
    stored = world.service("db").spec
    assert "2 replicas" in refusal(world.update, replace(service("db", replicas=2), task_template=stored.task_template))

    home = nodes(world, "db")
    deploy(world, service("db", replace(LOCAL, single_node=True), replicas=2), *peers)
    assert (len(world.running("db")), nodes(world, "db")) == (2, home)


def test_removing_the_key_does_not_split_the_only_copy(world):
    deploy(world, service("web", replace(LOCAL, single_node=True), replicas=2))
    assert "2 replicas" in refusal(deploy, world, service("web", replicas=2))


@pytest.fixture
def pair(world):
    """Two replicas with a copy each, and nothing in their spec that says so."""
    deploy(world, service("pair", labels={SINGLE_NODE_LABEL: "false"}, replicas=2))
    stored = world.service("pair")
    world.apply([Update(replace(stored, spec=service("pair", replicas=2)))])
    return service("pair", replicas=2)


@both_clients
def test_replicas_that_have_a_copy_each_keep_it(world, pair, client):
    homes = nodes(world, "pair")
    assert deploy(world, pair) == {"unchanged"}
    for replicas in (2, 1, 0, 2):
        client(world, service("pair", image="pair:2", replicas=replicas))
    assert (nodes(world, "pair"), len(homes)) == (homes, 2)


def test_a_removed_stack_returns_to_its_copies(world, pair):
    homes = nodes(world, "pair")
    world.remove("pair")
    world.run_for(60)
    deploy(world, pair)
    assert nodes(world, "pair") == homes


def test_a_new_service_must_say_what_it_wants_of_a_volume_with_several_copies(world, pair):
    assert "already have different copies" in refusal(deploy, world, pair, service("tool"))
