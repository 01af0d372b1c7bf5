"""Every route of Docker's API, called over TCP by every kind of client, gives what the manual's table says."""

import importlib
import re
from pathlib import Path

import pytest
from lib.docker_api.user_clients import TlsClient, WatchedNode, docker_certificates, engine_on
from lib.managers.user_cluster import UserCluster
from lib.pki.cluster_ca import ClusterCA
from lib.source_checks.source import ROOT
from msgspec.structs import replace

from pyswarm.common.rpc.tls import Certificates, read_certificates
from pyswarm.engine import routes
from pyswarm.engine.users.permissions import PERMISSIONS, RoleTooLow, authorize
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.v1 import users_pb2, users_pb2_grpc

PATTERNS = sorted(
    {
        route.pattern
        for names in routes.MODULES.values()
        for name in names
        for route in importlib.import_module(f"{routes.__name__}.{name}").routes.all
    }
)
SERVED, REFUSED, CLOSED = "served", "403", "connection closed"


def documented_roles() -> dict[str, UserRole]:
    """Return the lowest role of each route, from the table in the reference."""
    page = (ROOT / "docs/reference/docker-api.md").read_text()
    roles = dict.fromkeys(PATTERNS, UserRole.ADMIN)
    for role, method, paths in re.findall(r"(?m)^\| (viewer|operator) \| `([A-Z]+)` \| (.*) \|$", page):
        for path in re.findall(r"`(.*?)`", paths):
            roles[f"{method} {path.replace('{id}', '{name}')}"] = UserRole[role.upper()]
    return roles | {"GET /networks/": roles["GET /networks"]}


def test_every_route_is_classified_as_documented():
    assert {pattern: each.role for pattern, each in PERMISSIONS.items()} == documented_roles()
    assert sorted(PERMISSIONS) == PATTERNS


def test_a_route_without_a_classification_is_closed_even_to_admins():
    with pytest.raises(RoleTooLow, match="not available with a user certificate"):
        authorize(UserSpec("ada", UserRole.ADMIN), "GET /new")


def test_an_admin_with_a_scope_would_not_be_root_on_the_node():
    with pytest.raises(RoleTooLow):
        authorize(UserSpec("ada", UserRole.ADMIN, stacks=("shop",)), "POST /containers/create")


@pytest.fixture(scope="module")
def clients(cluster: UserCluster, tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[Certificates, object]]:
    """By name: the certificates, and the role or else the outcome of all requests."""
    by_name: dict[str, tuple[Certificates, object]] = {
        name: (cluster.add_user(name, role, stacks=stacks).certificates, role)
        for name, role, stacks in (
            ("viewer", UserRole.VIEWER, ()),
            ("scoped-viewer", UserRole.VIEWER, ("shop",)),
            ("operator", UserRole.OPERATOR, ()),
            ("scoped-operator", UserRole.OPERATOR, ("shop",)),
            ("admin", UserRole.ADMIN, ()),
        )
    }
    expired, revoked = (cluster.add_user(name, UserRole.ADMIN) for name in ("expired", "revoked"))
    stored = cluster.snapshot.get("user", expired.id)
    cluster.write(Update(replace(stored, spec=replace(stored.spec, expires_at=1.0))))
    request = users_pb2.RevokeUserKeysRequest(user="revoked")
    cluster.as_root(lambda channel: users_pb2_grpc.UsersStub(channel).RevokeUserKeys(request))
    root = expired.certificates.root
    foreign = read_certificates(ClusterCA().issue(tmp_path_factory.mktemp("foreign") / "certificates", "n"))
    return by_name | {
        "docker-client": (docker_certificates(cluster), SERVED),
        "expired": (expired.certificates, REFUSED),
        "revoked": (revoked.certificates, REFUSED),
        "none": (Certificates(root, b"", b""), CLOSED),
        "worker": (cluster.add_node(cluster.root_ca.join_tokens.worker)[1], CLOSED),
        "manager": (cluster.leader.certificates, CLOSED),
        "other-cluster": (foreign._replace(root=root), CLOSED),
    }


async def outcomes_of(client: TlsClient) -> dict[str, str]:
    """The requests name no object, so they fail after authorization and change nothing."""
    outcomes = {}
    for pattern in PATTERNS:
        method, path = pattern.replace("{name}", "Missing").split()
        response = await client.ask(method, path, {"Driver": "overlay"} if path == "/networks/create" else None)
        if response.status == 0:
            # Not by route: the engine never reads a request.
            return dict.fromkeys(PATTERNS, CLOSED) | outcomes
        outcomes[pattern] = {403: REFUSED, 500: "crashed"}.get(response.status, SERVED)
        if response.status != 403 and (not response.body or "Connection" in response.headers):
            client.close()
    return outcomes


@pytest.mark.long
@pytest.mark.parametrize("manager", ["leader", "follower"])
async def test_each_client_gets_the_routes_of_its_role(
    cluster: UserCluster, clients: dict[str, tuple[Certificates, object]], manager: str, tmp_path: Path
):
    node, roles, differences = WatchedNode(getattr(cluster, manager).paths), documented_roles(), {}
    async with engine_on(cluster, node) as port:
        for name, (certificates, rights) in clients.items():
            node.local_uses.clear()
            async with TlsClient(port, tmp_path / name, certificates) as client:
                outcomes = await outcomes_of(client)
            expected = dict.fromkeys(PATTERNS, rights)
            if isinstance(rights, UserRole):
                expected = {pattern: SERVED if rights >= roles[pattern] else REFUSED for pattern in PATTERNS}
            differences |= {(name, each): outcomes[each] for each in PATTERNS if outcomes[each] != expected[each]}
            assert bool(node.local_uses) == (name in ("admin", "docker-client")), (name, node.local_uses)
    assert differences == {}
