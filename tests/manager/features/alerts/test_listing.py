"""The states of listed alerts, and what a user who is limited to stacks sees of them."""

from lib.managers.access_api import in_stack
from lib.specs.builders import a_service
from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.alerts.listing import list_alerts
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Destination, Incident, Silence
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec
from pyswarm.proto.model.users import UserRole

NOW = 10_000.0
NODE_DOWN = new_alert("PyswarmNodeDown", Subject("node", "n1", "w1"), since=1.0, node="w1", node_id="n1")
FAILED_DELIVERY = Destination("mail", url="mailtos://ops:s3cret@mail.test", error="connection refused")


def replicas_missing(name: str, *, since: float = 1.0, caused_by: str = "") -> Alert:
    subject = Subject("service", name, name, name.partition("_")[0])
    alert = new_alert("PyswarmReplicasMissing", subject, since=since, service=name, value="1")
    return replace(alert, caused_by=caused_by)


def backup_failed(name: str) -> Alert:
    fields = {"volume": name, "node": "w1", "node_id": "n1"}
    alert = new_alert("PyswarmVolumeBackupFailed", Subject("volume", name, name), cause="blog_db is locked", **fields)
    return replace(alert, remedy="Unlock blog_db.")


def test_each_alert_has_one_state_and_the_urgent_ones_come_first() -> None:
    stored = replicas_missing("stored", since=NOW)
    problems = [
        replicas_missing("muted"),
        replicas_missing("young", since=NOW - 1),
        replicas_missing("moved", caused_by=NODE_DOWN.key),
        stored,
        NODE_DOWN,
    ]
    snapshot = Snapshot.of(
        Silence("muted", ends_at=NOW + 60), Incident(stored.key), FAILED_DELIVERY, Destination("chat")
    )
    response = list_alerts(snapshot, problems, UNRESTRICTED, now=NOW)
    assert [(alert.subject_name, alert.state, alert.caused_by) for alert in response.alerts] == [
        ("w1", "firing", ""),
        ("stored", "firing", ""),
        ("moved", "caused", "node w1"),
        ("young", "pending", ""),
        ("muted", "silenced", ""),
    ]
    assert [(each.destination, each.error) for each in response.failed_deliveries] == [("mail", "connection refused")]
    assert "s3cret" not in str(response)


def test_a_scoped_user_sees_only_their_stacks_alerts_and_no_other_name() -> None:
    services, certificates = [], []
    for stack in ("shop", "blog"):
        host = f"{stack}.example"
        spec = replace(in_stack(f"{stack}_web"), endpoint_spec=EndpointSpec(routes=(Route(host=host),)))
        services.append(a_service(spec.name, spec=spec))
        certificates.append(new_alert("PyswarmRouteCertificateFailed", Subject("certificate", host, host), host=host))
    problems = [
        NODE_DOWN,
        *certificates,
        *map(backup_failed, ("shop_data", "blog_db")),
        replicas_missing("blog_web"),
        replicas_missing("shop_web", caused_by=NODE_DOWN.key),
        replicas_missing("shop_api", caused_by=backup_failed("blog_db").key),
    ]
    rights = Rights(UserRole.VIEWER, Scope(("shop",)))
    response = list_alerts(Snapshot.of(*services, FAILED_DELIVERY), problems, rights, now=NOW)
    assert {(alert.subject_name, alert.caused_by) for alert in response.alerts} == {
        ("shop.example", ""),
        ("shop_data", ""),
        ("shop_web", "node w1"),
        ("shop_api", ""),
    }
    assert "blog" not in str(response)
    assert not response.failed_deliveries


def test_an_outage_is_on_top_before_it_fires_and_no_alert_is_caused_by_its_own_subject() -> None:
    fields = {"service": "web", "protocol": "https", "host": "shop.test", "path": ""}
    outage = new_alert("PyswarmRouteDown", Subject("service", "web", "web"), since=NOW - 1, **fields)
    effect = replace(replicas_missing("web", caused_by=outage.key), severity="critical")
    response = list_alerts(Snapshot.of(), [NODE_DOWN, effect, outage], UNRESTRICTED, now=NOW)
    assert [(alert.rule, alert.state, alert.caused_by) for alert in response.alerts] == [
        ("PyswarmRouteDown", "pending", ""),
        ("PyswarmReplicasMissing", "caused", "PyswarmRouteDown"),
        ("PyswarmNodeDown", "firing", ""),
    ]
