"""Encode large responses in batches, yielding to the event loop so that heartbeats and other calls are not delayed."""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from time import thread_time
from typing import TypeVar

from google.protobuf.message import Message

T = TypeVar("T")

BATCH_SIZE = 100
"""Converting this many objects to messages takes a few milliseconds."""

TIME_SLICE_SECONDS = 0.01
"""CPU time after which a long response yields. On a busy leader each yield costs 40 ms, so yielding after every hundred
objects would delay a list of 5,000 nodes by two seconds.
"""


async def encode_in_batches(base: Message, *encoded: Iterable[bytes], **fields: Iterable[Message]) -> bytes:
    """Return the wire encoding of `base` with these repeated fields, encoded a hundred elements at a time.

    `encoded` are further fields, whose elements come from an `EncodingCache`. Protobuf parses concatenated messages of
    one type as a single merged message. gRPC would encode 150,000 tasks in one call, blocking for half a second.
    """
    batches = chain(
        (b"".join(batch) for elements in encoded for batch in _batches(elements)),
        (type(base)(**{name: batch}).SerializeToString() for name in fields for batch in _batches(fields[name])),
    )
    parts = [base.SerializeToString()]
    slice_start = thread_time()
    for part in batches:
        parts.append(part)
        if thread_time() - slice_start >= TIME_SLICE_SECONDS:
            await asyncio.sleep(0)
            slice_start = thread_time()
    return b"".join(parts)


def _batches(elements: Iterable[T]) -> Iterator[list[T]]:
    remaining = iter(elements)
    while batch := list(islice(remaining, BATCH_SIZE)):
        yield batch
