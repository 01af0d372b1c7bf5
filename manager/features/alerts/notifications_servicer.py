"""The Notifications service. No response contains a URL."""

from typing import Any

from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.features.alerts.delivery import Message, check_url, deliver
from pyswarm.manager.features.alerts.destinations import (
    add_destination,
    destination_named,
    record_delivery,
    remove_destination,
    resume_destination,
)
from pyswarm.manager.features.alerts.messages import cluster_footer
from pyswarm.manager.features.alerts.silences import active_silences, end_silence, set_silence
from pyswarm.proto.model.notifications import SEVERITIES, Destination, Silence
from pyswarm.proto.v1 import notifications_pb2 as pb
from pyswarm.proto.v1 import notifications_pb2_grpc


class NotificationsServicer(StoreServicer, notifications_pb2_grpc.NotificationsServicer):
    async def AddDestination(self, request: pb.AddDestinationRequest, context: Any) -> pb.Destination:
        destination = Destination(
            request.name,
            url=request.url.strip(),
            minimum_severity=request.minimum_severity,
            is_heartbeat=request.is_heartbeat,
        )
        add_destination(await self._read(), destination)  # fail before a process is started
        await check_url(destination)
        async with self._writer.serialized():
            await self._writer.update(lambda snapshot: add_destination(snapshot, destination))
            return _without_url(destination_named(self._store.view, destination.id))

    async def ListDestinations(self, request: pb.ListDestinationsRequest, context: Any) -> pb.ListDestinationsResponse:
        await self._consensus.read_barrier()
        return pb.ListDestinationsResponse(destinations=map(_without_url, self._store.view.all(Destination)))

    async def RemoveDestination(self, request: pb.DestinationName, context: Any) -> pb.RemoveDestinationResponse:
        await self._writer.update(lambda snapshot: remove_destination(snapshot, request.name))
        return pb.RemoveDestinationResponse()

    async def ResumeDestination(self, request: pb.DestinationName, context: Any) -> pb.Destination:
        await self._writer.update(lambda snapshot: resume_destination(snapshot, request.name))
        return _without_url(destination_named(self._store.view, request.name))

    async def TestDestination(self, request: pb.DestinationName, context: Any) -> pb.Destination:
        destination = destination_named(await self._read(), request.name)
        if destination.is_paused:
            return _without_url(destination)
        body = f"Destination {destination.id} works. This message was requested with pyswarm notify test."
        body += f"\n\n{cluster_footer(self._store.view)}\nTo rename it: pyswarm update --name NAME"
        result = await deliver(destination, Message("pyswarm: test message", body, "info"))
        now = self._clock.now()
        await self._writer.update(
            lambda snapshot: record_delivery(snapshot, destination, now=now, error=result.error, remedy=result.remedy)
        )
        response = _without_url(destination_named(self._store.view, request.name))
        response.error, response.remedy = result.error, result.remedy  # another delivery may have ended since
        return response

    async def SetSilence(self, request: pb.SetSilenceRequest, context: Any) -> pb.Silence:
        duration_seconds, now = request.duration_seconds, self._clock.now()
        version, plan = await self._writer.update(
            lambda snapshot: set_silence(snapshot, request.target, duration_seconds=duration_seconds, now=now)
        )
        silence = plan.written(Silence, version)
        assert silence is not None
        return pb.Silence(target=silence.id, ends_at=silence.ends_at)

    async def ListSilences(self, request: pb.ListSilencesRequest, context: Any) -> pb.ListSilencesResponse:
        silences = active_silences(await self._read(), now=self._clock.now())
        return pb.ListSilencesResponse(silences=[pb.Silence(target=s.id, ends_at=s.ends_at) for s in silences])

    async def EndSilence(self, request: pb.EndSilenceRequest, context: Any) -> pb.EndSilenceResponse:
        await self._writer.update(lambda snapshot: end_silence(snapshot, request.target, now=self._clock.now()))
        return pb.EndSilenceResponse()


def _without_url(destination: Destination) -> pb.Destination:
    return pb.Destination(
        name=destination.id,
        scheme=destination.scheme,
        minimum_severity="" if destination.is_heartbeat else destination.minimum_severity or SEVERITIES[0],
        is_heartbeat=destination.is_heartbeat,
        created_at=destination.created_at,
        attempted_at=destination.attempted_at,
        delivered_at=destination.delivered_at,
        error=destination.error,
        remedy=destination.remedy,
        is_paused=destination.is_paused,
    )
