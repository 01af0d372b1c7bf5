"""A replica prefers the node on which it has written its host paths.

These agents check no folder; test_host_folders.py has those that do.
"""

from typing import Any

import pytest
from lib.worlds.volume_world import BIND, LOCAL, VolumeWorld, mounting, read_only
from msgspec.structs import replace

from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import Mount, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType, NodeState, TaskState

BOUND_VOLUME = replace(LOCAL, volume=VolumeSpec(options={"type": "none", "o": "bind", "device": "/srv/pg"}))


def written_on_busy_n1(spec: ServiceSpec | None = None) -> VolumeWorld:
    world = VolumeWorld()
    world.run(spec or mounting(BIND))
    world.run(mounting(name="web", on="n1", replicas=3))
    assert world.nodes_of("db") == ["n1"]
    return world


@pytest.mark.parametrize("mounts", [(BIND,), (BOUND_VOLUME,), (BIND, replace(LOCAL, source="new", target="/new"))])
def test_an_update_stays_on_the_node(mounts: tuple[Mount, ...]):
    world = written_on_busy_n1(mounting(mounts[0]))
    world.run(mounting(*mounts, image="db:2"))
    assert world.nodes_of("db") == ["n1"]


def test_a_crash_and_a_new_service_of_the_name_return_to_the_node():
    world = written_on_busy_n1()
    for _ in range(6):
        world.fail(world.running("db")[0])
        world.settle()
        assert world.nodes_of("db") == ["n1"]
    world.remove("db")
    world.settle()
    world.run(mounting(BIND))
    assert world.nodes_of("db") == ["n1"]


def test_a_reader_goes_to_the_emptiest_node():
    world = written_on_busy_n1(mounting(read_only(BIND)))
    world.run(mounting(read_only(BIND), image="db:2"))
    assert world.nodes_of("db") == ["n2"]


@pytest.mark.parametrize(
    "source", ["/var/run/docker.sock", "/etc/localtime", "/run/user/1", "/dev/dri", "/", "/tmp", r"\\.\pipe\docker"]
)
def test_files_that_every_node_has_are_not_data(source: str):
    assert not host_data_paths(mounting(Mount(MountType.BIND, source, "/x")).task_template)


def test_a_task_waits_for_a_node_that_has_yet_to_reconnect_to_a_new_leader():
    world = written_on_busy_n1()
    node = world.snapshot.node("n1")
    assert node is not None
    world.apply([Update(replace(node, status=replace(node.status, state=NodeState.UNKNOWN)))])
    world.fail(world.running("db")[0])
    world.rounds(5)
    assert world.wait_reason("db").startswith("waits for node n1, which has its host paths")
    world.reconnect("n1")
    world.settle()
    assert world.nodes_of("db") == ["n1"]


def test_a_node_on_which_no_task_starts_any_more_is_given_up():
    class WithoutPath(VolumeWorld):
        is_path_missing = False

        def _agent_step(self, task: Any) -> bool:
            if self.is_path_missing and task.node_id == "n1" and task.state < TaskState.READY:
                return self._report(task, TaskState.REJECTED, "bind source path does not exist")
            return super()._agent_step(task)

    world = WithoutPath()
    world.run(mounting(BIND))
    world.is_path_missing = True
    world.fail(world.running("db")[0])
    world.settle()
    assert world.nodes_of("db") == ["n2"]
