"""Give a reason code to each state that an earlier release has stored with only a message (pure).

The patterns are the sentences of those releases, so they do not follow the catalogue in proto/model/reasons.py. They
capture only the arguments that code reads. The others stay blank, since users are shown the stored message.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.reasons import NUMBER_ARGUMENTS, ReasonCode, StateReason
from pyswarm.proto.model.volumes import ManagedVolume

_Patterns = Mapping[ReasonCode, re.Pattern[str]]


def store_reason_codes(snapshot: Snapshot) -> Iterator[Update]:
    for task in snapshot.tasks():
        if (coded_task := with_task_codes(task)) != task:
            yield Update(coded_task)
    for service in snapshot.services():
        if (coded_service := _with_update_code(service)) != service:
            yield Update(coded_service)
    for node in snapshot.nodes():
        if (coded_node := _with_node_code(node)) != node:
            yield Update(coded_node)
    for volume in snapshot.all(ManagedVolume):
        if (coded_volume := _with_copy_codes(volume)) != volume:
            yield Update(coded_volume)


def with_task_codes(task: Task) -> Task:
    status = task.status
    text, patterns = (status.err, _TASK_ERRORS) if status.err else (status.message, _TASK_MESSAGES)
    return replace(
        task,
        status=replace(status, reason=status.reason or _parse(text, patterns)),
        stop_reason=task.stop_reason or _parse(task.stop_why, _STOPS),
    )


def _with_update_code(service: Service) -> Service:
    status = service.update_status
    return replace(service, update_status=replace(status, reason=status.reason or _parse(status.message, _UPDATES)))


def _with_node_code(node: Node) -> Node:
    status = node.status
    return replace(node, status=replace(status, reason=status.reason or _parse(status.message, _NODES)))


def _with_copy_codes(volume: ManagedVolume) -> ManagedVolume:
    copies = (replace(copy, origin=copy.origin or _parse(copy.reason, _COPIES)) for copy in volume.copies)
    return replace(volume, copies=tuple(copies))


def _parse(text: str, patterns: _Patterns) -> StateReason | None:
    for code, pattern in patterns.items() if text else ():
        if match := pattern.match(text):
            unused = {name: "0" if name in NUMBER_ARGUMENTS else "" for name in code.parameters}
            return StateReason(code.value, unused | match.groupdict())
    return None


_TASK_ERRORS: Final[_Patterns] = {
    ReasonCode.NO_SUITABLE_NODE: re.compile(r"no suitable node \((?P<refusals>.*?)\)?\Z", re.S),
    ReasonCode.NO_ADDRESS: re.compile(r"no address is left on network (?P<network>\S*)"),
    ReasonCode.DATA_NODE: re.compile(r"waits for node (?P<node>[^,]*),"),
    ReasonCode.VOLUME_REPORTS: re.compile(r"waits for the operation on volume \S*: the cluster was restored"),
    ReasonCode.VOLUME_OPERATION: re.compile(r"waits for the operation on volume "),
    ReasonCode.CHECK_FAILS: re.compile(r"its \w+ check fails: (?P<output>.*)", re.S),
    ReasonCode.UNHEALTHY: re.compile(r"task: unhealthy container: (?P<output>.*)", re.S),
    ReasonCode.CONTAINER_ERROR: re.compile(r"(?P<cause>the machine went down .*)"),
}


_TASK_MESSAGES: Final[_Patterns] = {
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


_STOPS: Final[_Patterns] = {ReasonCode.STOPPED_FOR_VOLUME: re.compile("held by a volume operation: ")}


_UPDATES: Final[_Patterns] = {
    ReasonCode.UPDATE_PHASE: re.compile(r"(?P<kind>update|rollback) (?P<phase>in progress|completed)\Z"),
    ReasonCode.UPDATE_BLOCKED: re.compile("waiting to replace a running task: "),
    ReasonCode.UPDATE_RETRYING: re.compile("waiting for a new task to run"),
    ReasonCode.TASKS_VIOLATE_SPEC: re.compile("no task had to be replaced; (?P<violations>.*)", re.S),
}


_NODES: Final[_Patterns] = {
    ReasonCode.SILENT: re.compile(
        r"no heartbeat; not marked down yet, because the cause may be overload or the network\Z"
    ),
    ReasonCode.NOT_REMOVED: re.compile("(?P<status>.*?); not removed: ", re.S),
}


_COPIES: Final[_Patterns] = {
    ReasonCode.MOVED: re.compile("moved to node (?P<node>.*)", re.S),
    ReasonCode.RESTORED: re.compile("restored on node (?P<node>.*)", re.S),
    ReasonCode.FAILED_OVER: re.compile("failed over to node (?P<node>.*)", re.S),
}
