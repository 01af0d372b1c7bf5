"""The overlay namespace works on a kernel that was built without policy routing."""

import errno
from contextlib import closing
from pathlib import Path

import pytest
from lib.network.overlay_nodes import Nodes, endpoint, observed_source

from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket, Rule


@pytest.mark.kernel
def test_containers_connect_although_routing_rules_cannot_be_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_socket: RtnetlinkSocket, _family: int) -> list[Rule]:
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr(RtnetlinkSocket, "rules", refuse)
    with closing(Nodes(tmp_path, mtus=(1500,))) as nodes:
        client, server = nodes.begin(endpoint("10.0.16.2", 1), endpoint("10.0.16.3", 1))
        assert observed_source(client, server, "10.0.16.3") == "10.0.16.2"
