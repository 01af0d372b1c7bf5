"""How `doctor` reports the leader's alerts: under the released checks, and without new reasons to fail."""

from typing import Any

import pytest
from lib.volumes.backup_samples import ALL_VOLUMES, NOW
from msgspec.structs import replace

from pyswarm.cli.doctor.alert_findings import CHECKS, alert_findings
from pyswarm.cli.doctor.facts import Facts
from pyswarm.common.alerts.catalogue import RULES
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.routes import Route, RouteOptions
from pyswarm.proto.v1.alerts_pb2 import AlertStatus, FailedDelivery, ListAlertsResponse
from pyswarm.proto.v1.notifications_pb2 import Destination

UNUSED: Any = None
FACTS = Facts(machine=UNUSED, node=UNUSED, data_path_port=0, raft_port=0, layers_port=0)
IN_USE = replace(FACTS, backups=ALL_VOLUMES, routes=(Route("a.test"), Route("b.test")))
PASSED = {"backups": "ok", "volumes": "ok", "routes": "ok"}


def levels(facts: Facts) -> dict[str, str]:
    findings = list(alert_findings(facts, now=NOW))
    assert all(finding.remedy for finding in findings if finding.level != "ok")
    return {finding.check: finding.level for finding in findings}


@pytest.mark.parametrize(
    ("rule", "kind", "state", "expected"),
    [
        ("VolumeBackupFailed", "volume", "pending", PASSED | {"backups": "warning"}),
        ("VolumeAlmostFull", "volume", "silenced", PASSED | {"volumes": "warning"}),
        ("ProxyDown", "cluster", "firing", PASSED | {"routes": "warning"}),
        ("PortNotServed", "service", "pending", PASSED | {"services": "warning"}),
        ("TasksFailing", "service", "firing", PASSED | {"alerts": "note"}),
        ("ReplicasMissing", "service", "pending", PASSED),
        ("NodeImpaired", "node", "firing", PASSED),
        ("DetectionIncomplete", "cluster", "pending", {"alerts": "warning"}),
    ],
)
def test_an_alert_belongs_to_one_check(rule: str, kind: str, state: str, expected: dict[str, str]) -> None:
    alert = AlertStatus(rule=f"Pyswarm{rule}", subject_kind=kind, state=state, command="pyswarm why web")
    assert alert.rule in RULES
    assert levels(replace(IN_USE, alerts=ListAlertsResponse(alerts=[alert]))) == expected


def test_the_checks_name_existing_rules() -> None:
    assert CHECKS.keys() <= RULES.keys()


def test_a_failed_delivery_is_a_warning_and_unused_features_have_no_finding() -> None:
    response = ListAlertsResponse(failed_deliveries=[FailedDelivery(destination="mail", error="refused")])
    assert levels(replace(FACTS, alerts=response)) == {"notify": "warning"}


def test_nothing_passes_that_was_not_checked() -> None:
    assert levels(IN_USE) == {}
    assert levels(replace(IN_USE, alerts_error=Problem("a manager runs an older version"))) == {"alerts": "warning"}


def test_a_path_without_the_protection_of_its_host_is_a_warning() -> None:
    routes = (Route("a.test", options=RouteOptions(basic_auth="staff")), Route("a.test", "/reports"))
    assert levels(replace(FACTS, routes=routes, alerts=ListAlertsResponse())) == {"routes": "warning"}


@pytest.mark.parametrize(
    ("heartbeats", "managers", "messages"),
    [
        ((), 1, ["sent to nobody", "the only manager dies"]),
        ((False,), 3, ["all managers lose power"]),
        ((True,), 1, ["sent to nobody"]),
        ((True, False), 1, []),
    ],
)
def test_what_would_reach_nobody_is_a_note(heartbeats: tuple[bool, ...], managers: int, messages: list[str]) -> None:
    destinations = tuple(Destination(is_heartbeat=each) for each in heartbeats)
    facts = replace(FACTS, alerts=ListAlertsResponse(), destinations=destinations, manager_count=managers)
    for finding, message in zip(alert_findings(facts, now=NOW), messages, strict=True):
        assert (finding.level, message in finding.message) == ("note", True)


def test_paused_destinations_reach_nobody() -> None:
    destinations = (Destination(is_paused=True), Destination(is_heartbeat=True, is_paused=True))
    facts = replace(FACTS, alerts=ListAlertsResponse(), destinations=destinations)
    assert [finding.level for finding in alert_findings(facts, now=NOW)] == ["note", "note"]
