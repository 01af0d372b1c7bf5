"""Which folders the rollback of a service asks the nodes to restore, through whichever interface it comes."""

from unittest.mock import AsyncMock

import pytest
from lib.managers.access_api import AccessApi, in_stack
from lib.specs.builders import a_service
from lib.specs.elevated import volume
from msgspec.structs import replace

from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL
from pyswarm.common.specs.storage.image_mounts import first_merges
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.features.releases import node_folders
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.model.spec import VolumeSpec
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageQuery, StackVolume
from pyswarm.proto.v1.runtime_pb2 import FolderQuery

EMPTY = volume("shop_dir", volume=VolumeSpec(labels={AUTHOR_LABEL: "0:0"}))(in_stack("shop_web"))
MERGED = volume("shop_dir", merge_image="v1")(in_stack("shop_web"))
WEB = replace(a_service("web", spec=MERGED), previous_spec=EMPTY)


@pytest.fixture(autouse=True)
def one_volume(monkeypatch):
    monkeypatch.setattr(node_folders, "stack_volumes", lambda *_: [StackVolume(name="shop_dir", node_id="n1")])


def test_only_a_mounted_folder_that_gets_its_first_image_counts():
    assert first_merges(old=[EMPTY], new=[MERGED]) == {("shop_dir", "")}
    for old, new in (([], MERGED), ([EMPTY], EMPTY), ([MERGED], EMPTY), ([EMPTY, MERGED], MERGED)):
        assert not first_merges(old=old, new=[new])


@pytest.mark.parametrize("answer", [b"", Unavailable("down", remedy="")], ids=["up", "down"])
async def test_the_node_is_told_and_cannot_prevent_the_rollback(answer):
    query_node = AsyncMock(side_effect=[answer])
    await node_folders.undo_first_merges(query_node, Snapshot.of(WEB), WEB)
    assert NodeStorageQuery.FromString(query_node.call_args.args[1]).folder.first_merge == FolderQuery.UNDO


async def test_a_folder_that_another_service_still_merges_into_stays():
    worker, query_node = a_service("worker", spec=replace(MERGED, name="shop_worker")), AsyncMock()
    await node_folders.undo_first_merges(query_node, Snapshot.of(WEB, worker), WEB)
    query_node.assert_not_called()


async def test_only_a_rollback_that_is_going_to_be_accepted_is_prepared():
    api, prepare = await AccessApi.start(), AsyncMock()
    api.control._features = [Feature(name="releases", before_rollback=prepare)]
    await api.create(in_stack("shop_web"))
    with pytest.raises(FailedPrecondition, match="no previous spec"):
        await api.roll_back("shop_web")
    prepare.assert_not_called()

    await api.update(in_stack("shop_web", image="web:2"))
    await api.roll_back("shop_web")
    prepare.assert_awaited_once()
