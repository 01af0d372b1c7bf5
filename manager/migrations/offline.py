"""Migrate a store that no Raft group holds: a backup that is restored, or the state of a forced new cluster."""

from pyswarm.common.entropy import Entropy
from pyswarm.manager.migrations.steps import changes_of, pending_steps
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.unreplicated import write_entry


def migrate_offline(store: Store, *, now: float, entropy: Entropy) -> None:
    """Apply each step at the store's next version. The store will have one manager, so there is none to wait for."""
    for step in pending_steps(store.view, has_older_managers=False):
        if changes := changes_of(step, store.view, now=now):
            write_entry(store, changes, index=store.view.version + 1, entropy=entropy)
