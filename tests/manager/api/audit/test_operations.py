"""A record names the action, the objects and the changed fields of a write, and no value."""

import msgspec
import pytest
from lib.specs.builders import a_cluster, a_network, a_node, a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.common.audit_record import Actor, Operation
from pyswarm.manager.api.audit.operations import ALSO_MAX, action_of, describe_write
from pyswarm.manager.api.audit.refusal_limit import CALLERS_PER_WINDOW, OTHER_CALLERS, RefusalLimit
from pyswarm.manager.store.changes import Create, Delete, Expect, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import SecretSpec

WEB = a_service("id-web", spec=a_service_spec("web"))
SECRET = Secret("id-key", spec=SecretSpec(name="key", data=b"planted"))
SNAPSHOT = Snapshot.of(a_cluster(), a_node("n1"), a_network("net"), WEB, SECRET)


@pytest.mark.parametrize(
    ("method", "action"),
    [
        ("Control/UpdateService", "service.update"),
        ("Control/ListServices", "service.list"),
        ("Control/RotateJoinToken", "join-token.rotate"),
        ("Control/ApplyStack", "stack.deploy"),
        ("Control/Watch", "control.watch"),
        ("RaftOperations/GetStatus", "status.get"),
        ("Bootstrap/IssueNodeCertificate", "node.join"),
        ("\x1b/\n", "method.unknown"),
    ],
)
def test_the_action_follows_from_the_method(method: str, action: str):
    assert action_of(f"/pyswarm.v1.{method}") == action


def test_an_update_names_its_fields_but_no_value_or_key():
    template = WEB.spec.task_template
    container = replace(template.container_spec, image="planted:2", env=("PLANTED=planted",))
    spec = replace(WEB.spec, labels={"planted": "planted"}, task_template=replace(template, container_spec=container))
    new = replace(WEB, spec=spec, previous_spec=WEB.spec, spec_version=2)
    changes = (Expect("node", "n1", 1), Create(a_revision(new)), Update(new))
    operation = describe_write(SNAPSHOT, changes, "service.update")
    assert operation == Operation("service.update", "web", "id-web", ("labels", "image", "env"))


@pytest.mark.parametrize(
    ("change", "action", "expected"),
    [
        (Create(SECRET), "", Operation("secret.create", "key", "id-key")),
        (Create(SECRET), "payload.rotate", Operation("secret.rotate", "key", "id-key")),
        (Delete("secret", "id-key"), "", Operation("secret.remove", "key", "id-key")),
        (Update(a_network("net", is_going=True)), "", Operation("network.remove", "net", "net")),
        (Update(a_task(service=WEB)), "service.rebalance", Operation("service.rebalance", "web", "id-web")),
    ],
)
def test_a_write_is_named_after_its_object(change, action: str, expected: Operation):
    assert describe_write(SNAPSHOT, [change], action) == expected


def test_a_deployment_is_one_record_with_a_bounded_list_of_objects():
    services = [Create(a_service(f"s{number}")) for number in range(ALSO_MAX + 5)]
    operation = describe_write(SNAPSHOT, [Create(SECRET), *services, Create(Stack("shop"))], "stack.deploy")
    assert (operation.object, len(operation.also), operation.omitted) == ("shop", ALSO_MAX, 6)
    assert operation.also[0] == Operation("secret.create", "key", "id-key")
    assert b"planted" not in msgspec.json.encode(operation)


def test_ten_refusals_of_a_caller_are_recorded_in_a_window_and_the_rest_counted():
    limit, alice, bob = RefusalLimit(), Actor("alice", user_id="a"), Actor("bob", user_id="b")
    assert sum(limit.admit(replace(alice, source=f"192.0.2.{number}")) for number in range(25)) == 10
    assert limit.admit(bob)
    assert [(actor.user, count) for actor, count in limit.end_window()] == [("alice", 15)]
    assert limit.is_idle
    assert limit.admit(alice)


def test_callers_beyond_the_limit_are_counted_together():
    limit = RefusalLimit()
    assert sum(limit.admit(Actor(source=f"fd00::{number}")) for number in range(5000)) == CALLERS_PER_WINDOW
    assert limit.end_window() == [(OTHER_CALLERS, 5000 - CALLERS_PER_WINDOW)]
