"""One lab for all end-to-end tests: three managers and two workers. Each test gets it healthy."""

import os
from collections.abc import Iterator

import pytest
from lib.cluster import Cluster

from pyswarm.deploy.lab.lab import running_lab


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Only the tests marked `journey` are part of `make test`; all others here are `long`."""
    for item in items:
        if "/e2e/" in str(item.path):
            item.add_marker(pytest.mark.e2e)
            if not item.get_closest_marker("journey"):
                item.add_marker(pytest.mark.long)


@pytest.fixture(scope="session")
def lab_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    if os.geteuid() != 0:
        pytest.skip("needs root: makes namespaces, mounts and cgroups")
    # Its cgroups are named after it, and several test runs may be active at once.
    with running_lab(f"e{os.getpid():x}", managers=3, workers=2, labs=tmp_path_factory.mktemp("l")) as lab:
        yield Cluster(lab)


@pytest.fixture
def cluster(lab_cluster: Cluster) -> Iterator[Cluster]:
    """The lab with every host up and connected: as the previous test left it, or else newly created."""
    if not lab_cluster.has_recovered:
        lab_cluster.recover()
    yield lab_cluster
    lab_cluster.recover()


@pytest.fixture
def web(cluster: Cluster) -> Cluster:
    """The lab with six replicas of the example service running."""
    cluster.deploy_web(6)
    return cluster
