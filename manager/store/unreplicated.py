"""Write to a store that no Raft group holds, as restores, recoveries and their migration do."""

from pyswarm.common.entropy import Entropy
from pyswarm.manager.store.apply import Applied, Entry, decode_outcome, encode_entry
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import Internal


def write_entry(store: Store, changes: tuple[Change, ...], *, index: int, entropy: Entropy) -> None:
    """Apply changes as the entry at `index` of an unreplicated log. Raises Internal if they do not apply."""
    outcome = decode_outcome(store.apply(index, encode_entry(Entry(entropy.new_id(), 1, 1, changes))))
    if not isinstance(outcome, Applied):
        raise Internal(f"failed to rewrite the cluster state: {outcome}")
