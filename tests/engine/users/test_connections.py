"""Whom a manager's engine takes for a user, what it records, and when it closes a user's connection."""

import asyncio
import json
import shutil
import time
from pathlib import Path

import pytest
from lib.docker_api.user_clients import TlsClient, WatchedNode, audit_records, docker_certificates, engine_on
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.pki.cluster_ca import ClusterCA

from pyswarm.common.rpc.tls import ROOT_CA
from pyswarm.engine.users import session
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import users_pb2, users_pb2_grpc

pytestmark = pytest.mark.long


def copy_of_node(cluster: UserCluster, root: Path, role: str) -> WatchedNode:
    """Return a node with the leader's certificates and this role, on which no daemon runs."""
    source, paths = cluster.leader.paths, NodePaths(root)
    shutil.copytree(source.certificates, paths.certificates)
    paths.node_file.write_text(json.dumps(json.loads(source.node_file.read_text()) | {"role": role}))
    return WatchedNode(paths)


@pytest.mark.parametrize("change", ["revoke", "demote"])
async def test_a_change_of_rights_closes_idle_connections_and_streams_within_a_second(
    cluster: UserCluster, port: int, tmp_path: Path, change: str
):
    user = cluster.add_user(change, UserRole.ADMIN)
    other = cluster.add_user(f"not-{change}", UserRole.VIEWER)
    version = cluster.snapshot.get("user", user.id).version
    spec = to_message(UserSpec(change, UserRole.VIEWER), users_pb2.UserSpec)

    def write(channel):
        users = users_pb2_grpc.UsersStub(channel)
        if change == "revoke":
            return users.RevokeUserKeys(users_pb2.RevokeUserKeysRequest(user=change))
        return users.UpdateUser(users_pb2.UpdateUserRequest(user=change, version=version, spec=spec))

    async with (
        TlsClient(port, tmp_path / "idle", user.certificates) as idle,
        TlsClient(port, tmp_path / "other", other.certificates) as bystander,
    ):
        assert (await idle.ask("GET", "/version")).status == (await bystander.ask("GET", "/version")).status == 200
        await asyncio.to_thread(cluster.as_root, write)
        began = time.monotonic()
        assert await idle.until() == b""
        assert time.monotonic() - began < 1
        assert (await bystander.ask("GET", "/nodes")).status == 200

        idle.close()
        refused = await idle.ask("GET", "/containers/json")
    assert refused.status == 403
    assert ("revoked" if change == "revoke" else "needs the role admin") in refused.message


async def test_removing_a_user_ends_an_idle_event_stream(cluster: UserCluster, port: int, tmp_path: Path):
    user = cluster.add_user("watcher", UserRole.VIEWER)
    request = users_pb2.RemoveUserRequest(user="watcher")
    async with TlsClient(port, tmp_path, user.certificates) as client:
        assert (await client.ask("GET", "/events")).status == 200
        await asyncio.to_thread(cluster.as_root, lambda channel: users_pb2_grpc.UsersStub(channel).RemoveUser(request))
        began = time.monotonic()
        assert await client.until() == b""
        assert time.monotonic() - began < 1


async def test_refusals_and_an_admins_changes_of_the_node_are_recorded(cluster: UserCluster, port: int, tmp_path: Path):
    for name, role in (("olga", UserRole.OPERATOR), ("ada", UserRole.ADMIN)):
        async with TlsClient(port, tmp_path / name, cluster.add_user(name, role).certificates) as client:
            await client.ask("GET", "/containers/json")
            await client.ask("POST", "/containers/db/exec?token=sesame", {"Cmd": ["sesame"]})
            await client.ask("POST", "/networks/create", {"Name": "local", "Driver": "bridge"})
    olga, ada = (
        [each for each in audit_records(cluster, name) if "docker." in each.action] for name in ("olga", "ada")
    )
    changes = [("docker.POST /containers/{name}/exec", "db"), ("docker.POST /networks/create", "")]
    assert [(each.action, each.object) for each in olga] == [("docker.GET /containers/json", ""), *changes]
    assert [(each.action, each.object) for each in ada] == changes
    assert {(each.result, each.source) for each in olga} == {("refused", "127.0.0.1")}
    assert {(each.result, each.source) for each in ada} == {("ok", "127.0.0.1")}
    assert "sesame" not in repr(olga + ada)


