"""`LocalNode.remove_manager` demotes a dead manager, and removes it unless cluster volumes would be lost with it."""

from collections.abc import Iterator

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.specs.builders import a_node

from pyswarm.deploy.boot.node import LocalNode
from pyswarm.manager.features.volumes.api import volumes
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.states import NodeState, Role
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster() as cluster:
        cluster.write(Create(ManagedVolume("v1", name="pg", node_id="primary", cluster=ClusterVolume(epoch=1))))
        yield cluster


def role_after_removal(cluster: UserCluster, node_id: str) -> Role | None:
    cluster.write(Create(a_node(node_id, state=NodeState.DOWN, role=Role.MANAGER, version=0)))
    cluster.do(LocalNode(cluster.leader.paths, init_flags=()).remove_manager(node_id))
    node = cluster.snapshot.node(node_id)
    return None if node is None else node.spec.role


def test_only_a_manager_with_a_cluster_volume_stays_as_a_worker(cluster: UserCluster):
    assert role_after_removal(cluster, "primary") is Role.WORKER
    assert role_after_removal(cluster, "empty") is None


def test_a_manager_stays_if_the_volumes_cannot_be_listed(cluster: UserCluster, monkeypatch: pytest.MonkeyPatch):
    def fail(*_: object) -> None:
        raise Unavailable("the leader is stopping")

    monkeypatch.setattr(volumes, "list_volumes", fail)
    assert role_after_removal(cluster, "unlisted") is Role.WORKER
