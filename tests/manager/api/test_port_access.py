"""The managers keep a database's port private unless its spec says otherwise, and an upgrade cuts nobody off."""

from pathlib import Path
from typing import Any

import pytest
from lib.managers.access_api import OPERATOR, AccessApi, in_stack, stack_request
from lib.managers.features import start_rollback, undo_stack
from lib.specs.builders import a_cluster, a_node, a_task, with_overlay
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rules.node_support.agent_features import PRIVATE_PORTS, TASK_FEATURES, required_features
from pyswarm.common.rules.node_support.engine_features import engine_features
from pyswarm.common.specs.port_access import PRIVATE_BY_DEFAULT, access_of
from pyswarm.common.validation.specs import PORTS_MAX
from pyswarm.common.values.ports import parse_short_port
from pyswarm.manager.core.allocator.ports import allocate_ports
from pyswarm.manager.features.alerts.predicates.deferred_defaults import deferred_default_alerts
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.formats import PREVIOUS_FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import DOCKER_RUNTIME
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, ServiceSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2


def db(*ports: str, image: str = "db:1", replicas: int = 1, **labels: str) -> ServiceSpec:
    spec = in_stack("shop_db", image=image, replicas=replicas)
    parsed = tuple(port for text in ports or ("15432:5432",) for port in parse_short_port(text))
    port_labels = {f"com.pyswarm.ports.{key}": value for key, value in labels.items()}
    return replace(spec, endpoint_spec=EndpointSpec(ports=parsed), labels={**spec.labels, **port_labels})


def access(api: AccessApi) -> list[str]:
    return [access_of(port) for port in api.service("shop_db").ports]


def access_by_revision(api: AccessApi) -> list[str]:
    revisions = api.store.view.revisions_of_service(api.service("shop_db").id)
    return [access_of(revision.ports[0]) for revision in sorted(revisions, key=lambda each: each.spec_version)]


def remedies(api: AccessApi) -> list[str]:
    return [alert.remedy for alert in deferred_default_alerts(api.store.view, 0) if alert]


async def upgraded_cluster(**description: Any) -> AccessApi:
    """The previous release has deployed `db()`, whose task runs on a node with this description."""
    api = await AccessApi.start()
    await api.deploy("shop", db())
    service, node = api.service("shop_db"), with_overlay(a_node("n2", version=0), 2)
    (revision,) = api.store.view.revisions_of_service(service.id)
    node = replace(node, description=replace(node.description, **{"features": TASK_FEATURES, **description}))
    task = a_task(service=service, node="n2", version=0)
    public = service.spec.endpoint_spec.ports
    updates = (Update(replace(stored, ports=public)) for stored in (service, revision))
    await api.writer.write((Create(node), Create(task), *updates))
    return api


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        (db("5432:5432", "6379", "80:80", "5433:80"), ["private", "private", "public", "public"]),
        (db("27017:27017/udp", "11211:11211/udp"), ["public", "private"]),
        (db("5432:5432", "6379:6379", public="5432"), ["public", "private"]),
        (db("53:53", "53:53/udp", "80-81:80-81", private="53/udp, 80-81"), ["public", *["private"] * 3]),
        (db(loopback="5432"), ["loopback"]),
    ],
)
async def test_the_target_port_and_the_labels_decide(spec: ServiceSpec, expected: list[str]) -> None:
    api = await AccessApi.start()
    await api.create(spec)
    assert access(api) == expected


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (db(privat="5432"), "ports.privat is unknown"),
        (db(private="true"), '"true" is not a port'),
        (db(private="5432/http"), "is not a port"),
        (db("8080:80", private="8080"), r"lists 8080, which is not the target(.|\n)*The targets are 80/tcp"),
        (db(private="5432", public="5432/tcp"), "5432/tcp is both public and private"),
        (db("10000-20000/udp"), "publishes 10,001 ports, and the maximum is 2,500"),
    ],
)
async def test_a_mistake_is_refused_by_name(spec: ServiceSpec, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        await (await AccessApi.start()).create(spec)


def test_the_manual_lists_the_ports_that_are_private_by_default() -> None:
    manual = (Path(__file__).parents[3] / "docs/reference/networking.md").read_text()
    for program, numbers in PRIVATE_BY_DEFAULT.items():
        assert f"| {program} | {', '.join(map(str, numbers))} |" in manual


def test_other_releases_get_a_protocol_that_they_refuse() -> None:
    port = PortConfig(target_port=5432, is_private=True)
    message = to_message(port, types_pb2.PortConfig)
    assert (message.protocol, from_message(message, PortConfig)) == ("tcp@private", port)


async def test_only_nodes_that_enforce_it_get_the_task() -> None:
    api = await AccessApi.start()
    await api.create(db())
    assert PRIVATE_PORTS in required_features(*api.store.view.revisions())
    assert PRIVATE_PORTS not in engine_features("linux")


async def test_the_plan_says_who_can_reach_each_port() -> None:
    api = await AccessApi.start()
    plan = await api.control.PlanStack(stack_request("shop", db("15432:5432", "80:80", "81:81", loopback="81")), None)
    public, loopback, private = plan.services[0].ports
    assert public == "port 80/tcp is open to everyone who can reach a node"
    assert loopback == "port 81/tcp is open to the nodes' loopback only"
    assert private.startswith("port 15432/tcp is open to private addresses and the nodes only, as is the default for")


async def test_opening_and_closing_replace_no_task_and_can_be_rolled_back() -> None:
    api = await AccessApi.start()
    api.act_as(OPERATOR)
    await api.create(db())
    await api.update(db(public="5432"))
    assert access_by_revision(api) == ["public"]
    await api.roll_back("shop_db")
    assert access_by_revision(api) == ["private"]


async def test_tasks_that_an_update_replaces_close_at_once_and_never_open() -> None:
    api = await AccessApi.start()
    await api.create(db(public="5432"))
    await api.update(db(image="db:2"))
    assert access_by_revision(api) == ["private", "private"]
    await api.update(db(image="db:3", public="5432"))
    assert access_by_revision(api) == ["private", "private", "public"]


async def test_an_existing_port_stays_open_until_the_next_deploy() -> None:
    api = await upgraded_cluster()
    await api.update(db(replicas=2))
    await api.roll_back("shop_db")
    assert access(api) == ["public"]
    assert "`pyswarm service update --label-add com.pyswarm.ports.private=5432/tcp shop_db`" in remedies(api)[0]

    plan = await api.control.PlanStack(stack_request("shop", db()), None)
    assert "private addresses" in plan.services[0].ports[0]
    assert [change.action for change in (await api.deploy("shop", db())).changes] == ["updated"]
    assert (access_by_revision(api), remedies(api)) == (["private"], [])
    assert [change.action for change in (await api.deploy("shop", db())).changes] == ["unchanged"]


async def test_the_label_that_an_unchanged_file_gains_from_a_wildcard_address_restarts_nothing() -> None:
    api = await upgraded_cluster()
    before = api.service("shop_db")

    await api.deploy("shop", db(public="5432/tcp"))

    after = api.service("shop_db")
    assert after.spec.labels != before.spec.labels
    # An update replaces only the tasks whose template or ports differ from the service's.
    assert (after.spec.task_template, after.ports) == (before.spec.task_template, before.ports)


async def test_the_alerts_label_closes_the_port_and_a_new_port_is_private_at_once() -> None:
    api = await upgraded_cluster()
    await api.update(db("15432:5432", "6379:6379"))
    assert access(api) == ["public", "private"]
    await api.update(db("15432:5432", "6379:6379", private="5432"))
    assert (access(api), remedies(api)) == (["private", "private"], [])


@pytest.mark.parametrize("whole_stack", [False, True])
async def test_a_rollback_does_not_close_a_port_that_has_always_been_public(whole_stack: bool) -> None:
    api = await upgraded_cluster()
    await api.deploy("shop", db(image="db:2", public="5432"))
    if whole_stack:
        await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)
    else:
        await api.roll_back("shop_db")
    assert (api.service("shop_db").spec.task_template.container_spec.image, access(api)) == ("db:1", ["public"])


