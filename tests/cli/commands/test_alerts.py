"""`pyswarm alerts`, against a scripted service on a real socket."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.control import FakeControl, serving

from pyswarm.proto.errors import UPGRADE_REMEDY, NoLeader, SwarmError
from pyswarm.proto.v1 import alerts_pb2 as pb
from pyswarm.proto.v1 import alerts_pb2_grpc


class ScriptedAlerts(alerts_pb2_grpc.AlertsServicer):
    response: pb.ListAlertsResponse | SwarmError = pb.ListAlertsResponse()

    async def ListAlerts(self, request: Any, context: Any) -> Any:
        if isinstance(self.response, SwarmError):
            raise self.response
        return self.response


@pytest.fixture
def alerts(pyswarm: Any) -> Iterator[ScriptedAlerts]:
    scripted = ScriptedAlerts()
    with serving(pyswarm.paths.manager_socket, lambda s: alerts_pb2_grpc.add_AlertsServicer_to_server(scripted, s)):
        yield scripted


def test_alerts_are_listed_with_their_cause_and_command(pyswarm: Any, alerts: ScriptedAlerts) -> None:
    assert (pyswarm.ok("alerts").split()[0], pyswarm.ok("alerts", "-q")) == ("ALERT", "")
    alert = pb.AlertStatus(
        rule="PyswarmReplicasMissing",
        subject_id="s1",
        subject_name="web",
        severity="warning",
        summary="Service web lacks 1. Cause: \x1b[2J\nFORGED",
        command="pyswarm why web",
        since=time.time() - 130,
        state="caused",
        caused_by="node w1",
    )
    failure = pb.FailedDelivery(destination="mail", attempted_at=time.time() - 130, error="refused", remedy="Fix it.")
    alerts.response = pb.ListAlertsResponse(alerts=[alert], failed_deliveries=[failure])
    result = pyswarm.run("alerts")
    assert result.out.splitlines()[1:] == [
        "PyswarmReplicasMissing   web       warning    2 minutes   caused by node w1",
        "  Service web lacks 1. Cause: \\u001b[2J\\nFORGED",
        "  Next: pyswarm why web",
    ]
    assert result.err.startswith("Warning: delivery to destination mail failed 2 minutes ago: refused\n  Fix it.")
    assert pyswarm.ok("alerts", "-q") == "PyswarmReplicasMissing/s1\n"
    row = json.loads(pyswarm.ok("alerts", "--format", "json"))
    assert (row["State"], row["CausedBy"], row["Summary"]) == ("caused", "node w1", alert.summary)


def test_a_missing_leader_is_an_alert_and_a_failure(pyswarm: Any, alerts: ScriptedAlerts) -> None:
    alerts.response = NoLeader("the cluster has no leader")
    result = pyswarm.run("alerts", "-q")
    assert (result.status, result.out, "raft status" in result.err) == (1, "PyswarmNoLeader/cluster\n", True)


def test_a_method_that_the_manager_lacks_names_the_upgrade(pyswarm: Any, control: FakeControl) -> None:
    assert UPGRADE_REMEDY in pyswarm.fails("alerts")
