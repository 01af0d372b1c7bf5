"""A client that watches the store on one host after another, resuming each time after the last event it received.

Whatever happens to the hosts meanwhile, it must end with the current state of every object: a watch either has no gaps
or reports them.
"""

import asyncio
import random

from lib.sim.host import SimHost, process_of
from lib.sim.oracle import InvariantBroken

from pyswarm.manager.store.store import Overrun, Store
from pyswarm.proto.errors import VersionTooOld


class Watcher:
    def __init__(self, hosts: list[SimHost], rng: random.Random) -> None:
        self._hosts = hosts
        self._rng = rng
        self._version = 0
        self._seen: dict[str, int] = {}
        """The version of each register, as the watch reported it."""

    async def run(self) -> None:
        """Follow until cancelled."""
        while True:
            host = self._rng.choice(self._hosts)
            if host.engine is not None:
                await self._follow_for(self._rng.uniform(0.0, 1.0), host)
            await asyncio.sleep(0.01)

    async def catch_up(self, host: SimHost) -> None:
        """Resume on a host once more; raise InvariantBroken when anything was missed."""
        await self._follow_for(0.1, host)
        view = _store_of(host).view
        there = {register.id: register.version for register in view.configs()}
        if self._seen != there:
            raise InvariantBroken(f"a follower of the store has seen {self._seen} at last, and there is {there}")

    async def _follow_for(self, seconds: float, host: SimHost) -> None:
        following = host.serve(self._follow(_store_of(host)))
        await asyncio.wait({following}, timeout=seconds)
        following.cancel()
        await asyncio.wait({following})

    async def _follow(self, store: Store) -> None:
        try:
            subscription = store.watch_after(self._version, {"config"})
        except VersionTooOld:
            view, subscription = store.view_and_watch({"config"})
            self._version = view.version
            self._seen = {register.id: register.version for register in view.configs()}
        with subscription:
            try:
                while commits := await subscription.next_batch():
                    self._seen |= {e.object.id: e.object.version for c in commits for e in c.events}
                    self._version = commits[-1].version
            except Overrun:
                return


def _store_of(host: SimHost) -> Store:
    store = process_of(host).machine.machine
    assert isinstance(store, Store)
    return store