async def test_neither_does_the_undo_of_a_deploy_whose_update_has_rolled_itself_back() -> None:
    api = await upgraded_cluster()
    await api.deploy("shop", db(image="db:2", public="5432"))
    step = start_rollback(api.store.view, api.service("shop_db"), now=0, why="it failed")
    await api.writer.write((Update(step.service), *step.extra))
    await api.writer.write(undo_stack(api.store.view, "shop", new_id=SYSTEM_ENTROPY.new_id)[0].changes)
    assert access(api) == ["public"]


@pytest.mark.parametrize(
    ("description", "cause"),
    [({"features": ()}, "is not upgraded"), ({"features": (), "runtime": DOCKER_RUNTIME}, "uses Docker Engine")],
)
async def test_a_node_that_cannot_enforce_it_keeps_its_task(description: dict[str, Any], cause: str) -> None:
    api = await upgraded_cluster(**description)
    await api.deploy("shop", db(image="db:2"))
    assert access(api) == ["public"]
    assert cause in remedies(api)[0]
    with pytest.raises(FailedPrecondition, match=f"5432/tcp cannot be kept private: .* which {cause}"):
        await api.deploy("shop", db(private="5432"))


def test_the_loopback_label_is_refused_while_a_manager_remains_that_would_ignore_it() -> None:
    snapshot = Snapshot.of(replace(a_cluster(), format=PREVIOUS_FORMAT))
    with pytest.raises(FailedPrecondition, match="80/tcp cannot be kept on loopback by a label"):
        allocate_ports(snapshot, db("8080:80", loopback="80"), None)


@pytest.mark.long
async def test_the_plan_refuses_ranges_that_together_exceed_one_write() -> None:
    ranges = [f"{first}-{first + 1999}" for first in range(10000, 20000, 2000)]
    specs = [replace(db(f"{each}:{each}/udp"), name=f"shop_{each}") for each in ranges]
    with pytest.raises(InvalidArgument, match=r"less in each \(ports"):
        await (await AccessApi.start()).control.PlanStack(stack_request("shop", *specs), None)


@pytest.mark.long
async def test_the_widest_range_fits_the_writes_of_several_deploys() -> None:
    api, ports = await AccessApi.start(), f"10001-{10000 + PORTS_MAX}"
    for number in range(4):
        label = {"private": ports} if number % 2 else {}
        spec = db(f"{ports}:{ports}/udp", image=f"db:{number}", **label)
        await api.deploy("shop", spec)
    assert set(access_by_revision(api)) == {"private"}
