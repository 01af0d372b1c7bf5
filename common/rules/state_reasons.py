"""Read the reason of a state (pure). This is the only module that looks at the text of one.

A state has only text if an older manager or agent wrote it, or if it was written before all managers were upgraded. Its
reason is then derived from the sentences of the releases up to stored format 3. Those patterns are frozen: they do not
follow the catalogue in `proto/model/reasons.py`, and a new code needs none. They capture the arguments that code reads.
"""

import re
from collections.abc import Mapping
from typing import Final

from pyswarm.proto.model.objects import NodeStatus, Task, TaskStatus, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode, StateReason
from pyswarm.proto.model.volumes import VolumeCopy

NAMING_PHRASES: Final = (
    r"\b(?:(?:by|of) (?:the following )?services?:?|in use by (?:networks?|tasks?|containers?)|belongs to stack"
    r"|subnet of network|overlaps that of|service(?= [\w-]++ may still write)|not removed: it has (?:cluster )?volume)"
    r" (?P<names>[\w-]++(?:(?:\.|, (?!which\b|and\b))[\w-]++)*)"
)
"""Finds the names of other objects in text that comes without arguments."""

_NO_REASON: Final = StateReason()

_TASK_ERRORS: Final = {
    ReasonCode.NO_SUITABLE_NODE: r"no suitable node \((?P<refusals>.*?)\)?\Z",
    ReasonCode.NO_ADDRESS: r"no address is left on network (?P<network>\S*)",
    ReasonCode.DATA_NODE: r"waits for node (?P<node>[^,]*),",
    ReasonCode.VOLUME_REPORTS: r"waits for the operation on volume \S*: the cluster was restored",
    ReasonCode.VOLUME_OPERATION: r"waits for the operation on volume ",
    ReasonCode.CHECK_FAILS: r"its \w+ check fails: (?P<output>.*)",
    ReasonCode.UNHEALTHY: r"task: unhealthy container: (?P<output>.*)",
}
_TASK_MESSAGES: Final = {
    ReasonCode.PULLING: r"preparing: pulling (?P<image>\S+): (?P<current>[0-9]{1,18}) of (?P<total>[0-9]{1,18}) "
    r"(?P<unit>MB|kB)(?P<source>.*)",
    ReasonCode.UNPACKING: r"preparing: unpacking (?P<image>\S+): layer (?P<layer>[0-9]{1,18})",
    ReasonCode.LOST_VOLUMES: r"preparing: waits for lost volume (?P<volumes>[^:]*): node (?P<node>\S*) no longer has "
    r"the data; `pyswarm why (?P<service>[^`]*)`",
    ReasonCode.WAITING_FOR_CHECK: r"(?:preparing|starting|stopping): (?P<what>.*?); last output: (?P<output>.*)",
    ReasonCode.WAITING: r"(?:preparing|starting|stopping): (?P<what>.*)",
    ReasonCode.NOT_READY: r"not ready(?:: )?(?P<output>.*)",
    ReasonCode.IMAGE_FALLBACK: r"started; on its image's way here: (?P<remark>.*)",
}
_STOPS: Final = {ReasonCode.STOPPED_FOR_VOLUME: "held by a volume operation: "}
_UPDATES: Final = {
    ReasonCode.UPDATE_PHASE: r"(?P<kind>update|rollback) (?P<phase>in progress|completed)\Z",
    ReasonCode.UPDATE_BLOCKED: "waiting to replace a running task: ",
    ReasonCode.UPDATE_RETRYING: "waiting for a new task to run",
    ReasonCode.TASKS_VIOLATE_SPEC: "no task had to be replaced; (?P<violations>.*)",
}
_NODES: Final = {
    ReasonCode.SILENT: r"no heartbeat; not marked down yet, because the cause may be overload or the network\Z",
    ReasonCode.NOT_REMOVED: "(?P<status>.*?); not removed: ",
}
_COPIES: Final = {
    ReasonCode.MOVED: "moved to node (?P<node>.*)",
    ReasonCode.RESTORED: "restored on node (?P<node>.*)",
    ReasonCode.FAILED_OVER: "failed over to node (?P<node>.*)",
}


def task_reason(status: TaskStatus) -> StateReason:
    """Return the reason of the task's error, or without an error that of its message. Its code is "" if it has none."""
    if status.err:
        return _reason(status.reason, status.err, _TASK_ERRORS)
    return _reason(status.reason, status.message, _TASK_MESSAGES)


def stop_reason(task: Task) -> StateReason:
    return _reason(task.stop_reason, task.stop_why, _STOPS)


def update_reason(status: UpdateStatus) -> StateReason:
    return _reason(status.reason, status.message, _UPDATES)


def node_reason(status: NodeStatus) -> StateReason:
    return _reason(status.reason, status.message, _NODES)


def copy_origin(copy: VolumeCopy) -> StateReason:
    """Return what replaced a copy that once was the volume. The code is "" for other copies."""
    return _reason(copy.origin, copy.reason, _COPIES)


def _reason(stored: StateReason | None, text: str, patterns: Mapping[ReasonCode, str]) -> StateReason:
    if stored is not None and stored.is_known:
        return stored
    for code, pattern in patterns.items() if text else ():
        if match := re.match(pattern, text, re.DOTALL):
            return StateReason(code.value, match.groupdict())
    return _NO_REASON
