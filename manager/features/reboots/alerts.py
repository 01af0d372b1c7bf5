"""The alerts about reboots: an operation that stopped, and a node that has needed a reboot for long (pure)."""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import CLUSTER, Subject, new_alert
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.core.tasks.node_reboots import current_operation
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.reboots import RebootState


def reboot_alerts(snapshot: Snapshot, now: float) -> Iterator[Alert]:
    operation = current_operation(snapshot)
    if operation is not None and operation.state is RebootState.STOPPED and (step := operation.step) is not None:
        alert = new_alert(
            "PyswarmRebootStopped", CLUSTER, cause=operation.message, since=step.since, node=step.hostname
        )
        yield replace(alert, remedy=operation.remedy)
    for node in snapshot.nodes():
        if (reason := node.description.reboot_reason) and not is_lost(node):
            name, since = node_name(node), min(node.description.reboot_required_since, now)
            subject = Subject("node", node.id, name)
            yield new_alert("PyswarmRebootOverdue", subject, cause=reason, since=since, node=name, node_id=node.id)
