"""The Alerts service."""

from typing import Any

from pyswarm.common.log import get_logger
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.core.leader.failures import TRANSIENT_ERRORS, failure_cause
from pyswarm.manager.features.alerts.detection import detect_problems, own_failure_alerts
from pyswarm.manager.features.alerts.firing import alert_of
from pyswarm.manager.features.alerts.listing import list_alerts
from pyswarm.manager.features.alerts.predicates.findings import incomplete_detection
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.proto.model.notifications import Incident
from pyswarm.proto.v1 import alerts_pb2 as pb
from pyswarm.proto.v1 import alerts_pb2_grpc

log = get_logger(__name__)


class AlertsServicer(alerts_pb2_grpc.AlertsServicer):
    def __init__(self, sources: AlertSources) -> None:
        self._sources = sources

    async def ListAlerts(self, request: pb.ListAlertsRequest, context: Any) -> pb.ListAlertsResponse:
        store = self._sources.store
        previous = [alert_of(each) for each in store.view.all(Incident) if not (each.ended_at or each.alert_count)]
        try:
            problems = await detect_problems(self._sources, previous)
        except TRANSIENT_ERRORS:
            raise
        except Exception as error:
            # The notification loop fails in the same way, so this is the only place where people can learn of it.
            log.exception("failed to detect problems; listing only the stored alerts and the failing features")
            incomplete = incomplete_detection("the state of the alerts", cause=failure_cause(error))
            stored = (alert for alert in previous if alert.rule != "PyswarmFeatureFailing")
            problems = (*stored, incomplete, *own_failure_alerts(self._sources))
        return list_alerts(store.view, problems, caller_rights(), now=self._sources.clock.now())
