"""The record of a refusal has the action, the object and the user's name, wherever it was refused."""

import json
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any

import pytest
from google.protobuf.message_factory import GetMessageClass
from lib.managers.access_api import in_stack, spec_message, stack_request
from lib.managers.user_cluster import EnrolledUser, UserCluster, user_cluster
from lib.specs.builders import a_service
from lib.specs.elevated import volume

from pyswarm.cli.client.security.audit import list_audit_records
from pyswarm.common.rpc.access import rules
from pyswarm.manager.api.audit.requests import describe_request
from pyswarm.manager.core.operations import users
from pyswarm.manager.store.changes import Create, Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.users import RemovedUser, User, UserRole
from pyswarm.proto.v1 import audit_pb2, relay_pb2, runtime_pb2, users_pb2, volumes_pb2
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.control_pb2_grpc import ControlStub
from pyswarm.proto.v1.relay_pb2_grpc import RelayStub
from pyswarm.proto.v1.users_pb2_grpc import UserBootstrapStub, UsersStub
from pyswarm.proto.v1.volumes_pb2_grpc import VolumesStub

Use = Callable[[Any], Awaitable[object]]

FOREIGN = volume("blog_data")(in_stack("shop_web"))


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster(managers=2) as cluster:
        yield cluster


def refusals_of(cluster: UserCluster, name: str) -> list[tuple[str, str]]:
    async def read(channel: Any) -> list[dict[str, Any]]:
        responses = list_audit_records(channel, audit_pb2.AuditFilter(user=name))
        return [json.loads(line) async for each in responses for line in each.records]

    records = cluster.as_root(read)
    assert "planted" not in json.dumps(records)
    return [(each["action"], each.get("object", "")) for each in records if each["result"] == "refused"]


def refuse(cluster: UserCluster, user: EnrolledUser, *uses: Use) -> None:
    for use in uses:
        with pytest.raises(PermissionDenied):
            cluster.call(partial(user.channel, cluster.follower), use)


def deploy(channel: Any) -> Awaitable[object]:
    return ControlStub(channel).ApplyStack(stack_request("shop", FOREIGN))


def execute(channel: Any) -> Awaitable[object]:
    request = relay_pb2.RelayRequest(target="shop_web.1", exec=runtime_pb2.ExecConfig(args=["planted"]))
    return anext(aiter(RelayStub(channel).Open(iter([relay_pb2.RelayInput(request=request)]))))


def write(channel: Any) -> Awaitable[object]:
    creation = pb.ClusterWrite(create_service=pb.CreateServiceRequest(spec=spec_message(FOREIGN)))
    return anext(aiter(ControlStub(channel).Write(iter([pb.WriteRequest(writes=[creation])]))))


@pytest.mark.long
def test_what_a_scope_forbids_is_recorded_with_its_object(cluster: UserCluster):
    alice = cluster.add_user("alice", UserRole.OPERATOR, stacks=("shop",))
    backup = volumes_pb2.BackupVolumeRequest(volume=volumes_pb2.VolumeSelector(name="blog_data"), target="offsite")
    refuse(
        cluster,
        alice,
        deploy,
        lambda c: ControlStub(c).PlanStack(stack_request("blog")),
        lambda c: VolumesStub(c).BackupVolume(backup),
    )
    cluster.call(partial(alice.channel, cluster.follower), write)
    assert refusals_of(cluster, "alice") == [
        ("stack.deploy", "shop"),
        ("stack.plan", "blog"),
        ("volume.backup", "blog_data"),
        ("service.create", "shop_web"),
    ]


@pytest.mark.long
def test_what_a_role_forbids_is_recorded_with_its_object_also_in_a_stream(cluster: UserCluster):
    refuse(cluster, cluster.add_user("victor", UserRole.VIEWER), deploy, execute, write)
    expected = [("stack.deploy", "shop"), ("task.exec", "shop_web.1"), ("service.create", "shop_web")]
    assert refusals_of(cluster, "victor") == expected


@pytest.mark.long
def test_attempts_with_a_removed_users_key_are_found_by_the_name(cluster: UserCluster):
    bob = cluster.add_user("bob", UserRole.OPERATOR)
    cluster.as_root(lambda c: UsersStub(c).RemoveUser(users_pb2.RemoveUserRequest(user="bob")))
    cluster.until_replicated()
    refuse(cluster, bob, deploy)
    renewal = users_pb2.CertifyUserRequest(key=users_pb2.KeyRequest(csr_pem=bob.csr_pem))
    with pytest.raises(PermissionDenied):
        cluster.call(cluster.follower.bootstrap_channel, lambda c: UserBootstrapStub(c).CertifyUser(renewal))
    assert refusals_of(cluster, "bob") == [("stack.deploy", "shop"), ("user.enroll", "bob")]


def test_only_the_latest_removed_users_are_remembered(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(users, "REMOVED_MAX", 2)
    snapshot = Snapshot.of(RemovedUser("b", version=1, created_at=1.0), RemovedUser("a", version=2, created_at=2.0))
    changes = users.remove_user(snapshot, User("c", version=3)).changes
    assert changes[1:] == (Create(RemovedUser("c")), Delete("removed_user", "b"))


WITHOUT_OBJECT = {
    *("UpdateCluster", "GetUnlockKey", "RotateJoinToken", "PrunePayloads", "Backup", "RotateDataKey", "UpdateProxy"),
    *("RotateRootCA", "ForceRootRotation", "AbortRootRotation", "Events"),
    *("ResumeReboot", "CancelReboot", "SetRebootWindow"),
}


def test_every_write_that_a_user_can_try_names_its_object():
    def fill(message: Any, depth: int) -> None:
        for field in message.DESCRIPTOR.fields:
            value = getattr(message, field.name)
            if isinstance(value, str):
                setattr(message, field.name, "text")
            elif field.type == field.TYPE_STRING:
                value.append("text")
            elif field.message_type is not None and depth and not field.message_type.GetOptions().map_entry:
                fill(value.add() if hasattr(value, "add") else value, depth - 1)

    nameless = set()
    for method, rule in rules().items():
        service, _, name = method[1:].partition("/")
        if rule.user is not None and not rule.only_looks:
            descriptor = pb.DESCRIPTOR.pool.FindServiceByName(service).methods_by_name[name]
            request = GetMessageClass(descriptor.input_type)()
            fill(request, 2)
            if name == "Open":  # its first message
                request.request.target = "text"
            if not describe_request(Snapshot(), method, request.SerializeToString()).object:
                nameless.add(name)
    assert nameless - WITHOUT_OBJECT == set()


def test_an_id_is_recorded_with_its_name_and_a_damaged_request_without_an_object():
    snapshot, method = Snapshot.of(a_service("s1", spec=FOREIGN)), "/pyswarm.v1.Control/RemoveService"
    operation = describe_request(snapshot, method, pb.RemoveServiceRequest(id="s1"))
    assert (operation.action, operation.object, operation.id) == ("service.remove", "shop_web", "s1")
    assert describe_request(snapshot, method, b"\xff").object == ""
