"""Build session: progress output and requests to the client, over one bidirectional stream with backpressure."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any

from pyswarm.common.clock import Clock
from pyswarm.proto.errors import FailedPrecondition, Problem, SwarmError, Unavailable
from pyswarm.proto.v1 import build_pb2 as pb

ANSWER_SECONDS = 600.0
"""Timeout for a reply. It is long because the client may have to scan many files or prompt for a passphrase."""
_MAX_QUEUED_OUTPUTS, _MAX_QUEUED_ANSWERS = 64, 4


class StepFailed(FailedPrecondition):
    """A RUN command exited with a non-zero status."""

    exit_code = 0
    command = ""


class BuildSession:
    def __init__(self, clock: Clock) -> None:
        self.outputs: asyncio.Queue[pb.BuildOutput | Exception] = asyncio.Queue(_MAX_QUEUED_OUTPUTS)
        self.clock = clock
        self.is_closed = False
        """The client has disconnected."""
        self._open: dict[int, asyncio.Queue[pb.SessionReply]] = {}
        self._request_ids = count(1)
        self._steps = count(1)

    async def send(self, **output: Any) -> None:
        if not self.is_closed:
            await self.outputs.put(pb.BuildOutput(**output))

    async def deliver(self, answer: pb.SessionReply) -> None:
        """Pass an answer to the request that waits for it. Answers to closed requests are dropped."""
        if answer.number in self._open:
            await self._open[answer.number].put(answer)

    @asynccontextmanager
    async def open_request(self, **question: Any) -> AsyncIterator["ClientRequest"]:
        number = next(self._request_ids)
        answers = self._open[number] = asyncio.Queue(_MAX_QUEUED_ANSWERS)
        try:
            request = ClientRequest(self, number, answers)
            await request.send(**question)
            yield request
        finally:
            del self._open[number]
            while not answers.empty():
                answers.get_nowait()

    async def request(self, **question: Any) -> pb.SessionReply:
        async with self.open_request(**question) as request:
            return await request.answer()

    @asynccontextmanager
    async def step(self, name: str, **details: Any) -> AsyncIterator["StepProgress"]:
        """Report the start of a step and its outcome."""
        progress = StepProgress(self, next(self._steps))
        await progress.report(kind=pb.BuildProgress.BEGUN, name=name, **details)
        try:
            yield progress
        except SwarmError as error:
            code, command = (error.exit_code, error.command) if isinstance(error, StepFailed) else (0, "")
            text = progress.failure or error.message
            await progress.report(kind=pb.BuildProgress.FAILED, text=text, exit_code=code, command=command)
            raise
        await progress.report(
            kind=pb.BuildProgress.CACHED if progress.is_cached else pb.BuildProgress.DONE, text=progress.chain_id
        )


class ClientRequest:
    def __init__(self, session: BuildSession, number: int, answers: asyncio.Queue[pb.SessionReply]) -> None:
        self._session = session
        self._number = number
        self._answers = answers

    async def send(self, **question: Any) -> None:
        await self._session.send(question=pb.SessionQuery(number=self._number, **question))

    async def answer(self, seconds: float | None = ANSWER_SECONDS) -> pb.SessionReply:
        """Raises FailedPrecondition if the client reports an error, and Unavailable if it does not answer in time."""
        try:
            async with asyncio.timeout(seconds):
                answer = await self._answers.get()
        except TimeoutError:
            raise Unavailable("timed out waiting for the build client", remedy="Build again.") from None
        if answer.error:
            problem = Problem.from_output(answer.error)  # clients of every version send their error as one text
            raise FailedPrecondition(problem.message, remedy=problem.remedy)
        return answer

    async def answers(self) -> AsyncIterator[pb.SessionReply]:
        """Yield answers up to and including the last one."""
        is_last = False
        while not is_last:
            answer = await self.answer()
            is_last = answer.is_last
            yield answer


class StepProgress:
    """Reports a step's progress. `chain_id` identifies its result; `failure` is its error, without the location."""

    def __init__(self, session: BuildSession, number: int) -> None:
        self._session = session
        self._number = number
        self.is_cached = False
        self.chain_id = ""
        self.failure = ""

    def _update(self, **fields: Any) -> pb.BuildProgress:
        return pb.BuildProgress(step=self._number, at=self._session.clock.now(), **fields)

    async def report(self, **fields: Any) -> None:
        await self._session.send(news=self._update(**fields))

    def status(self, text: str) -> None:
        """Send a status line. It is dropped if the client is slow."""
        with suppress(asyncio.QueueFull):
            self._session.outputs.put_nowait(pb.BuildOutput(news=self._update(kind=pb.BuildProgress.STATUS, text=text)))
