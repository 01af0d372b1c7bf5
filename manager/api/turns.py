"""Encode large responses in batches, yielding to the event loop so that heartbeats and other calls are not delayed."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from itertools import islice
from time import thread_time
from typing import TypeVar

from google.protobuf.message import Message

T = TypeVar("T")

OBJECTS_IN_A_TURN = 100
"""Converting this many objects to messages takes a few milliseconds."""

TURN_SECONDS = 0.01
"""CPU time after which a long response yields. On a busy leader each yield costs 40 ms, so yielding after every hundred
objects would delay a list of 5,000 nodes by two seconds.
"""


async def in_turns(objects: Iterable[T], *, at_once: int = OBJECTS_IN_A_TURN) -> AsyncIterator[T]:
    """Yield `objects`, letting other tasks run on the event loop after every `at_once` of them."""
    for number, item in enumerate(objects, start=1):
        yield item
        if number % at_once == 0:
            await asyncio.sleep(0)


async def encode_in_turns(rest: Message, **members: Iterable[Message]) -> bytes:
    """Return the wire encoding of `base` with these repeated fields, encoded a hundred elements at a time.

    Protobuf parses concatenated messages of one type as a single merged message. gRPC would encode 150,000 tasks in one
    call, blocking for half a second.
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
