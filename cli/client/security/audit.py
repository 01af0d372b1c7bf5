"""Client for the Audit service."""

from collections.abc import AsyncIterator, Mapping
from typing import Any

from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.concurrency.retry import RECONNECT, Retries
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import audit_pb2 as pb


async def list_audit_records(
    channel: Any, wanted: pb.AuditFilter, *, follow: bool = False, cursor: Mapping[str, int] | None = None
) -> AsyncIterator[pb.ListAuditRecordsResponse]:
    """Yield the merged records of all reachable managers. With `follow`, resume when the manager restarts."""
    stub, retry = service_stub(channel, pb, "Audit"), Retries(RECONNECT)
    request = pb.ListAuditRecordsRequest(filter=wanted, follow=follow, cursor=cursor)
    while True:
        try:
            async for response in stub.ListRecords(request):
                retry.reset()
                request = pb.ListAuditRecordsRequest(filter=wanted, follow=follow, cursor=response.cursor)
                yield response
            return
        except Unavailable as error:
            if not follow:
                raise
            await retry.wait_or_raise(error)
