"""A node's ports match the documentation."""

import re
from pathlib import Path

from pyswarm.proto.paths import LAYERS_PORT, PORTS

PAGE = Path(__file__).parents[2] / "docs/reference/ports.md"


def test_the_page_about_ports_names_those_that_a_node_listens_on():
    assert [int(port) for port in re.findall(r"^\| (\d+) \|", PAGE.read_text(), re.M)] == [*PORTS, LAYERS_PORT]
