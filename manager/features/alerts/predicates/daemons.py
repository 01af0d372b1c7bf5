"""Alerts for a daemon that uses too much memory or too many open files (pure)."""

from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import OPEN_FILES_RATIO_MAX, Subject, new_alert
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.units import format_bytes
from pyswarm.manager.features.alerts.predicates.findings import Findings, node_down_key, unsampled_subjects
from pyswarm.manager.features.usage.samples import daemon_memory_threshold
from pyswarm.manager.features.usage.summary import NodeSummary
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1.usage_pb2 import DaemonUsage

_MEMORY, _OPEN_FILES = "PyswarmDaemonMemoryHigh", "PyswarmDaemonOpenFilesHigh"


def daemon_alerts(snapshot: Snapshot, usage: Mapping[str, NodeSummary], firing: Collection[str]) -> Findings:
    unsampled = set()
    for node in snapshot.nodes():
        machine = usage[node.id].machine if node.id in usage else None
        if machine is None or not machine.daemons:
            unsampled.add(node.id)
        else:
            threshold_bytes = daemon_memory_threshold(node)
            for daemon in machine.daemons:
                yield from _alerts(node, daemon, threshold_bytes)
        yield None
    yield from unsampled_subjects((_MEMORY, _OPEN_FILES), firing, node_ids=unsampled)


def _alerts(node: Node, daemon: DaemonUsage, threshold_bytes: int) -> Iterator[Alert]:
    causes = {}
    if daemon.memory_bytes > threshold_bytes:
        causes[_MEMORY] = f"it uses {format_bytes(daemon.memory_bytes)}, more than {format_bytes(threshold_bytes)}"
    if daemon.open_files > OPEN_FILES_RATIO_MAX * daemon.open_files_limit:
        causes[_OPEN_FILES] = f"it has {daemon.open_files:,} of {daemon.open_files_limit:,}"
    for rule, cause in causes.items():
        name = node_name(node)
        subject = Subject("daemon", f"{node.id}/{daemon.name}", f"{daemon.name} on {name}")
        alert = new_alert(rule, subject, cause=cause, daemon=daemon.name, node=name, node_id=node.id)
        setting = (
            "`memory` under `[reserve]` in its config.toml" if rule == _MEMORY else "`LimitNOFILE` of pyswarmd.service"
        )
        remedy = (
            f"If the figure follows the node's load, raise {setting}. If it only grows, report a bug, "
            f"and restart the node meanwhile: `pyswarm node reboot {node.id}`."
        )
        yield replace(alert, remedy=remedy, caused_by=node_down_key(node.id))
