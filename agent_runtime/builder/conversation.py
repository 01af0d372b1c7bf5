"""Build session: progress output and requests to the client, over one bidirectional stream with backpressure."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any

from pyswarm.proto.clock import Clock
from pyswarm.proto.errors import FailedPrecondition, SwarmError, Unavailable
from pyswarm.proto.v1 import build_pb2 as pb

ANSWER_SECONDS = 600.0
"""The client may first have to scan many files, or wait for a passphrase."""
_WAITING_OUTPUTS, _WAITING_ANSWERS = 64, 4


class StepFailed(FailedPrecondition):
    """A RUN command exited with a non-zero status."""

    exit_code = 0


class Conversation:
    def __init__(self, clock: Clock) -> None:
        self.outputs: asyncio.Queue[pb.BuildOutput | Exception] = asyncio.Queue(_WAITING_OUTPUTS)
        self.clock = clock
        self.is_over = False
        """The client has disconnected."""
        self._open: dict[int, asyncio.Queue[pb.BuildAnswer]] = {}
        self._questions = count(1)
        self._steps = count(1)

    async def say(self, **output: Any) -> None:
        if not self.is_over:
            await self.outputs.put(pb.BuildOutput(**output))

    async def hear(self, answer: pb.BuildAnswer) -> None:
        """Pass an answer to the request that waits for it. Answers to closed requests are dropped."""
        if answer.number in self._open:
            await self._open[answer.number].put(answer)

    @asynccontextmanager
    async def asking(self, **question: Any) -> AsyncIterator["Question"]:
        number = next(self._questions)
        answers = self._open[number] = asyncio.Queue(_WAITING_ANSWERS)
        try:
            asked = Question(self, number, answers)
            await asked.ask(**question)
            yield asked
        finally:
            del self._open[number]
            while not answers.empty():
                answers.get_nowait()

    async def answer_to(self, **question: Any) -> pb.BuildAnswer:
        async with self.asking(**question) as asked:
            return await asked.answer()

    @asynccontextmanager
    async def step(self, name: str, **about: Any) -> AsyncIterator["Told"]:
        """Report the start of a step and its outcome."""
        told = Told(self, next(self._steps))
        await told.tell(kind=pb.BuildNews.BEGUN, name=name, **about)
        try:
            yield told
        except SwarmError as error:
            code = error.exit_code if isinstance(error, StepFailed) else 0
            await told.tell(kind=pb.BuildNews.FAILED, text=told.failure or error.message, exit_code=code)
            raise
        await told.tell(kind=pb.BuildNews.CACHED if told.is_cached else pb.BuildNews.DONE, text=told.made)


class Question:
    def __init__(self, talk: Conversation, number: int, answers: asyncio.Queue[pb.BuildAnswer]) -> None:
        self._talk = talk
        self._number = number
        self._answers = answers

    async def ask(self, **question: Any) -> None:
        await self._talk.say(question=pb.BuildQuestion(number=self._number, **question))

    async def answer(self, seconds: float | None = ANSWER_SECONDS) -> pb.BuildAnswer:
        """Raises FailedPrecondition if the client reports an error, and Unavailable if it does not answer in time."""
        try:
            async with asyncio.timeout(seconds):
                answer = await self._answers.get()
        except TimeoutError:
            raise Unavailable("the client that started the build does not answer", remedy="Build again.") from None
        if answer.error:
            message, _, remedy = answer.error.partition("\n")
            raise FailedPrecondition(message, remedy=remedy)
        return answer

    async def answers(self) -> AsyncIterator[pb.BuildAnswer]:
        """Yield answers up to and including the last one."""
        is_last = False
        while not is_last:
            answer = await self.answer()
            is_last = answer.is_last
            yield answer


class Told:
    """Progress reporter of a running step. `chain_id` identifies its result; `failure` is the error without its
    location.
    """

    def __init__(self, talk: Conversation, number: int) -> None:
        self._talk = talk
        self._number = number
        self.is_cached = False
        self.made = ""
        self.failure = ""

    def _news(self, **news: Any) -> pb.BuildNews:
        return pb.BuildNews(step=self._number, at=self._talk.clock.now(), **news)

    async def tell(self, **news: Any) -> None:
        await self._talk.say(news=self._news(**news))

    def status(self, text: str) -> None:
        """Send a status line. It is dropped if the client is slow."""
        with suppress(asyncio.QueueFull):
            self._talk.outputs.put_nowait(pb.BuildOutput(news=self._news(kind=pb.BuildNews.STATUS, text=text)))
