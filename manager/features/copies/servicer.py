"""The Copies service: whether a stack is a copy, and of what."""

from typing import Any

from pyswarm.manager.api.access.checks import check_stack_request
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.copies.requests import is_abandoned
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.v1 import copies_pb2 as pb
from pyswarm.proto.v1 import copies_pb2_grpc


class CopiesServicer(StoreServicer, copies_pb2_grpc.CopiesServicer):
    async def GetCopy(self, request: pb.GetCopyRequest, context: Any) -> pb.GetCopyResponse:
        snapshot, rights = await self._read(), caller_rights()
        check_stack_request(rights, request.stack)
        copy = snapshot.find(StackCopy, request.stack)
        if copy is None or (is_abandoned(snapshot, copy) and not copy.is_rehearsal):
            return pb.GetCopyResponse()
        status = pb.CopyStatus(
            source=copy.source,
            allowed=copy.allowed,
            volumes=sorted(copy.volumes.values()),
            created_at=copy.created_at,
            filled_at=copy.filled_at,
            is_rehearsal=copy.is_rehearsal,
        )
        return pb.GetCopyResponse(copy=status)
