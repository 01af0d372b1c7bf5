"""The leader's notification loop with a real store, on a virtual clock. The test supplies problems and receivers."""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import a_cluster, a_node
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.features.alerts.delivery import DeliveryResult, Message
from pyswarm.manager.features.alerts.notifier import Notifier
from pyswarm.manager.features.alerts.silences import set_silence
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.notifications import Destination

NODE_DOWN = "PyswarmNodeDown"
FAILING = "PyswarmTasksFailing"
"""A rule that fires at once."""


class LoopClock:
    def now(self) -> float:
        return 1_000_000 + asyncio.get_running_loop().time()

    monotonic = now


class Received(NamedTuple):
    destination: str
    time: float
    message: Message


class NotifierCluster:
    def __init__(self) -> None:
        self.store, self.clock, self.entropy = Store(), LoopClock(), SeededEntropy(0)
        self.consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(self.consensus, self.store, clock=self.clock, entropy=self.entropy)
        self.problems: dict[str, Alert] = {}
        self.detection_error: Exception | None = None
        self.failures = LoopFailures("alerts", FailureLog(self.clock))
        self.down: set[str] = set()
        """The destinations that refuse messages."""
        self.attempt_count = 0
        self.response_seconds = 1.0
        """How long a receiver takes to confirm a message that it has accepted."""
        self.received: list[Received] = []
        self.leader: asyncio.Task[None] | None = None

    async def add_destination(self, name: str, *, minimum_severity: str = "", is_heartbeat: bool = False) -> None:
        destination = Destination(name, minimum_severity=minimum_severity, is_heartbeat=is_heartbeat)
        await self.writer.write((Create(destination),))

    async def silence(self, target: str, seconds: float) -> None:
        await self.writer.update(lambda view: set_silence(view, target, duration_seconds=seconds, now=self.clock.now()))

    def begin(self, name: str, rule: str = FAILING, *, severity: str = "warning", **fields: str) -> Alert:
        alert = Alert(rule, subject_id=name, subject_name=name, severity=severity, since=self.clock.now())
        alert = replace(alert, summary=f"<{name}> is broken.", command=f"pyswarm why {name}", **fields)
        self.problems[name] = alert
        return alert

    def bodies(self, destination: str = "mail") -> list[str]:
        return [received.message.body for received in self.received if received.destination == destination]

    def labels(self, name: str, destination: str = "mail") -> list[str]:
        """Return what the destination was told of a subject, such as ["WARNING", "RESOLVED"]."""
        # A resolution quotes the alert's summary on its second line.
        pattern = rf"^([A-Z ]+): (?:.*\nThe alert was: )?<{re.escape(name)}>"
        return [label for body in self.bodies(destination) for label in re.findall(pattern, body, re.MULTILINE)]

    async def replace_leader(self) -> None:
        await self.kill_leader()
        notifier = Notifier(
            store=self.store,
            writer=self.writer,
            clock=self.clock,
            entropy=self.entropy,
            detect=self._detect,
            read_barrier=self.consensus.read_barrier,
            failures=self.failures,
            deliver=self.deliver,
        )
        self.leader = asyncio.create_task(notifier.run())

    async def kill_leader(self) -> None:
        if (leader := self.leader) is not None:
            leader.cancel()
            await asyncio.wait([leader])
            assert leader.cancelled() or leader.result() is None

    async def deliver(self, destination: Destination, message: Message) -> DeliveryResult:
        self.attempt_count += 1
        if destination.id in self.down:
            return DeliveryResult("connection refused", "Start it.")
        self.received.append(Received(destination.id, self.clock.now(), message))
        await asyncio.sleep(self.response_seconds)
        return DeliveryResult()

    async def _detect(self, previous: Sequence[Alert]) -> list[Alert]:
        if self.detection_error is not None:
            raise self.detection_error
        return list(self.problems.values())


@asynccontextmanager
async def notifier_cluster(*, has_leader_loop: bool = True) -> AsyncIterator[NotifierCluster]:
    """The cluster has the node n1 and the destination "mail"."""
    cluster = NotifierCluster()
    await cluster.writer.write((Create(a_cluster(version=0)), Create(a_node("n1", version=0))))
    await cluster.add_destination("mail")
    if has_leader_loop:
        await cluster.replace_leader()
    try:
        yield cluster
    finally:
        await cluster.kill_leader()
