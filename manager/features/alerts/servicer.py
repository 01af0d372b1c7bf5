"""The Alerts service."""

from typing import Any

from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.features.alerts.detection import detect_problems
from pyswarm.manager.features.alerts.firing import alert_of
from pyswarm.manager.features.alerts.listing import list_alerts
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.proto.model.notifications import Incident
from pyswarm.proto.v1 import alerts_pb2 as pb
from pyswarm.proto.v1 import alerts_pb2_grpc


class AlertsServicer(alerts_pb2_grpc.AlertsServicer):
    def __init__(self, sources: AlertSources) -> None:
        self._sources = sources

    async def ListAlerts(self, request: pb.ListAlertsRequest, context: Any) -> pb.ListAlertsResponse:
        store = self._sources.store
        previous = [alert_of(each) for each in store.view.all(Incident) if not (each.ended_at or each.alert_count)]
        problems = await detect_problems(self._sources, previous)
        if (loop_failure := self._sources.loop_failure) is not None:
            problems = (*problems, loop_failure)
        return list_alerts(store.view, problems, caller_rights(), now=self._sources.clock.now())
