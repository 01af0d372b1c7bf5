"""The periodic repair of a network component continues after any failure."""

import asyncio

import pytest

from pyswarm.proto.errors import Internal
from pyswarm.proto.model.conditions import NETWORK_UNAVAILABLE, NodeCondition
from pyswarm.worker.network.repair.periodic_repair import RepairFailures, network_conditions, repair_periodically


async def test_only_cancellation_ends_the_periodic_repair() -> None:
    ends = [KeyError("a fault of ours"), OSError("refused"), Internal("refused"), asyncio.CancelledError()]

    async def repair() -> None:
        raise ends.pop(0)

    with pytest.raises(asyncio.CancelledError):
        await repair_periodically(repair, interval_seconds=0, part="the rules")
    assert not ends


async def test_a_failing_repair_is_a_node_condition_until_it_succeeds() -> None:
    outcomes = [Internal("nft failed", remedy="Install nftables."), None, asyncio.CancelledError()]
    failures = RepairFailures()
    reported = []

    async def repair() -> None:
        reported.append(network_conditions(failures.current()))
        if (error := outcomes.pop(0)) is not None:
            raise error

    with pytest.raises(asyncio.CancelledError):
        await repair_periodically(repair, interval_seconds=0, part="the rules", failures=failures)
    condition = NodeCondition(NETWORK_UNAVAILABLE, "cannot restore the rules: nft failed", "Install nftables.")
    assert reported == [(), (condition,), ()]
