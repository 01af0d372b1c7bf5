"""What a container's state directory looks like on the disk, whatever the daemon was started with."""

import os
from pathlib import Path

import pytest

from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.agent_runtime.container.state_directory import StateDirectory
from pyswarm.proto.v1 import runtime_pb2 as pb


def test_a_tight_umask_of_the_daemon_does_not_shut_users_out_of_the_containers_root(tmp_path: Path):
    state = StateDirectory(tmp_path / "containers")
    before = os.umask(0o077)
    try:
        state.prepare()
        state.create(ContainerRecord("c1", pb.ContainerConfig(image="web"), Created(1.0, "sha256:0", (), {})))
    finally:
        os.umask(before)
    assert (state.path("c1") / "upper").stat().st_mode & 0o7777 == 0o755
    assert state.path("c1").stat().st_mode & 0o7777 == 0o700


@pytest.mark.parametrize(("of_the_image", "mode"), [(0o1771, 0o1771), (0o555, 0o555), (0o700, 0o755)])
@pytest.mark.kernel
def test_the_containers_root_has_the_owner_and_mode_of_the_images(tmp_path: Path, of_the_image: int, mode: int):
    lower, upper = tmp_path / "lower", tmp_path / "upper"
    for layer, its_mode in ((lower, 0o711), (upper, of_the_image)):
        layer.mkdir()
        layer.chmod(its_mode)
    os.chown(upper, 5, 6)
    state = StateDirectory(tmp_path / "containers")
    state.prepare()
    state.create(
        ContainerRecord("c1", pb.ContainerConfig(image="web"), Created(1.0, "sha256:0", (str(lower), str(upper)), {}))
    )
    root = (state.path("c1") / "upper").stat()
    assert (root.st_uid, root.st_gid, root.st_mode & 0o7777) == (5, 6, mode)


def test_what_an_image_left_empty_is_empty_for_a_container_that_was_stored_before(tmp_path: Path):
    state = StateDirectory(tmp_path / "containers")
    state.prepare()
    state.create(ContainerRecord("c1", pb.ContainerConfig(image="web"), Created(1.0, "sha256:0", (), {"Env": None})))
    (found,) = state.load_all()
    assert found.record.created.image == {"Env": []}


def test_a_task_is_written_and_read_as_the_first_release_did(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path)
    record = ContainerRecord("c", pb.ContainerConfig(image="i"), Created(1.0, "sha256:x", ("/l",), {}))
    state.create(record)
    released = b'{"created_at":1.0,"image_id":"sha256:x","layers":["/l"],"image":{}}'
    assert (tmp_path / "c/container.json").read_bytes() == released
    (found,) = state.load_all()
    assert found.record.matches_request(record.config)
    assert found.record.to_message() == record.to_message()
