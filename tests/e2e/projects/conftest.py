"""One lab of a manager and a worker for all tests of `pyswarm up`. Each test has its own operator and project."""

from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import Developer, project_lab

_numbers = count(1)


@pytest.fixture(scope="session")
def project_cluster() -> Iterator[Cluster]:
    with project_lab() as cluster:
        yield cluster


@pytest.fixture
def cluster(project_cluster: Cluster) -> Cluster:
    """The lab with every host up and connected."""
    if not all(host.is_running for host in project_cluster.lab.hosts.values()):
        project_cluster.recover()
    return project_cluster


@pytest.fixture
def developer(cluster: Cluster, tmp_path: Path) -> Iterator[Developer]:
    """An operator whose project is named `shop1`, `shop2` and so on. Its stacks are removed to free their ports."""
    developer = Developer(cluster, tmp_path / "home", f"shop{next(_numbers)}")
    yield developer
    if stacks := developer.ok("stack", "ls", "-q").split():
        developer.ok("stack", "rm", *stacks)
