"""Read the reason of a state (pure). This is the only module that parses a state's message text.

A state lacks a reason code if an older manager or agent wrote it, or if not all managers were upgraded yet. Its
reason is then derived from the sentences of the releases up to stored format 3. Those patterns are frozen: they do not
follow the catalogue in `proto/model/reasons.py`, and new codes need no pattern. They capture only the arguments in use.
"""

import re
from collections.abc import Callable, Mapping
from functools import cache
from typing import TYPE_CHECKING, Final

from pyswarm.proto.model.objects import NodeStatus, Task, TaskStatus, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode, StateReason

if TYPE_CHECKING:
    from pyswarm.proto.model.volumes import VolumeCopy

_NO_REASON: Final = StateReason()

_Patterns = Mapping[ReasonCode, re.Pattern[str]]
"""Compiled on first use, because most commands need few or none of them."""


def task_reason(status: TaskStatus) -> StateReason:
    """Return the reason for the task's error if it has one, or else for its message. The code is "" if unknown."""
    if status.err:
        return _reason(status.reason, status.err, _task_errors)
    return _reason(status.reason, status.message, _task_messages)


def stop_reason(task: Task) -> StateReason:
    return _reason(task.stop_reason, task.stop_why, _stops)


def update_reason(status: UpdateStatus) -> StateReason:
    return _reason(status.reason, status.message, _updates)


def node_reason(status: NodeStatus) -> StateReason:
    return _reason(status.reason, status.message, _nodes)


def copy_origin(copy: "VolumeCopy") -> StateReason:
    """Return the operation after which this copy stopped being the active one. The code is "" if it never was."""
    return _reason(copy.origin, copy.reason, _copies)


@cache
def object_name_pattern() -> re.Pattern[str]:
    """Return the pattern that finds the names of other objects in the text of old records and of old agents."""
    return re.compile(
        r"\b(?:(?:by|of) (?:the following )?services?:?|in use by (?:networks?|tasks?|containers?)|belongs to stack"
        r"|subnet of network|overlaps that of|service(?= [\w-]++ may still write)"
        r"|not removed: it has (?:cluster )?volume)"
        r" (?P<names>[\w-]++(?:(?:\.|, (?!which\b|and\b))[\w-]++)*)"
    )


def _reason(stored: StateReason | None, text: str, patterns: Callable[[], _Patterns]) -> StateReason:
    if stored is not None and stored.is_known:
        return stored
    for code, pattern in patterns().items() if text else ():
        if match := pattern.match(text):
            return StateReason(code.value, match.groupdict())
    return _NO_REASON


@cache
def _task_errors() -> _Patterns:
    return {
        ReasonCode.NO_SUITABLE_NODE: re.compile(r"no suitable node \((?P<refusals>.*?)\)?\Z", re.S),
        ReasonCode.NO_ADDRESS: re.compile(r"no address is left on network (?P<network>\S*)"),
        ReasonCode.DATA_NODE: re.compile(r"waits for node (?P<node>[^,]*),"),
        ReasonCode.VOLUME_REPORTS: re.compile(r"waits for the operation on volume \S*: the cluster was restored"),
        ReasonCode.VOLUME_OPERATION: re.compile(r"waits for the operation on volume "),
        ReasonCode.CHECK_FAILS: re.compile(r"its \w+ check fails: (?P<output>.*)", re.S),
        ReasonCode.UNHEALTHY: re.compile(r"task: unhealthy container: (?P<output>.*)", re.S),
        ReasonCode.CONTAINER_ERROR: re.compile(r"(?P<cause>the machine went down .*)"),
    }


@cache
def _task_messages() -> _Patterns:
    return {
        ReasonCode.PULLING: re.compile(
            r"preparing: pulling (?P<image>\S+): (?P<current>[0-9]{1,18}) of (?P<total>[0-9]{1,18}) "
            r"(?P<unit>MB|kB)(?P<source>.*)",
            re.S,
        ),
        ReasonCode.UNPACKING: re.compile(r"preparing: unpacking (?P<image>\S+): layer (?P<layer>[0-9]{1,18})"),
        ReasonCode.LOST_VOLUMES: re.compile(
            r"preparing: waits for lost volume (?P<volumes>[^:]*): node (?P<node>\S*) no longer has "
            r"the data; .pyswarm why (?P<service>[^`]*)",
            re.S,
        ),
        ReasonCode.WAITING_FOR_CHECK: re.compile(
            r"(?:preparing|starting|stopping): (?P<what>.*?); last output: (?P<output>.*)", re.S
        ),
        ReasonCode.WAITING: re.compile(r"(?:preparing|starting|stopping): (?P<what>.*)", re.S),
        ReasonCode.NOT_READY: re.compile(r"not ready(?:: )?(?P<output>.*)", re.S),
        ReasonCode.IMAGE_FALLBACK: re.compile(r"started; on its image's way here: (?P<remark>.*)", re.S),
    }


@cache
def _stops() -> _Patterns:
    return {ReasonCode.STOPPED_FOR_VOLUME: re.compile("held by a volume operation: ")}


@cache
def _updates() -> _Patterns:
    return {
        ReasonCode.UPDATE_PHASE: re.compile(r"(?P<kind>update|rollback) (?P<phase>in progress|completed)\Z"),
        ReasonCode.UPDATE_BLOCKED: re.compile("waiting to replace a running task: "),
        ReasonCode.UPDATE_RETRYING: re.compile("waiting for a new task to run"),
        ReasonCode.TASKS_VIOLATE_SPEC: re.compile("no task had to be replaced; (?P<violations>.*)", re.S),
    }


@cache
def _nodes() -> _Patterns:
    return {
        ReasonCode.SILENT: re.compile(
            r"no heartbeat; not marked down yet, because the cause may be overload or the network\Z"
        ),
        ReasonCode.NOT_REMOVED: re.compile("(?P<status>.*?); not removed: ", re.S),
    }


@cache
def _copies() -> _Patterns:
    return {
        ReasonCode.MOVED: re.compile("moved to node (?P<node>.*)", re.S),
        ReasonCode.RESTORED: re.compile("restored on node (?P<node>.*)", re.S),
        ReasonCode.FAILED_OVER: re.compile("failed over to node (?P<node>.*)", re.S),
    }
