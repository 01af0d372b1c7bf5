"""Hold back messages until the state that they depend on is durable.

Votes, acknowledgements and vote requests must survive a crash, or an acknowledged write could be lost. Each is posted
with the journal position that it depends on. The leader's appends do not depend on its disk and are sent at once, so
that the leader and followers write in parallel.
"""

from collections import deque
from collections.abc import Callable

from pyswarm.manager.raft.records.codec import Message
from pyswarm.manager.raft.records.rules import ALL_RULES, Rules

HELD_MAX = 8192
"""The maximum number of held messages. Beyond it, the oldest is dropped, as a network might do."""

Send = Callable[[str, Message], None]


class DurabilityGate:
    def __init__(self, send: Send, *, rules: Rules = ALL_RULES) -> None:
        self._waits_for_disk = rules.wait_for_disk
        self._send = send
        self._durable = 0
        self._held: deque[tuple[int, str, Message]] = deque(maxlen=HELD_MAX)

    def post(self, raft_id: str, message: Message, *, needs: int = 0) -> None:
        """Send `message` as soon as the journal is durable up to `needs`."""
        if needs <= self._durable or not self._waits_for_disk:
            self._send(raft_id, message)
        else:
            self._held.append((needs, raft_id, message))

    def release_up_to(self, durable: int) -> None:
        """Send, in order, the messages that waited for the journal to be durable up to `durable`."""
        self._durable = durable
        while self._held and self._held[0][0] <= durable:
            _, raft_id, message = self._held.popleft()
            self._send(raft_id, message)
