"""Why a task, an update, a node or a volume copy is in its state: a code, its arguments and the sentence for them.

Code branches on `StateReason.code`, never on the sentence. A state stores the sentence too, for users and Docker's
API. Text that no code reads needs no entry here. See docs/contributing/decisions/reason-codes.md.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from functools import cached_property
from typing import Final, Self

from pyswarm.proto.model.strict import Struct

NUMBER_ARGUMENTS: Final = frozenset({"current", "total", "layer"})
"""The arguments that are whole numbers. All others are text."""

OWNER_ARGUMENT: Final = "owner"
"""The argument that names a service or a volume, possibly of another stack. Users outside that stack do not see it."""

NAME_ARGUMENTS: Final = (OWNER_ARGUMENT, "other_owner")
"""The arguments that are hidden in a quoted sentence. Only sentences that are never stored as a reason have both."""


class ReasonCode(StrEnum):
    """Each code with its sentence. Codes and the names of their arguments are stored, so they never change."""

    sentence: str

    # Why a task is pending or was stopped
    NO_SUITABLE_NODE = "no-suitable-node", "no suitable node ({refusals})"
    NO_ADDRESS = "no-address", "no address is left on network {network} ({capacity})"
    DATA_NODE = "data-node", "waits for node {node}, which has {data}"
    VOLUME_OPERATION = "volume-operation", "waits for the operation on volume {volume}, which {activity}"
    VOLUME_REPORTS = (
        "volume-reports",
        "waits for the operation on volume {volume}: the cluster was restored, and nodes have yet to report their "
        "volumes",
    )
    WRITER = "writer", "waits for {storage}: a task of service {owner} {activity}"
    WRITER_DOWN = (
        "writer-down",
        "waits for {storage}: service {owner} may still write it on node {node}, which is down; once that machine is "
        "off for good, run `pyswarm node rm --force {node}`",
    )
    EXCLUSIVE_MOUNT = "exclusive-mount", "exclusive {storage} in use by service {owner}"  # only quoted in refusals
    SHARED_VOLUMES = "shared-volumes", "service {owner} shares its volumes: {refusal}"  # only quoted in refusals
    STOPPED_FOR_VOLUME = "stopped-for-volume", "held by a volume operation: volume {volume} {activity}"
    NODE_DOWN = "node-down", "node {node} is down (index {index})"
    SERVICE_STOPPED = "service-stopped", "its service was stopped"
    MANAGERS_RESTORED = "managers-restored", "the managers were restored from a state that is older than its data"
    TIME_LIMIT = "time-limit", "its run exceeded the time limit of {limit}"

    # What an agent reports about a task
    WAITING = "waiting", "{what}"
    WAITING_FOR_CHECK = "waiting-for-check", "{what}; last output: {output}"
    PULLING = "pulling", "pulling {image}: {current} of {total} {unit}{source}"
    UNPACKING = "unpacking", "unpacking {image}: layer {layer}"
    LOST_VOLUMES = (
        "lost-volumes",
        "waits for lost volume {volumes}: node {node} no longer has the data; `pyswarm why {service}` lists the ways "
        "to continue, safest first",
    )
    HOST_FOLDER = (
        "host-folder",
        "waits for host folder {path}, which is {state} on node {node}; `pyswarm why {service}` lists the ways to "
        "continue, safest first",
    )
    CHECK_FAILS = "check-fails", "its {kind} check fails: {output}"
    NOT_READY = "not-ready", "not ready: {output}"
    UNHEALTHY = "unhealthy", "task: unhealthy container: {output}"
    CONTAINER_ERROR = "container-error", "{cause}"  # it could not start, or its machine went down
    HOOK_FAILED = "hook-failed", "post_start hook {hook} {outcome}; its output: {output}"
    IMAGE_FALLBACK = "image-fallback", "started; on its image's way here: {remark}"
    SUBNET_OVERLAP = (  # only quoted, in errors and in a node's network problems
        "subnet-overlap",
        "the subnet of network {owner} overlaps that of {other_owner}, which has containers on this node",
    )

    # Updates
    UPDATE_PHASE = "update-phase", "{kind} {phase}"
    UPDATE_BLOCKED = "update-blocked", "waiting to replace a running task: {cause}"
    UPDATE_RETRYING = (
        "update-retrying",
        "waiting for a new task to run for {seconds} s; retrying {slots} after: {cause}",
    )
    TASKS_VIOLATE_SPEC = "tasks-violate-spec", "no task had to be replaced; {violations}"

    # Nodes
    SILENT = "silent", "no heartbeat; not marked down yet, because the cause may be overload or the network"
    NOT_REMOVED = "not-removed", "{status}; not removed: {cause}"
    NOT_REMOVED_WITH_DATA = "not-removed-with-data", "{status}; not removed: it has {kind} {owner}"

    # What replaced a copy of a volume
    MOVED = "moved", "moved to node {node}"
    RESTORED = "restored", "restored on node {node}"
    REPLACED_IN_PLACE = "replaced-in-place", "replaced by a restore"
    FAILED_OVER = "failed-over", "failed over to node {node}"

    def __new__(cls, code: str, sentence: str = "") -> Self:
        member = str.__new__(cls, code)
        member._value_, member.sentence = code, sentence
        return member

    @cached_property
    def parameters(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(re.findall(r"\{(\w+)\}", self.sentence)))

    def of(self, **args: str | int) -> "StateReason":
        assert args.keys() == set(self.parameters), f"the reason {self} takes {self.parameters}"
        return StateReason(self.value, {name: str(args[name]) for name in self.parameters})


_CODES: Final[Mapping[str, ReasonCode]] = {code.value: code for code in ReasonCode}

WAIT_CODES: Final = frozenset(
    {
        ReasonCode.WAITING,
        ReasonCode.WAITING_FOR_CHECK,
        ReasonCode.PULLING,
        ReasonCode.UNPACKING,
        ReasonCode.LOST_VOLUMES,
    }
)
"""The reasons that follow the phase in a task's message: `preparing: pulling web:1: 120 of 260 MB`."""

