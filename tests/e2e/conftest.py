"""One lab for all end-to-end tests: three managers and two workers. Each test gets it healthy."""

import os
from collections.abc import Generator, Iterator
from contextlib import ExitStack

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

LAB = pytest.StashKey[ExitStack]()
"""On the last test that uses the shared lab: closing it takes the lab down."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if "/e2e/" in str(item.path):
            item.add_marker(pytest.mark.e2e)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    """Take the lab down after its last test. Until the end of the session, it would use a seventh of a core."""
    yield
    if LAB in item.stash and (nextitem is None or nextitem.path != item.path):  # the module's fixtures may use it
        item.stash[LAB].close()


@pytest.fixture(scope="session")
def lab_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    if os.geteuid() != 0:
        pytest.skip("needs root: makes namespaces, mounts and cgroups")
    last_test = [item for item in request.session.items if "lab_cluster" in item.fixturenames][-1]
    with ExitStack() as stack:
        last_test.stash[LAB] = stack
        yield Cluster(stack.enter_context(formed_lab(managers=3, workers=2)))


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
