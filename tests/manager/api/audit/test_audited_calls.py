"""What real managers record of the calls that they serve, forward and refuse."""

import asyncio
import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec
import pytest
from lib.managers.user_cluster import EnrolledUser, Manager, UserCluster, user_cluster
from lib.specs.builders import a_node, a_service_spec

from pyswarm.cli.client.security.audit import list_audit_records
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.rpc.access import rules
from pyswarm.common.rpc.identity import CALLER_KEY, Caller
from pyswarm.deploy.boot.node import LocalNode
from pyswarm.manager.api.audit import auditor
from pyswarm.manager.api.audit.interceptor import SENSITIVE_METHODS
from pyswarm.manager.store.changes import Create
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, JoinTokenInvalid, PermissionDenied
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import audit_pb2, ca_pb2, types_pb2
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.audit_pb2_grpc import AuditStub
from pyswarm.proto.v1.ca_pb2_grpc import BootstrapStub, LocalCAStub
from pyswarm.proto.v1.control_pb2_grpc import ControlStub

pytestmark = pytest.mark.long

Records = Callable[[], list[dict[str, Any]]]


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster(managers=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def alice(cluster: UserCluster) -> EnrolledUser:
    return cluster.add_user("alice", UserRole.OPERATOR)


def query(cluster: UserCluster, manager: Manager) -> tuple[list[dict[str, Any]], list[str]]:
    async def read(channel: Any) -> list[audit_pb2.ListAuditRecordsResponse]:
        return [each async for each in list_audit_records(channel, audit_pb2.AuditFilter())]

    responses = cluster.call(manager.root_channel, read)
    records = [json.loads(line) for each in responses for line in each.records]
    return records, [warning for each in responses for warning in each.warnings]


@pytest.fixture
def new_records(cluster: UserCluster, alice: EnrolledUser) -> Records:
    """Return the records since the test began, as a follower merges them."""
    before, _ = query(cluster, cluster.follower)
    return lambda: [record for record in query(cluster, cluster.follower)[0] if record not in before]


def brief(records: list[dict[str, Any]]) -> list[tuple[str, ...]]:
    return [(r.get("user", ""), r["action"], r.get("object", ""), r["result"]) for r in records]


def a_secret(name: str) -> pb.CreateSecretRequest:
    return pb.CreateSecretRequest(spec=types_pb2.SecretSpec(name=name, labels={"planted": "planted"}), data=b"planted")


def test_joins_and_enrollments_are_recorded_and_nothing_else_of_a_new_cluster(
    cluster: UserCluster, alice: EnrolledUser
):
    records, warnings = query(cluster, cluster.leader)
    assert [record["action"] for record in records[:4]] == ["node.join", "manager.join", "user.create", "user.enroll"]
    assert warnings == []


def test_a_forwarded_write_has_one_record_that_names_its_user(
    cluster: UserCluster, alice: EnrolledUser, new_records: Records
):
    def create() -> types_pb2.Secret:
        return cluster.call(
            partial(alice.channel, cluster.follower), lambda c: ControlStub(c).CreateSecret(a_secret("a"))
        )

    secret = create()
    with pytest.raises(AlreadyExists):
        create()
    cluster.write(Create(a_node("by-a-loop", version=0)))
    (record,) = new_records()
    assert brief([record]) == [("alice", "secret.create", "a", "ok")]
    assert (record["id"], record["index"], record["user_id"]) == (secret.id, secret.version, alice.id)
    assert record["from"].startswith("127.")
    assert "planted" not in json.dumps(record)


def test_each_write_of_a_stream_has_its_record(cluster: UserCluster, new_records: Records):
    async def write(channel: Any) -> None:
        writes = [pb.ClusterWrite(create_secret=a_secret(name)) for name in ("s1", "s2", "s2", "s3")]
        async for _ in ControlStub(channel).Write(iter([pb.WriteRequest(writes=writes)])):
            pass

    cluster.call(cluster.follower.root_channel, write)
    records = new_records()
    assert brief(records) == [("root", "secret.create", name, "ok") for name in ("s1", "s2", "s3")]
    assert records[0]["index"] == records[1]["index"]
    assert {record["node_id"] for record in records} == {cluster.follower.node_id}


def test_whatever_hands_out_a_secret_is_recorded_first(cluster: UserCluster, new_records: Records):
    async def read(channel: Any) -> None:
        control = ControlStub(channel)
        await control.GetCluster(pb.GetClusterRequest(omit_join_tokens=True))
        await control.GetUnlockKey(pb.GetUnlockKeyRequest())
        await control.GetCluster(pb.GetClusterRequest())
        await anext(aiter(control.Backup(pb.BackupRequest())))
        await LocalCAStub(channel).CertifyAdministrator(ca_pb2.CertifyAdministratorRequest(csr_pem=make_csr()[1]))

    cluster.call(cluster.follower.root_channel, read)
    records = new_records()
    assert [record["action"] for record in records] == ["join-token.read", "cluster.backup", "host-certificate.issue"]
    assert all(record["index"] and record["node_id"] == cluster.follower.node_id for record in records)


def test_a_cloud_machine_that_polls_the_join_tokens_leaves_a_record_only_when_they_may_have_changed(
    cluster: UserCluster, new_records: Records
):
    node = LocalNode(cluster.leader.paths, init_flags=())
    before = [cluster.do(node.tokens()) for _ in range(3)]
    cluster.do(node.rotate_tokens())
    after = [cluster.do(node.tokens()) for _ in range(3)]
    assert before[0] == before[-1] != after[0] == after[-1]
    assert [record["action"] for record in new_records()].count("join-token.read") == 2


def test_every_method_that_answers_with_the_cluster_is_watched():
    methods = pb.DESCRIPTOR.services_by_name["Control"].methods
    answering = {f"/pyswarm.v1.Control/{m.name}" for m in methods if m.output_type.name in ("Cluster", "UnlockKey")}
    assert answering <= SENSITIVE_METHODS.keys() <= rules().keys()


def test_a_refusal_is_recorded_once_and_apart_from_the_changes(
    cluster: UserCluster, alice: EnrolledUser, new_records: Records
):
    with pytest.raises(PermissionDenied) as refusal:
        cluster.call(
            partial(alice.channel, cluster.follower), lambda c: anext(list_audit_records(c, audit_pb2.AuditFilter()))
        )
    (record,) = new_records()
    assert (brief([record]), record["reason"]) == ([("alice", "audit.list", "", "refused")], refusal.value.message)
    assert b"refused" not in (cluster.follower.paths.logs / "audit/audit.log").read_bytes()


def test_a_forbidden_write_is_recorded_once_also_in_a_stream(
    cluster: UserCluster, alice: EnrolledUser, new_records: Records
):
    def create(name: str, *capabilities: str) -> pb.CreateServiceRequest:
        spec = to_message(a_service_spec(name), types_pb2.ServiceSpec)
        spec.task_template.container_spec.capability_add.extend(capabilities)
        spec.task_template.container_spec.env.append("PASSWORD=planted")
        return pb.CreateServiceRequest(spec=spec)

    async def write(channel: Any) -> None:
        with pytest.raises(PermissionDenied):
            await ControlStub(channel).CreateService(create("unary", "CAP_SYS_ADMIN"))
        writes = [
            pb.ClusterWrite(create_service=each) for each in (create("plain"), create("streamed", "CAP_SYS_ADMIN"))
        ]
        async for _ in ControlStub(channel).Write(iter([pb.WriteRequest(writes=writes)])):
            pass

    cluster.call(partial(alice.channel, cluster.follower), write)
    records = new_records()
    assert brief(records) == [
        ("alice", "service.create", "unary", "refused"),
        ("alice", "service.create", "plain", "ok"),
        ("alice", "service.create", "streamed", "refused"),
    ]
    assert "planted" not in json.dumps(records)


def test_a_wrong_token_is_recorded_once_without_the_token(cluster: UserCluster, new_records: Records):
    token = cluster.root_ca.join_tokens.worker[:-6] + "wrong0"
    request = ca_pb2.IssueNodeCertificateRequest(token=token, csr_pem=make_csr()[1])
    # The connection does not come from a manager's address, so the claim is ignored.
    claim = ((CALLER_KEY, msgspec.msgpack.encode(Caller(peer="ipv4:192.0.2.9:1"))),)
    for manager in (cluster.follower, cluster.leader):
        with pytest.raises(JoinTokenInvalid):
            cluster.call(
                manager.bootstrap_channel, lambda c: BootstrapStub(c).IssueNodeCertificate(request, metadata=claim)
            )
    records = new_records()
    assert brief(records) == [("", "node.join", "", "refused")] * 2
    assert {record["from"] for record in records} == {"127.0.0.1"}
    assert "wrong0" not in json.dumps(records)
    assert len((cluster.leader.paths.logs / "audit/anonymous.log").read_bytes().splitlines()) == 2


def test_a_flood_of_refusals_is_counted(cluster: UserCluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(auditor, "WINDOW_SECONDS", 0.3)
    mallory = cluster.add_user("mallory", UserRole.VIEWER)

    async def flood(channel: Any) -> None:
        request = audit_pb2.RecordEngineRequestRequest(action="docker.POST /build", object="x" * 9000)

        async def call() -> None:
            with pytest.raises(PermissionDenied):
                await AuditStub(channel).RecordEngineRequest(request)

        # All at once: one after another, a slow machine would spread them over many windows.
        await asyncio.gather(*(call() for _ in range(40)))

    async def follow(channel: Any) -> list[dict[str, Any]]:
        records: list[dict[str, Any]] = []
        async for response in list_audit_records(channel, audit_pb2.AuditFilter(user="mallory"), follow=True):
            records += map(json.loads, response.records)
            if sum(record.get("count", 1) for record in records) >= 40:
                break
        return records

    cluster.call(partial(mallory.channel, cluster.leader), flood)
    records = cluster.as_root(follow)
    assert sum(record.get("count", 1) for record in records) == 40
    assert {record["result"] for record in records} == {"refused"}
    assert len(records) < 40


def test_without_a_quorum_an_administrator_gets_a_certificate_and_the_log():
    with user_cluster(managers=2) as cluster:
        survivor = cluster.follower
        cluster.stop(cluster.leader)
        request = ca_pb2.CertifyAdministratorRequest(csr_pem=make_csr()[1])
        cluster.call(survivor.root_channel, lambda channel: LocalCAStub(channel).CertifyAdministrator(request))
        records, (warning,) = query(cluster, survivor)
        assert (records[-1]["action"], "index" in records[-1]) == ("host-certificate.issue", False)
        assert warning.startswith("cannot read the audit log of manager ")
