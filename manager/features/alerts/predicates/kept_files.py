"""The alert about kept files, from the nodes' samples: one for each service, which names its newest files (pure)."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.kept_files import ABANDONED, describe_kept
from pyswarm.manager.features.alerts.predicates.findings import Findings, Unknown
from pyswarm.manager.features.usage.summary import NodeSummary
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.v1.usage_pb2 import MISSING_REASON_PENDING

_RULE: Final = "PyswarmFilesKept"
_REMEDY: Final = "Copy what you need with `pyswarm data restore ID`. `pyswarm data rm ID` ends this alert."
_ABANDONED_REMEDY: Final = (
    "Fetch them with `pyswarm data restore ID`, mount a volume on their directory so that they stay, and put them "
    "there with `pyswarm service cp`. `pyswarm data rm ID` ends this alert."
)


def kept_file_alerts(snapshot: Snapshot, usage: Mapping[str, NodeSummary]) -> Findings:
    sets = [(kept, node) for node in snapshot.nodes() if node.id in usage for kept in usage[node.id].kept_files]
    newest = {kept.service: (kept, node) for kept, node in sorted(sets, key=lambda each: each[0].kept_at)}
    for service, (kept, node) in newest.items():
        # The stack is a label of the container, which must not direct the alert to another stack's users.
        subject = Subject("files", service, service, kept.stack if service.startswith(f"{kept.stack}_") else "")
        alert = new_alert(_RULE, subject, node=node_name(node), service=service, what=describe_kept(kept))
        yield replace(alert, remedy=_ABANDONED_REMEDY if kept.reason == ABANDONED else _REMEDY)
    if any(summary.missing_reason == MISSING_REASON_PENDING for summary in usage.values()):
        yield Unknown(_RULE)
