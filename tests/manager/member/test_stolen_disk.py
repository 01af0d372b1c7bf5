"""A copy of a locked manager's disk grants no manager access. Uses real managers, each in a separate process."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from lib.pki.certificates import insecure_client_context
from lib.pki.grpc_servers import connect
from lib.scale.managers import ManagerProcess, Managers
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.identity import identity_of
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rpc.tls import read_certificates
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import RAFT_PORT
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc, control_pb2, control_pb2_grpc, raft_pb2, raft_pb2_grpc, types_pb2

pytestmark = pytest.mark.long

Call = Callable[[grpc.aio.Channel], Awaitable[Any]]


class StolenDisk:
    """An autolocked cluster of three managers, and a copy of the last one's disk."""

    def __init__(self, managers: Managers, copy: Path, unlock_key: str) -> None:
        self.managers = managers
        self.copy = copy
        self.unlock_key = unlock_key
        self.certificates = copy / "var/lib/pyswarm/certificates"

    async def try_on_the_other(self, call: Call) -> Any:
        async with connect(self.managers.all[0].api, self.certificates) as channel:
            return await call(channel)


@pytest.fixture(scope="module")
def theft(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StolenDisk]:
    directory = tmp_path_factory.mktemp("managers")
    managers = Managers(directory)
    try:
        unlock_key = str(managers.start_first(autolock=True)["unlock_key"])
        token = asyncio.run(_manager_token(managers.all[0]))
        for _ in range(2):
            managers.join(token)
        robbed = managers.all[2]
        robbed.process.kill()
        robbed.process.wait()
        shutil.copytree(robbed.paths.root, directory / "copy", ignore=shutil.ignore_patterns("*.sock"))
        yield StolenDisk(managers, directory / "copy", unlock_key)
    finally:
        managers.stop()


async def _manager_token(manager: ManagerProcess) -> str:
    async with open_unix_channel(manager.paths.manager_socket) as channel:
        cluster = await control_pb2_grpc.ControlStub(channel).GetCluster(control_pb2.GetClusterRequest())
    return cluster.root_ca.join_tokens.manager


def test_the_only_plaintext_key_is_a_workers(theft: StolenDisk):
    open_keys = [file for file in theft.copy.rglob("*") if file.is_file() and b"PRIVATE KEY" in file.read_bytes()]
    assert open_keys == [theft.certificates / "node.key"]
    assert identity_of(read_certificates(theft.certificates).certificate).role is Role.WORKER


@pytest.mark.parametrize(
    "call",
    [
        lambda c: control_pb2_grpc.ControlStub(c).ListNodes(control_pb2.ListNodesRequest()),
        lambda c: control_pb2_grpc.ControlStub(c).GetUnlockKey(control_pb2.GetUnlockKeyRequest()),
        lambda c: raft_pb2_grpc.RaftMembershipStub(c).ListMembers(raft_pb2.RaftListMembersRequest()),
        lambda c: raft_pb2_grpc.RaftMembershipStub(c).Leave(raft_pb2.RaftLeaveRequest()),
    ],
    ids=["control", "unlock key", "members", "leave"],
)
async def test_manager_only_rpcs_are_denied(theft: StolenDisk, call: Call):
    with pytest.raises(PermissionDenied, match="a worker may not make this request"):
        await theft.try_on_the_other(call)


@pytest.mark.parametrize("role", [types_pb2.MANAGER, types_pb2.ROLE_UNSET])
async def test_the_ca_issues_no_manager_certificate_for_the_stolen_key(theft: StolenDisk, role: types_pb2.Role):
    _, csr = make_csr()
    request = ca_pb2.RenewNodeCertificateRequest(csr_pem=csr, role=role)
    with pytest.raises(PermissionDenied, match="presented a worker's certificate"):
        await theft.try_on_the_other(lambda c: ca_pb2_grpc.CAStub(c).RenewNodeCertificate(request))


async def test_the_ca_renews_the_agents_certificate(theft: StolenDisk):
    _, csr = make_csr()
    request = ca_pb2.RenewNodeCertificateRequest(csr_pem=csr, role=types_pb2.WORKER)
    issued = await theft.try_on_the_other(lambda c: ca_pb2_grpc.CAStub(c).RenewNodeCertificate(request))
    assert identity_of(issued.certificate_pem.encode()).role is Role.WORKER


async def test_the_raft_port_rejects_the_stolen_certificate(theft: StolenDisk):
    context = insecure_client_context()
    context.load_cert_chain(theft.certificates / "node.crt", theft.certificates / "node.key")
    other = theft.managers.all[0]
    reader, writer = await asyncio.open_connection(other.address, RAFT_PORT, ssl=context)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert await reader.read() == b""
    writer.close()
    assert "is not a manager" in other.log.read_text()


async def test_the_unlocked_manager_takes_part_again(theft: StolenDisk):
    robbed = theft.managers.all[2]
    await asyncio.to_thread(theft.managers.start_again, robbed, theft.unlock_key)
    async with open_unix_channel(robbed.paths.manager_socket) as channel:
        # Only the leader answers: this manager hands the call on, under its own certificate.
        response = await control_pb2_grpc.ControlStub(channel).GetUnlockKey(control_pb2.GetUnlockKeyRequest())
    assert response.key
