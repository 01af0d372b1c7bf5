"""Certificate renewal when the wall clock is set while it waits, on a virtual clock."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from lib.pki.cluster_ca import DAY, ClusterCA
from lib.scale.sessions import SettableClock, time_passes
from lib.sim.virtual_time import on_a_virtual_clock
from lib.util.entropy import SeededEntropy

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.renewal import CHECK_SECONDS, PREMATURE_SECONDS, run_renewal
from pyswarm.proto.errors import Unavailable


class Node:
    def __init__(self) -> None:
        self._ca = ClusterCA()
        self.clock, self.ca_clock = SettableClock(), SettableClock()
        self.attempts = 0
        self.is_cut_off = False
        self.certificate = self._issue()

    def _issue(self) -> bytes:
        return self._ca.sign(make_csr()[1], "w1", issued_at=self.ca_clock.now(), expiry_seconds=90 * DAY).encode()

    async def renew(self) -> None:
        self.attempts += 1
        if self.is_cut_off:
            raise Unavailable("no manager answers")
        self.certificate = self._issue()


@asynccontextmanager
async def renewing() -> AsyncIterator[Node]:
    node = Node()
    async with asyncio.TaskGroup() as group:
        task = group.create_task(
            run_renewal(lambda: node.certificate, node.renew, clock=node.clock, entropy=SeededEntropy(1))
        )
        await time_passes(60.0)
        yield node
        task.cancel()


@on_a_virtual_clock
async def test_a_certificate_is_renewed_soon_after_all_clocks_were_set_forward():
    async with renewing() as node:
        node.clock.offset = node.ca_clock.offset = 100 * DAY
        await time_passes(CHECK_SECONDS)
        assert node.attempts == 1


@on_a_virtual_clock
async def test_a_certificate_from_the_future_is_renewed_after_all_clocks_were_set_back():
    async with renewing() as node:
        node.clock.offset = node.ca_clock.offset = -100 * DAY
        await time_passes(PREMATURE_SECONDS - 1.0)
        assert node.attempts == 0
        await time_passes(600.0)
        assert node.attempts == 1


@on_a_virtual_clock
async def test_a_node_whose_clock_is_ahead_does_not_renew_without_pause():
    async with renewing() as node:
        node.clock.offset = 80 * DAY
        await time_passes(3600.0)
        assert 1 <= node.attempts <= 12


@on_a_virtual_clock
async def test_failing_attempts_stop_when_the_clock_is_corrected():
    async with renewing() as node:
        node.clock.offset, node.is_cut_off = 100 * DAY, True
        await time_passes(10.0)
        node.clock.offset, attempts = 0.0, node.attempts
        await time_passes(600.0)
        assert node.attempts == attempts > 0