async def test_a_worker_refuses_users_and_serves_docker_clients(cluster: UserCluster, tmp_path: Path):
    admin = cluster.add_user("at-worker", UserRole.ADMIN)
    async with (
        engine_on(cluster, copy_of_node(cluster, tmp_path / "node", "worker")) as port,
        TlsClient(port, tmp_path / "user", admin.certificates) as user,
        TlsClient(port, tmp_path / "root", docker_certificates(cluster)) as root,
    ):
        refused = await user.ask("GET", "/version")
        assert (refused.status, (await root.ask("GET", "/version")).status) == (403, 200)
    assert (
        refused.message == "this node is not a manager, and only managers accept users. Set DOCKER_HOST to a manager."
    )


async def test_a_user_is_not_root_where_the_clusters_ca_is_the_client_ca(
    cluster: UserCluster, node: WatchedNode, tmp_path: Path
):
    viewer = cluster.add_user("with-client-ca", UserRole.VIEWER)
    async with (
        engine_on(cluster, node, client_ca="docker-api/ca.pem") as port,
        TlsClient(port, tmp_path, viewer.certificates) as client,
    ):
        refused = await client.ask("GET", "/swarm")
    assert refused.status == 403
    assert "client-ca" in refused.message


async def test_a_manager_that_takes_the_user_for_root_is_not_used(
    cluster: UserCluster, port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(session, "user_metadata", lambda *_: ())
    async with TlsClient(port, tmp_path, cluster.add_user("unseen", UserRole.VIEWER).certificates) as client:
        refused = await client.ask("GET", "/swarm")
    assert (refused.status, "did not identify the user" in refused.message) == (503, True)


async def test_a_refused_user_cannot_hold_a_connection(
    cluster: UserCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(session, "REFUSAL_SECONDS", 0.2)
    user = cluster.add_user("lingering", UserRole.VIEWER)
    async with (
        engine_on(cluster, copy_of_node(cluster, tmp_path / "node", "worker")) as port,
        TlsClient(port, tmp_path, user.certificates) as client,
    ):
        await client.ask("GET", "/version")
        assert await client.until() == b""


async def test_a_connection_survives_a_second_root_and_ends_with_its_own(cluster: UserCluster, tmp_path: Path):
    node, certificates = copy_of_node(cluster, tmp_path / "node", "worker"), docker_certificates(cluster)
    new_root = ClusterCA().root.certificate_pem.encode()
    async with engine_on(cluster, node) as port, TlsClient(port, tmp_path, certificates) as client:
        statuses = []
        for roots in (certificates.root, certificates.root + new_root, new_root):
            (node.paths.certificates / "new").write_bytes(roots)
            (node.paths.certificates / "new").replace(node.paths.certificates / ROOT_CA)
            statuses.append((await client.ask("GET", "/version")).status)
        client.close()
        assert [*statuses, (await client.ask("GET", "/version")).status] == [200, 200, 0, 0]


async def test_an_admin_loses_the_node_when_its_manager_stops(tmp_path: Path):
    with user_cluster() as cluster:
        manager, admin = cluster.leader, cluster.add_user("ada", UserRole.ADMIN)
        node = WatchedNode(manager.paths)
        async with engine_on(cluster, node) as port, TlsClient(port, tmp_path, admin.certificates) as client:
            assert (await client.ask("GET", "/plugins")).status == 200
            await asyncio.to_thread(cluster.stop, manager)
            assert await client.until() == b""
            client.close()
            assert (await client.ask("GET", "/plugins")).status == 503
