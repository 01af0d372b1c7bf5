"""Looking up objects by what the user has typed."""

import pytest
from lib.specs.builders import a_node

from pyswarm.manager.api.selection import one_node
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.states import NodeState, Role


def test_nodes_of_one_name_are_told_apart_by_state_role_and_address():
    live = a_node("abc", hostname="n2", role=Role.MANAGER, addr="10.0.0.2")
    gone = a_node("xyz", hostname="n2", state=NodeState.DOWN, addr="10.0.0.9")
    with pytest.raises(InvalidArgument) as error:
        one_node(Snapshot.of(live, gone), "n2")
    assert error.value.message == (
        "n2 is ambiguous: it matches 2 nodes: abc (ready manager at 10.0.0.2), xyz (down worker at 10.0.0.9)"
    )
