"""Add a task's fields to its container's inspect response, if the request used the task's full id.

`docker inspect ID` means the task, and `docker exec ID` its container, but both begin with the same request for a
container. One response with both sets of fields serves both: their names differ, except for `Id` and `ID`.
"""

import asyncio
from typing import Any, Final

import msgspec

from pyswarm.common.clients.container_lookup import MANAGER_TIMEOUT_SECONDS
from pyswarm.common.log import get_logger
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Buffered
from pyswarm.engine.routes.cluster import tasks
from pyswarm.proto.errors import SwarmError

log = get_logger(__name__)

_FIELD_DEFAULTS: Final = {"Slot": 0, "NetworksAttachments": []}
"""Defaults for omitted fields. Docker's CLI applies its template to the raw JSON, and fails on a missing field."""


async def task_fields(request: Request) -> dict[str, Any]:
    """Return no fields if the managers do not answer: local containers must stay usable without a quorum."""
    try:
        async with asyncio.timeout(MANAGER_TIMEOUT_SECONDS):
            response = await tasks.inspect(request)
    except (SwarmError, TimeoutError) as error:
        log.info("failed to look up a task; showing only its container", task=request.name, reason=str(error))
        return {}
    assert isinstance(response, Buffered)
    task: dict[str, Any] = msgspec.json.decode(response.body)
    return {**_FIELD_DEFAULTS, **task, "Status": {"Message": "", "Err": "", **task["Status"]}}
