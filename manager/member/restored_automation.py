"""Stop what a restored cluster would do unattended, because it may be a rehearsal beside the original (pure)."""

from typing import Any

import msgspec
from msgspec.structs import replace

from pyswarm.manager.core.tasks.node_reboots import current_operation
from pyswarm.manager.features.alerts.destinations import pause_destinations
from pyswarm.manager.features.reboots.requests import cancel, set_window
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.notifications import Destination
from pyswarm.proto.model.reboots import REBOOTS_ID, Reboots


def pause_automation(snapshot: Snapshot, *, now: float) -> Plan:
    """Pause the destinations and the floating address, cancel a rolling reboot, and remove the reboot window."""
    plan = pause_destinations(snapshot, now=now)
    if snapshot.cluster is not None and snapshot.cluster.floating_address:
        plan += Plan((Update(replace(snapshot.cluster, is_floating_address_paused=True)),))
    if current_operation(snapshot) is None:
        return plan + set_window(snapshot, None)
    for change in cancel(snapshot, now=now).changes:
        if isinstance(change, Update) and isinstance(change.object, Reboots):
            plan += Plan((Update(replace(change.object, window=None)),))
        else:
            plan += Plan((change,))
    return plan


def automation_in_use(snapshot: Snapshot) -> dict[str, Any]:
    """Return, as JSON, what an admin has to resume after `pause_automation`."""
    reboots = snapshot.find(Reboots, REBOOTS_ID) or Reboots(REBOOTS_ID)
    return {
        "destinations": sorted(destination.id for destination in snapshot.all(Destination)),
        "floating_address": "" if snapshot.cluster is None else snapshot.cluster.floating_address,
        "reboot_window": msgspec.to_builtins(reboots.window),
    }
