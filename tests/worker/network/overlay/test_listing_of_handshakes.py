"""What the kernel notes about handshakes is no part of the overlay's state."""

import pytest

from pyswarm.worker.network.model import handshakes
from pyswarm.worker.network.overlay import elements


def listing(name: str, notes: str) -> str:
    definition = "\t\ttype ipv4_addr\n\t\tflags dynamic,timeout\n\t\tsize 1024"
    here = "\tset here {\n\t\ttype ipv4_addr\n\t\telements = { 10.0.0.2 }\n\t}\n"
    return f"table ip pyswarm_overlay {{\n\tset {name} {{\n{definition}{notes}\n\t}}\n\n{here}}}\n"


@pytest.mark.parametrize("name", [handshakes.ASKED, handshakes.ANSWERED])
def test_a_listing_reads_the_same_with_and_without_recent_handshakes(name: str) -> None:
    notes = "\t# count 2\n\t\telements = { 10.0.0.4 expires 1s860ms,\n\t\t\t     10.0.0.5 expires 20ms }"
    busy = elements.read(listing(name, notes))
    assert busy == elements.read(listing(name, ""))
    assert busy.elements == {("here", "10.0.0.2"): ""}
