"""Alert when the floating address is paused, or has no holder, several, a conflict or a failed hook (pure)."""

from collections.abc import Iterator

from pyswarm.common.alerts.catalogue import CLUSTER, new_alert
from pyswarm.common.rules.floating_address import floating_problem
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert


def floating_address_alerts(snapshot: Snapshot, _now: float) -> Iterator[Alert]:
    address = snapshot.cluster.floating_address if snapshot.cluster is not None else ""
    if snapshot.cluster is not None and snapshot.cluster.is_floating_address_paused:
        cause = (
            "the cluster was restored from a backup, so new nodes do not take the address. "
            f"Unless the original cluster still runs, run `pyswarm update --floating-address {address}`."
        )
        yield new_alert("PyswarmFloatingAddressFailed", CLUSTER, cause=cause, address=address)
    elif address and (problem := floating_problem(address, snapshot.nodes())) is not None:
        cause = f"{problem.message}. {problem.remedy}"
        yield new_alert("PyswarmFloatingAddressFailed", CLUSTER, cause=cause, address=address)
