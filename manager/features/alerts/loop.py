"""Run the notification loops while a destination exists."""

from pathlib import Path

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.manager.core.leader.failures import LoopFailures
from pyswarm.manager.features.alerts.detection import detect_problems
from pyswarm.manager.features.alerts.leaderless import LeaderlessNotifier
from pyswarm.manager.features.alerts.notifier import Notifier
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.manager.raft.port import Consensus
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer


async def drive_notifications(sources: AlertSources, writer: Writer, entropy: Entropy, failures: LoopFailures) -> None:
    """Run on the leader, until cancelled."""
    store = sources.store
    while True:
        if not store.view.count("incident"):  # an earlier leader may have left some to remove
            await _until_destination_exists(store)
        notifier = Notifier(
            store=store,
            writer=writer,
            clock=sources.clock,
            entropy=entropy,
            detect=lambda previous: detect_problems(sources, previous),
            read_barrier=sources.read_barrier,
            failures=failures,
        )
        await notifier.run()


async def report_lost_leader(store: Store, consensus: Consensus, clock: Clock, directory: Path) -> None:
    """Run on every manager, until cancelled. `directory` holds the manager's state."""
    while True:
        await _until_destination_exists(store)
        await LeaderlessNotifier(store=store, consensus=consensus, clock=clock, directory=directory).run()


async def _until_destination_exists(store: Store) -> None:
    while not (snapshot := store.view).count("destination"):
        await store.wait_for_change(snapshot.version, ["destination"])
