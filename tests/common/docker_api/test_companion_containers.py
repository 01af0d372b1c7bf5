"""A node lists and prunes init containers and sidecars as parts of their task, never as standalone containers."""

import pytest

from pyswarm.common.docker_api.container_state import join_records, name_of
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.prune import select_containers
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb


def container(id: str, name: str, state: "pb.ContainerState", *, restartable: bool = False) -> pb.Container:
    labels = {"pyswarm.task": "t1", "pyswarm.task.name": "web.1.t1", "pyswarm.task.container": name}
    return pb.Container(id=id, state=state, config=pb.ContainerConfig(labels=labels, restartable=restartable))


@pytest.mark.parametrize(("main", "pruned"), [(pb.CREATED, 0), (pb.CONTAINER_RUNNING, 0), (pb.STOPPED, 3)])
def test_companions_are_listed_and_are_pruned_only_with_their_main_container(main: "pb.ContainerState", pruned: int):
    containers = [
        container("a", "migrate", pb.STOPPED),
        container("b", "proxy", pb.STOPPED, restartable=True),
        container("t1", "app", main),
    ]
    views = join_records(containers, local_pb2.ListOwnContainersResponse())
    assert [name_of(view.container) for view in views] == ["web.1.t1-migrate", "web.1.t1-proxy", "web.1.t1"]
    assert len(select_containers(views, {}, Filters({}), now=1.0)) == pruned


def test_a_companion_that_is_about_to_start_is_not_pruned():
    views = join_records([container("a", "migrate", pb.CREATED)], local_pb2.ListOwnContainersResponse())
    assert select_containers(views, {}, Filters({}), now=1.0) == []


def test_a_container_that_has_a_replicas_files_is_not_pruned():
    stopped = container("t1", "app", pb.STOPPED)
    stopped.has_files = True
    views = join_records([stopped], local_pb2.ListOwnContainersResponse())
    assert select_containers(views, {}, Filters({}), now=1.0) == []
