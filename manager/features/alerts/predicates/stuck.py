"""Alerts for work that never ends: a scheduled job that hangs, and a standalone container in a restart loop (pure)."""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.units import format_duration
from pyswarm.manager.features.alerts.predicates.findings import Findings, unsampled_subjects
from pyswarm.manager.features.metrics.cron_runs import overdue_run
from pyswarm.manager.features.usage.summary import NodeSummary
from pyswarm.manager.store.snapshot import Snapshot

_RESTARTING: Final = "PyswarmContainerRestarting"


def overdue_run_alerts(snapshot: Snapshot, now: float) -> Findings:
    for service in snapshot.services():
        if (overdue := overdue_run(service)) is not None and overdue.at < now:
            name, run = service.spec.name, overdue.run
            cause = f"run {run.iteration} has been active for {format_duration((now - run.started_at) // 60 * 60)}"
            subject = Subject("service", service.id, name, service.stack)
            alert = new_alert("PyswarmCronRunOverdue", subject, cause=cause, since=overdue.at, service=name)
            remedy = f"To stop runs that take too long, this one too: `pyswarm service update --time-limit 1h {name}`."
            yield replace(alert, remedy=remedy)
        yield None


def restarting_container_alerts(
    snapshot: Snapshot, usage: Mapping[str, NodeSummary], firing: Collection[str]
) -> Findings:
    """`firing` has the keys of the alerts that continue while their node sends no sample."""
    for node in snapshot.nodes():
        summary = usage.get(node.id)
        for container in summary.restarting_containers if summary is not None else ():
            subject = Subject("container", f"{node.id}/{container.name}", container.name)
            cause = (
                f"it was restarted {container.restart_count} times, and last exited with status {container.exit_code}"
            )
            alert = new_alert(_RESTARTING, subject, cause=cause, container=container.name, node=node_name(node))
            yield replace(alert, remedy=f"Run the command on node {node_name(node)}.")
        yield None
    unsampled = {id for id, summary in usage.items() if summary.machine is None}
    yield from unsampled_subjects((_RESTARTING,), firing, node_ids=unsampled)
