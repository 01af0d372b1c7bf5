"""What commands say about persistent replicas, against a whole manager in memory."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node

IMAGE = f"localhost:1/app:1@sha256:{'a' * 64}"
NOTICE = "Moved containers start without their files outside volumes, which become saved files: shop_kept\n"


@pytest.fixture
def manager(pyswarm: Any, tmp_path: Path) -> Iterator[LiveManager]:
    """All tasks run on w1, and w2 is empty."""
    (tmp_path / "stack.yaml").write_text(f"""
services:
  kept: {{image: "{IMAGE}", deploy: {{persistent: true, replicas: 4}}}}
  plain: {{image: "{IMAGE}", deploy: {{replicas: 4}}}}
  bound:
    image: "{IMAGE}"
    deploy: {{persistent: true, placement: {{constraints: [node.id==w1]}}}}
""")
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("w1"))
        pyswarm.ok("stack", "deploy", "-d", "-c", str(tmp_path / "stack.yaml"), "shop")
        live.until(lambda: [len(live.running(f"shop_{key}")) for key in ("kept", "plain", "bound")] == [4, 4, 1])
        live.add(a_node("w2"))
        yield live


@pytest.mark.parametrize("line", ["node update --availability drain w1", "service rebalance --dry-run"])
def test_a_command_names_the_persistent_replicas_that_it_moves(pyswarm: Any, manager: LiveManager, line: str):
    result = pyswarm.run(*line.split())
    assert result.status == 0
    assert NOTICE in result.err


def test_pausing_a_node_discards_nothing(pyswarm: Any, manager: LiveManager):
    assert "files" not in pyswarm.run("node", "update", "--availability", "pause", "w1").err
