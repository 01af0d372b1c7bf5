"""Free large structures without stalling the event loop.

Python frees a whole object graph at once while holding the GIL: 25 ms for a snapshot of 150,000 tasks that have since
changed. Large structures are therefore freed in a thread, one part at a time.
"""

from typing import Any


def free(parts: list[Any]) -> None:
    """Empty `parts` one item at a time, so that other threads can run in between. Call it from a worker thread."""
    while parts:
        parts.pop()