AGENT_CODES: Final = WAIT_CODES.union(
    (
        ReasonCode.CHECK_FAILS,
        ReasonCode.NOT_READY,
        ReasonCode.UNHEALTHY,
        ReasonCode.CONTAINER_ERROR,
        ReasonCode.IMAGE_FALLBACK,
        ReasonCode.WRITER,
        ReasonCode.HOST_FOLDER,
    )
)


class StateReason(Struct, frozen=True, omit_defaults=True, gc=False):
    """`str()` gives the sentence. `code` is not an enum on the wire, because a newer peer may know more codes."""

    code: str = ""
    args: Mapping[str, str] = {}

    def __str__(self) -> str:
        return _CODES[self.code].sentence.format_map(self.args) if self.is_known else self.code

    @property
    def is_known(self) -> bool:
        """Whether this version has the code, and all its arguments are present and valid."""
        return self.code in _CODES and all(
            name in self.args and (name not in NUMBER_ARGUMENTS or re.fullmatch("[0-9]{1,18}", self.args[name]))
            for name in _CODES[self.code].parameters
        )


Why = StateReason | str
"""A reason, or text that no code reads. `str()` gives the sentence in both cases."""


def known_reason(reason: StateReason | None) -> StateReason:
    """Return a state's reason for reading. Its code is "" if the state has none, or one that this version lacks."""
    return reason if reason is not None and reason.is_known else StateReason()


def structured(why: Why | None) -> StateReason | None:
    """Return what is stored beside the sentence: None for plain text."""
    return why if isinstance(why, StateReason) else None


def as_wait(why: Why) -> StateReason:
    return why if isinstance(why, StateReason) else ReasonCode.WAITING.of(what=why)
