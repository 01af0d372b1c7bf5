"""What the removal of a package does with a node's networks. tests/package checks the kernel's state."""

from pathlib import Path
from unittest.mock import create_autospec

import pytest

from pyswarm.deploy.package import node_network
from pyswarm.proto.paths import NodePaths


@pytest.mark.parametrize("has_own_networks", [False, True])
async def test_the_network_is_removed_with_those_of_standalone_containers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_own_networks: bool
) -> None:
    paths, networks = NodePaths(tmp_path), create_autospec(node_network.Networks)
    monkeypatch.setattr(node_network, "Networks", networks)
    paths.network_file.parent.mkdir(parents=True)
    paths.network_file.touch()
    if has_own_networks:
        paths.own_networks.mkdir(parents=True)

    await node_network.remove_network(paths)

    assert not paths.own_networks.exists()
    networks.return_value.remove_everything.assert_awaited_once()
