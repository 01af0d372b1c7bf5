"""Translate a change of a cluster volume's record into the actions and attributes of user events (pure)."""

from collections.abc import Iterator

from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.volumes import ManagedVolume


def cluster_events(event: Event) -> Iterator[tuple[str, dict[str, str]]]:
    if not isinstance(event.object, ManagedVolume) or (new := event.object.cluster) is None:
        return
    if event.action != "update":
        yield "create" if event.action == "create" else "destroy", {"driver": "cluster"}
        return
    if not isinstance(event.old, ManagedVolume) or (old := event.old.cluster) is None:
        return
    if new.options != old.options:
        yield "update", {}
    if new.standby_node_id != old.standby_node_id:
        yield "update", {"standby.old": old.standby_node_id, "standby.new": new.standby_node_id}
    for copy in event.object.copies:
        if copy.id == old.copy_id:
            yield "retain", {"copy": copy.id, "reason": copy.reason}
    for snapshot in new.snapshots:
        if snapshot not in old.snapshots:
            yield "snapshot", {"snapshot": snapshot.id, "label": snapshot.label}
    remaining_ids = {snapshot.id for snapshot in new.snapshots} | {copy.id for copy in event.object.copies}
    for snapshot in old.snapshots:
        if snapshot.id not in remaining_ids:
            yield "discard", {"snapshot": snapshot.id, "label": snapshot.label}
    for kind in sorted(set(old.alerts) ^ set(new.alerts)):
        yield "update", {"problem.raised" if kind in new.alerts else "problem.cleared": kind}
