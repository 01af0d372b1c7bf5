"""One cluster of two managers for each module."""

from collections.abc import AsyncIterator, Iterator

import pytest
from lib.docker_api.user_clients import WatchedNode, engine_on
from lib.managers.user_cluster import UserCluster, user_cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster(managers=2) as made:
        yield made


@pytest.fixture
def node(cluster: UserCluster) -> WatchedNode:
    """The follower's, so that writes are forwarded."""
    return WatchedNode(cluster.follower.paths)


@pytest.fixture
async def port(cluster: UserCluster, node: WatchedNode) -> AsyncIterator[int]:
    async with engine_on(cluster, node) as listening:
        yield listening
