"""What a reader gets from the message of each alert in the catalogue, when it fires and when it ends."""

from string import Formatter

import pytest
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import RULES, TEXT_LENGTH_MAX, Subject, expiry_text, new_alert
from pyswarm.manager.features.alerts.delivery_jobs import Message
from pyswarm.manager.features.alerts.firing import FiringAlert
from pyswarm.manager.features.alerts.incidents import incident_of
from pyswarm.manager.features.alerts.messages import BODY_CHARACTERS_MAX, compose
from pyswarm.manager.features.alerts.outbox import Notice, NoticeKind
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import CLUSTER_NAME_LABEL
from pyswarm.proto.model.objects import Cluster, ManagerStatus
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import Role

NOW = 1_800_000_000.0
SENT_RULES = [name for name, rule in RULES.items() if rule.hold_seconds is not None]


def cluster(**labels: str) -> Snapshot:
    manager = replace(a_node("m1", role=Role.MANAGER), manager_status=ManagerStatus())
    objects = (Cluster("c" * 25, spec=ClusterSpec(labels=labels)), manager)
    return Snapshot().with_changes([Create(each) for each in objects], version=1)


def alert_of_rule(rule: str, remedy: str = "") -> Alert:
    texts = RULES[rule].summary + RULES[rule].command
    fields = {name: name.upper() for _, name, _, _ in Formatter().parse(texts) if name}
    fields["expiry"] = expiry_text(NOW + 86400, now=NOW)
    return replace(new_alert(rule, Subject("node", "id", "NAME"), cause="CAUSE", since=NOW, **fields), remedy=remedy)


def message(alert: Alert, kind: NoticeKind = NoticeKind.FIRING, *effects: Alert) -> Message:
    alerts = (FiringAlert(alert, NOW, effects),) if kind is NoticeKind.FIRING else ()
    notice = Notice(kind, replace(incident_of(alert), ended_at=0 if alerts else NOW + 600), True, alerts)
    return compose(cluster(**{CLUSTER_NAME_LABEL: "prod"}), [notice])


@pytest.mark.parametrize("rule", SENT_RULES)
def test_an_alert_has_its_remedy_and_a_resolution_that_reads_as_one(rule: str):
    alert = alert_of_rule(rule, "Check https://user:password@a.test.\nThen wait.")
    firing = message(alert)
    assert "Remedy: Check https://a.test. Then wait.\n" in firing.body
    assert not firing.title.endswith("...")
    assert RULES[rule].resolution, "the rule needs a resolution"
    for kind in (NoticeKind.RESOLVED, NoticeKind.MISSED):
        ended = message(alert, kind)
        assert ended.title.startswith("[pyswarm prod] ")
        assert firing.title.partition(": ")[2] not in ended.title
        assert f"The alert was: {alert.headline}" in ended.body


@pytest.mark.parametrize("rule", [rule for rule in SENT_RULES if "Expiring" in rule])
def test_the_title_has_the_date_on_which_a_certificate_expires(rule: str):
    assert message(alert_of_rule(rule)).title.endswith(" expires on 2027-01-16 08:00 UTC")


def test_a_lost_node_has_the_remedy_of_its_critical_effect():
    effect = alert_of_rule("PyswarmVolumeUnavailable", "Fail it over.")
    assert "Remedy: Fail it over." in message(alert_of_rule("PyswarmNodeDown"), NoticeKind.FIRING, effect).body


@pytest.mark.parametrize("length", [900, 3000])
def test_a_remedy_is_never_cut(length: int):
    alert = replace(alert_of_rule("PyswarmNodeDown", "x" * length), summary="y" * 1000)
    body = message(alert, NoticeKind.FIRING, *[replace(alert, summary="z" * 1000)] * 3).body
    assert "Remedy: see pyswarm alerts" in body
    assert len(body) <= BODY_CHARACTERS_MAX


def test_a_remedy_that_grows_beyond_the_limit_on_one_line_is_not_cut():
    remedy = "x\n" * (TEXT_LENGTH_MAX // 2 - 1)
    assert "Remedy: see pyswarm alerts" in message(alert_of_rule("PyswarmNodeDown", remedy)).body


def test_an_unnamed_cluster_is_called_after_its_manager_and_an_unknown_rule_resolves():
    incident = replace(incident_of(alert_of_rule("PyswarmNodeDown")), rule="PyswarmNewer", ended_at=NOW)
    resolved = compose(cluster(), [Notice(NoticeKind.RESOLVED, incident, True)])
    assert resolved.title.startswith("[pyswarm m1] RESOLVED: ")
    assert resolved.body.endswith("Cluster m1 (id cccccccccccc), managed by m1")
