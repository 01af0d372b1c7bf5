"""The dashboard's queries, most of which go to the Overview service. `channel` is `ControlClient.channel`."""

from typing import Any

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, decode_task_list
from pyswarm.cli.records import TaskList
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.v1 import layers_pb2
from pyswarm.proto.v1 import overview_pb2 as pb


async def get_overview(channel: Any, *, after_version: int = 0, all_counts: bool = False) -> pb.GetOverviewResponse:
    request = pb.GetOverviewRequest(after_version=after_version, all_counts=all_counts)
    response: pb.GetOverviewResponse = await _call(channel, "GetOverview", request)
    return response


async def list_task_page(channel: Any, request: pb.ListTaskPageRequest) -> tuple[TaskList, pb.ListTaskPageResponse]:
    """Return the page's decoded tasks, and the response for its other fields."""
    response: pb.ListTaskPageResponse = await _call(channel, "ListTaskPage", request)
    return decode_task_list(response), response


async def get_restriction(channel: Any, service_id: str) -> str:
    """Return why the calling operator may only scale and restart the service, or ""."""
    return str((await _call(channel, "GetRestriction", pb.GetRestrictionRequest(service_id=service_id))).reason)


async def list_cluster_images(channel: Any) -> tuple[layers_pb2.ClusterImageStatus, ...]:
    stub, request = service_stub(channel, layers_pb2, "ClusterImages"), layers_pb2.ListClusterImagesRequest()
    return tuple((await stub.ListClusterImages(request, timeout=CALL_TIMEOUT_SECONDS)).images)


async def _call(channel: Any, method: str, request: Any) -> Any:
    return await getattr(service_stub(channel, pb, "Overview"), method)(request, timeout=CALL_TIMEOUT_SECONDS)
