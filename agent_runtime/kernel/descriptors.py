"""Close file descriptors at the end of a block."""

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path


@contextmanager
def closing_descriptor(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def directory_descriptor(directory: Path) -> AbstractContextManager[int]:
    return closing_descriptor(os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))


def close_with(stack: ExitStack, descriptor: int) -> int:
    """Return the descriptor, which `stack` will close."""
    stack.callback(os.close, descriptor)
    return descriptor
