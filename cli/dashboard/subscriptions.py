"""Keep each query's result up to date while any tab needs it. Tabs share identical queries."""

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable, Iterable
from typing import Any, Final

from pyswarm.cli.dashboard.mirror import REFUSED_RETRY_SECONDS, error_text, is_denial, is_refusal
from pyswarm.cli.dashboard.records import Query, Result
from pyswarm.proto.errors import SwarmError, Unavailable

RETRY_SECONDS: Final = 2.0


class Subscriptions:
    def __init__(
        self,
        group: asyncio.TaskGroup,
        follow: Callable[[Query[Any]], AsyncIterator[Any]],
        on_change: Callable[[], None],
    ) -> None:
        self.results: dict[Query[Any], Result[Any]] = {}
        self._group = group
        self._follow = follow
        self._on_change = on_change
        self._needs: dict[Hashable, frozenset[Query[Any]]] = {}
        self._tasks: dict[Query[Any], asyncio.Task[None]] = {}

    def need(self, tab: Hashable, queries: Iterable[Query[Any]]) -> None:
        """Set the queries that a tab needs. A closing tab passes none."""
        self._needs[tab] = frozenset(queries)
        if not self._needs[tab]:
            del self._needs[tab]
        needed = {query for queries in self._needs.values() for query in queries}
        for query in self._tasks.keys() - needed:
            self._tasks.pop(query).cancel()
            self.results.pop(query, None)
        for query in needed - self._tasks.keys():
            self._tasks[query] = self._group.create_task(self._keep_up_to_date(query))

    def restart(self) -> None:
        """Forget all results and fetch them again: they were read with other rights than the user has now."""
        self.results.clear()
        for query, task in self._tasks.items():
            task.cancel()
            self._tasks[query] = self._group.create_task(self._keep_up_to_date(query))

    def retry(self) -> None:
        """Repeat the queries that the managers have denied."""
        for query, task in self._tasks.items():
            if task.done():
                self._tasks[query] = self._group.create_task(self._keep_up_to_date(query))

    async def _keep_up_to_date(self, query: Query[Any]) -> None:
        while True:
            seconds = RETRY_SECONDS
            try:
                async for value in self._follow(query):
                    self._publish(query, Result(value))
            except SwarmError as error:
                last = self.results.get(query) if isinstance(error, Unavailable) else None
                self._publish(query, Result(last.value if last else None, error_text(error)))
                if is_denial(error):
                    return  # the audit log would record each further attempt
                if is_refusal(error):
                    seconds = REFUSED_RETRY_SECONDS
            await asyncio.sleep(seconds)

    def _publish(self, query: Query[Any], result: Result[Any]) -> None:
        if self._tasks.get(query) is asyncio.current_task():
            self.results[query] = result
            self._on_change()
