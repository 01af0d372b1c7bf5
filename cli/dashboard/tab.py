"""Serve one browser tab over its WebSocket: render its page, send what has changed, and handle its requests."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from aiohttp import WSCloseCode, WSMsgType, web

from pyswarm.cli.dashboard import pages
from pyswarm.cli.dashboard.backend import Backend
from pyswarm.cli.dashboard.logs import LogReader
from pyswarm.cli.dashboard.messages import (
    ActionRequest,
    ActionResult,
    Navigate,
    Outgoing,
    PageUpdate,
    PlanRequest,
    Prediction,
    ReadLogs,
    encode_message,
    parse_message,
)
from pyswarm.cli.dashboard.mirror import error_text
from pyswarm.cli.dashboard.operations import PlannedAction, apply_action, plan_action
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import FailedPrecondition, SwarmError

FRAME_SECONDS: Final = 0.25
IDLE_SECONDS: Final = 5.0
"""An unchanged page is rendered this often, to update the ages on it and to send the script a heartbeat."""
LOADING_SECONDS: Final = 0.15
"""How long a new page waits for its queries, so that placeholders do not flash up on a fast cluster."""
SETTLING_SECONDS: Final = 0.5
"""For this long, a new page is not limited to one frame per `FRAME_SECONDS`: its results are still arriving."""
SEND_SECONDS: Final = 60.0


class Tab:
    def __init__(self, backend: Backend, socket: web.WebSocketResponse) -> None:
        self._backend = backend
        self._socket = socket
        self._sent: Mapping[str, str] = {}
        self._planned: PlannedAction | None = None
        self._tasks: dict[type, asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Serve until the socket is closed and all actions that the user has confirmed are complete."""
        self._backend.retry()
        async with asyncio.TaskGroup() as actions:
            await self._serve(actions)

    async def _serve(self, actions: asyncio.TaskGroup) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                await self._read_requests(group, actions=actions)
                for task in self._tasks.values():
                    task.cancel()
        except* (ConnectionError, TimeoutError):
            pass  # the browser has disconnected or stopped reading; the script reconnects
        finally:
            self._backend.subscriptions.need(self, ())

    async def _read_requests(self, group: asyncio.TaskGroup, *, actions: asyncio.TaskGroup) -> None:
        async for message in self._socket:
            request = parse_message(message.data) if message.type is WSMsgType.TEXT else None
            if request is None:
                await self._socket.close(code=WSCloseCode.UNSUPPORTED_DATA)
                return
            if isinstance(request, ActionRequest):
                # Not cancelled with the tab or by the next request: the user has confirmed it.
                planned, self._planned = self._planned, None
                actions.create_task(self._act(planned if planned and planned.request.id == request.id else None))
                continue
            if previous := self._tasks.pop(type(request), None):
                previous.cancel()
            if isinstance(request, Navigate):
                self._tasks[Navigate] = group.create_task(self._show(request.url))
            elif isinstance(request, PlanRequest):
                self._tasks[PlanRequest] = group.create_task(self._plan(request))
            elif request.target:
                self._tasks[ReadLogs] = group.create_task(LogReader(self._backend, request, self._send).run())

    async def _show(self, url: str) -> None:
        backend, request = self._backend, pages.parse_url(url)
        await self._wait_for_results(request)
        last, sent_at = None, SYSTEM_CLOCK.monotonic()
        settled_at = sent_at + SETTLING_SECONDS
        while True:
            changes, started, view = backend.changed.count, SYSTEM_CLOCK.monotonic(), backend.view()
            backend.subscriptions.need(self, pages.needs(view, request))
            page = pages.render(view, request)
            spent_seconds = SYSTEM_CLOCK.monotonic() - started
            changed = {id: html for id, html in page.fragments.items() if self._sent.get(id) != html}
            if changed or last != (page.title, view.outage) or started - sent_at >= IDLE_SECONDS:
                self._sent, last, sent_at = page.fragments, (page.title, view.outage), started
                age_seconds = view.now - view.outage_since if view.outage else 0.0
                await self._send(PageUpdate(url, page.title, changed, list(page.fragments), view.outage, age_seconds))
            await asyncio.sleep(max(FRAME_SECONDS if started >= settled_at else 0.0, 2 * spent_seconds))
            await backend.changed.wait(changes, timeout_seconds=IDLE_SECONDS)

    async def _wait_for_results(self, request: pages.Request) -> None:
        backend, deadline = self._backend, SYSTEM_CLOCK.monotonic() + LOADING_SECONDS
        while True:
            queries = frozenset(pages.needs(backend.view(), request))
            backend.subscriptions.need(self, queries)
            seconds_left = deadline - SYSTEM_CLOCK.monotonic()
            if seconds_left <= 0 or queries <= backend.subscriptions.results.keys():
                return
            await backend.changed.wait(backend.changed.count, timeout_seconds=seconds_left)

    async def _plan(self, request: PlanRequest) -> None:
        self._planned = None
        try:
            self._planned = await plan_action(self._backend.client, self._backend.viewer, request)
        except SwarmError as error:
            await self._send(Prediction(request.id, error=error_text(error)))
        else:
            await self._send(self._planned.prediction)

    async def _act(self, planned: PlannedAction | None) -> None:
        try:
            if planned is None:
                raise FailedPrecondition("Nothing was done, because no plan was shown", remedy="Open the dialog again.")
            result = await apply_action(self._backend.client, self._backend.viewer, planned)
        except SwarmError as error:
            result = ActionResult(error_text(error), is_error=True)
        with suppress(ConnectionError, TimeoutError):  # the script tells the user that the result is unknown
            await self._send(result)

    async def _send(self, message: Outgoing) -> None:
        async with asyncio.timeout(SEND_SECONDS):
            await self._socket.send_str(encode_message(message))
