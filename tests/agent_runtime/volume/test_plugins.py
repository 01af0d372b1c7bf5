"""Volumes of other drivers, on a plugin of our own."""

from pathlib import Path

import pytest
from lib.fakes.volume_plugin import volume_plugin

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.node_volumes import NodeVolumes
from pyswarm.agent_runtime.volume.origin import VolumeOrigin
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb


@pytest.fixture
def node(tmp_path: Path) -> NodeVolumes:
    volumes = Volumes(tmp_path / "volumes", lambda: 0.0)
    volumes.prepare()
    host = HostInfo(frozenset(), 0, "", False)
    return NodeVolumes(volumes, Plugins("owner", tmp_path), Inventory(SYSTEM_CLOCK), host)


async def test_a_volume_is_made_and_removed_by_its_driver(node: NodeVolumes, tmp_path: Path) -> None:
    wanted = pb.CreateVolumeRequest(name="data", driver="sshfs", options={"to": "nas"})
    with pytest.raises(FailedPrecondition, match="this node has no volume plugin sshfs"):
        await node.create(wanted)
    assert not await node.all()
    with volume_plugin(tmp_path / "sshfs.sock") as plugin:
        assert (await node.create(wanted)).driver == "sshfs"
        assert plugin.volumes == {"data": {"to": "nas"}}
        await node.remove("data")
        assert (plugin.volumes, await node.all()) == ({}, [])


async def test_a_volume_that_its_driver_does_not_remove_stays(node: NodeVolumes, tmp_path: Path) -> None:
    with volume_plugin(tmp_path / "sshfs.sock"):
        await node.create(pb.CreateVolumeRequest(name="data", driver="sshfs", options={"keep": "1"}))
        with pytest.raises(FailedPrecondition, match="the volume plugin sshfs returned an error: it is kept"):
            await node.remove("data")
    assert [(volume.name, volume.driver) for volume in await node.all()] == [("data", "sshfs")]


def test_an_unknown_plugin_is_named_in_the_error(tmp_path: Path) -> None:
    with volume_plugin(tmp_path / "gone.sock"):
        pass
    with pytest.raises(
        FailedPrecondition, match=r"the volume plugin gone did not respond to VolumeDriver\.Get: .*refused"
    ):
        Plugins("owner", tmp_path).mount("data", VolumeOrigin("gone"))
