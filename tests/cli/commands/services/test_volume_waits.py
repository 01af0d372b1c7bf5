"""A service whose data is on an unavailable node shows that in its status, and the suggested remedy ends the wait."""

from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.common.specs.storage.failover import FAILOVER_LABEL
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.proto.model.states import NodeState, VolumePolicy


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"), a_node("n2"))
        assert live.snapshot.cluster is not None
        live.write(Update(replace(live.snapshot.cluster, format=FORMAT)))
        yield live


@pytest.mark.parametrize(
    "flag", [("--failover", "always"), ("--volume-policy", "empty"), ("--label-add", "com.pyswarm.failover=always")]
)
def test_a_service_waits_for_its_lost_data_node_until_it_always_fails_over(
    pyswarm: Any, manager: LiveManager, flag: tuple[str, str]
):
    pyswarm.ok("service", "create", "-d", "--name", "db", "--mount", "type=volume,source=data,target=/data", "r/db:1")
    manager.until(lambda: len(manager.running("db")) == 1)
    data_node = manager.running("db")[0].node_id
    manager.node_is(data_node, NodeState.DOWN)
    manager.until(lambda: any("has its volumes" in t.status.err for t in manager.snapshot.tasks()))
    output = pyswarm.ok("service", "ps", "--no-trunc", "db")
    assert f"waits for node {data_node}, which has its volumes and is down" in output
    assert "`pyswarm why db` lists the ways to continue" in output
    why = pyswarm.ok("why", "db")
    assert f"Bring node {data_node} back" in why
    assert "`pyswarm service update --failover always db`" in why
    pyswarm.ok("service", "update", "-d", *flag, "db")
    manager.until(
        lambda: [t.node_id for t in manager.running("db") if t.is_wanted] == [{"n1": "n2", "n2": "n1"}[data_node]]
    )


def test_each_spelling_of_the_failover_mode_replaces_the_other(pyswarm: Any, manager: LiveManager):
    def stored() -> tuple[str | None, VolumePolicy]:
        (service,) = manager.snapshot.services()
        return service.spec.labels.get(FAILOVER_LABEL), service.spec.volume_policy

    pyswarm.ok("service", "create", "-d", "--name", "db", "--volume-policy", "empty", "r/db:1")
    pyswarm.ok("service", "update", "-d", "--failover", "safe", "db")
    assert stored() == ("safe", VolumePolicy.UNSET)

    pyswarm.ok("service", "update", "-d", "--volume-policy", "empty", "db")
    assert stored() == (None, VolumePolicy.EMPTY)
    assert "Volume Policy:      empty" in pyswarm.ok("service", "inspect", "--pretty", "db")
    assert pyswarm.ok("service", "inspect", "-f", "{{.Spec.VolumePolicy}}", "db") == "empty\n"
