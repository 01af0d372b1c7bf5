"""A node between two neighbours."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.network.routed_node import RoutedNode, routed_node

from pyswarm.worker.network.dns.controller import ServerActivation


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RoutedNode]:
    monkeypatch.setattr(
        ServerActivation, "ensure_started", lambda _: asyncio.sleep(0)
    )  # there is no pyswarmd to start a name server
    with routed_node(tmp_path) as made:
        yield made
