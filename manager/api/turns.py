"""Answer with thousands of objects in turns: heartbeats, writes and other callers do not wait for all of them."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from itertools import islice
from time import thread_time
from typing import TypeVar

from google.protobuf.message import Message

T = TypeVar("T")

OBJECTS_IN_A_TURN = 100
"""To put so many into messages takes some milliseconds."""

TURN_SECONDS = 0.01
"""Of processor time, for a long answer. On a busy leader the others take 40 ms between two turns, so in turns of a
hundred objects a list of 5,000 nodes would wait for two seconds."""


async def in_turns(objects: Iterable[T], *, at_once: int = OBJECTS_IN_A_TURN) -> AsyncIterator[T]:
    """Yield `objects`; others get their turn on the event loop whenever `at_once` of them were taken."""
    for number, item in enumerate(objects, start=1):
        yield item
        if number % at_once == 0:
            await asyncio.sleep(0)


async def encode_in_turns(rest: Message, **members: Iterable[Message]) -> bytes:
    """Return `rest` with these repeated members, encoded a hundred of them at a time: an answer as it travels.

    Protobuf takes messages of one type that follow each other for one with all that is in them. gRPC would encode
    150,000 tasks in one go: half a second.
    """
    parts = [rest.SerializeToString()]
    began = thread_time()
    for name, messages in members.items():
        left = iter(messages)
        while some := list(islice(left, OBJECTS_IN_A_TURN)):
            parts.append(type(rest)(**{name: some}).SerializeToString())
            if thread_time() - began >= TURN_SECONDS:
                await asyncio.sleep(0)
                began = thread_time()
    return b"".join(parts)
