"""The list that garbage collection reads never omits an image that the node holds for the cluster."""

import errno
from pathlib import Path

import pytest

from pyswarm.common.node.kept_images import read_kept_images
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.worker.image_peers import assigned_images


def held(*ids: str) -> dict[str, pb.AssignedImage]:
    return {id: pb.AssignedImage(id=id, why="cluster") for id in ids}


def test_a_list_that_lacks_a_held_image_is_withdrawn_until_it_can_be_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    file = tmp_path / "images.json"
    assigned = assigned_images.AssignedImages(file)
    assigned.keep_only(held("old", "older"))
    with monkeypatch.context() as full_disk:
        full_disk.setattr(assigned_images, "write_kept_images", fail)
        assigned.forget(["older"])
        assert read_kept_images(file) == {"old": "cluster", "older": "cluster"}
        assigned.take(held("new"))
        assert (read_kept_images(file), assigned.flush()) == (None, False)

    assert assigned.flush()
    assert read_kept_images(file) == {"old": "cluster", "new": "cluster"}


def test_a_damaged_list_is_replaced_once_the_managers_answer_even_by_an_empty_one(tmp_path: Path) -> None:
    file = tmp_path / "images.json"
    file.touch()
    assigned = assigned_images.AssignedImages(file)
    assert (assigned.flush(), read_kept_images(file)) == (True, None)
    assigned.keep_only({})
    assert read_kept_images(file) == {}
