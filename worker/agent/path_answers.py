"""Tell the managers which of some paths this node does not have. Nothing is read or told of those that it has."""

import asyncio
import os
import threading
from collections.abc import Sequence
from functools import partial

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.own_thread import in_own_thread
from pyswarm.proto.v1 import logs_pb2_grpc, needs_pb2

log = get_logger(__name__)

ANSWER_SECONDS = 3.0
"""No manager waits longer."""
LOOKS_AT_ONCE_MAX = 8
"""A look into a file system whose server is gone keeps its thread until the server is back."""


class PathAnswers:
    """A node that cannot tell in time says nothing: to the managers it is unknown then."""

    def __init__(self) -> None:
        self._threads = threading.Semaphore(LOOKS_AT_ONCE_MAX)

    async def answer(self, question: needs_pb2.PathQuestion, stub: "logs_pb2_grpc.LogBrokerAsyncStub") -> None:
        if not self._threads.acquire(blocking=False):
            log.warning("a question about paths is not answered: earlier looks have not ended")
            return
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                missing = await in_own_thread(partial(self._missing, list(question.paths)), name="look at paths")
                await stub.AnswerPaths(needs_pb2.PathAnswer(question_id=question.id, missing=missing))
        except (SwarmError, TimeoutError) as error:
            log.warning("a question about paths is not answered", reason=str(error) or "it took too long")

    def _missing(self, paths: Sequence[str]) -> list[str]:
        try:
            return [path for path in paths if _is_missing(path)]
        finally:
            self._threads.release()


def _is_missing(path: str) -> bool:
    """Links are followed, as a mount does. A path that cannot be looked at may well be there."""
    try:
        os.stat(path)
    except (OSError, ValueError) as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
