"""Client for the Alerts service. `channel` is `ControlClient.channel`."""

from typing import Any

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.v1 import alerts_pb2 as pb


async def list_alerts(channel: Any) -> pb.ListAlertsResponse:
    stub = service_stub(channel, pb, "Alerts")
    response: pb.ListAlertsResponse = await stub.ListAlerts(pb.ListAlertsRequest(), timeout=CALL_TIMEOUT_SECONDS)
    return response
