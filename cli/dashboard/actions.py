"""Decide which actions the dashboard offers for a service, a stack or a node, and why any are disabled (pure).

The managers enforce roles; these rules only predict their answer. What an action does, and what its dialog says of
that, comes from the library: see operations.py.
"""

import shlex
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.dashboard.records import ClusterView, RestrictionQuery, Viewer
from pyswarm.common.rules.releases import StackHistory
from pyswarm.common.specs.autoscale import manual_scaling_error
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.model.states import Availability, UpdateState
from pyswarm.proto.model.users import UserRole

ActionName = Literal[
    "scale",
    "restart",
    "rollback",
    "pause",
    "resume",
    "drain",
    "activate",
    "rollback-stack",
    "abort",
    "lock",
    "unlock",
    "maintenance-on",
    "maintenance-off",
    "backup",
    "rollback-data",
]

INPUT: Final = "{input}"
"""The placeholder in an action's command for what the user types."""

_PAUSED: Final = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)


class Action(Struct, frozen=True, kw_only=True):
    """A button and its dialog. `refusal` is why the button is disabled, or "".

    `input` names the field of the `PlanRequest` that the user fills in, and `input_label` is shown before it.
    """

    name: ActionName
    label: str
    question: str
    command: str
    target_id: str
    refusal: str = ""
    number: int = 0
    input: Literal["", "number", "text"] = ""
    input_label: str = ""

    def attributes(self) -> dict[str, str]:
        """Return the attributes of the action's `<button>`. A disabled one stays focusable, and shows its reason."""
        attributes = {"type": "button", "data-action": self.name}
        if self.refusal:
            return attributes | {"aria-disabled": "true", "title": self.refusal}
        return attributes | {
            "data-target": self.target_id,
            "data-question": self.question,
            "data-command": self.command,
            "data-number": str(self.number),
            "data-input": self.input,
            "data-input-label": self.input_label,
        }


def service_actions(view: ClusterView, service: Service) -> list[Action]:
    """Return the actions that apply to the service in its current state. The page needs a `RestrictionQuery`."""
    spec, state = service.spec, service.update_status.state
    denied_reason = write_refusal(view.viewer) or view.outage
    restriction = denied_reason or view.result(RestrictionQuery(service.id)).value or ""

    def action(name: ActionName, label: str, subcommand: str, refusal: str, *, verb: str = "") -> Action:
        return Action(
            name=name,
            label=label,
            question=f"{verb or label} {spec.name} on {view.name}?",
            command=f"{view.command} service {subcommand} {shlex.quote(spec.name)}",
            target_id=service.id,
            refusal=refusal,
        )

    actions = []
    if spec.mode.replicated is not None:
        autoscaled = f"The service is autoscaled. {manual_scaling_error(spec).remedy}" if spec.autoscale else ""
        scale, replicas = action("scale", "Scale", "scale", denied_reason or autoscaled), spec.mode.replicated.replicas
        actions.append(
            replace(scale, command=f"{scale.command}={INPUT}", number=replicas, input="number", input_label="Replicas")
        )

    no_previous_spec = "" if service.previous_spec else "There is no previous spec."
    actions.append(action("restart", "Restart", "restart", denied_reason))
    actions.append(action("rollback", "Roll back", "rollback", restriction or no_previous_spec))
    if state in _PAUSED:
        actions.append(action("resume", "Resume update", "update --resume", restriction, verb="Resume the update of"))
    elif state.is_in_progress:
        actions.append(action("pause", "Pause update", "update --pause", restriction, verb="Pause the update of"))
    return actions


def stack_actions(view: ClusterView, stack: str, history: StackHistory) -> list[Action]:
    rollback = stack_rollback(view, stack, history, history.rollback_target)
    if not history.rollback_target:
        rollback = replace(rollback, refusal="No earlier release has worked and differs from this one.")

    if history.lock is not None:
        return [rollback, _stack_action(view, "unlock", stack, f"Unlock stack {stack}", "unlock STACK")]
    lock = _stack_action(view, "lock", stack, f"Lock stack {stack}", f"lock --reason {INPUT} STACK")
    return [rollback, replace(lock, input="text", input_label="Reason")]


def maintenance_action(view: ClusterView, stack: str, *, is_in_maintenance: bool) -> Action:
    if is_in_maintenance:
        question = f"End the maintenance of stack {stack}"
        return replace(
            _stack_action(view, "maintenance-off", stack, question, "maintenance off STACK"), label="End maintenance"
        )
    question, arguments = f"Show a maintenance page for stack {stack}", f"maintenance on --message {INPUT} STACK"
    action = _stack_action(view, "maintenance-on", stack, question, arguments)
    return replace(action, label="Start maintenance", input="text", input_label="Message for visitors")


def backup_action(view: ClusterView, stack: str) -> Action:
    return replace(_stack_action(view, "backup", stack, f"Back up stack {stack}", "backup STACK"), label="Back up")


def stack_rollback(view: ClusterView, stack: str, history: StackHistory, release: int) -> Action:
    question = f"Return stack {stack} to release {release}"
    action = _stack_action(view, "rollback-stack", stack, question, f"rollback --to {release} STACK")
    is_locked_out = history.lock is not None and history.lock.user != view.viewer.name
    refusal = action.refusal or ("Another user has locked the stack." if is_locked_out else "")
    return replace(action, label="Roll back", number=release, refusal=refusal)


def data_rollbacks(view: ClusterView, stack: str, history: StackHistory, release: int) -> list[Action]:
    """Return the rollback with data, if a restore point was taken while the release ran."""
    points = (status.point for status in history.releases if status.point is not None and status.stage)
    if not any(point.release == release and point.covered for point in points):
        return []
    question, arguments = (
        f"Return stack {stack} and its data to release {release}",
        f"rollback --with-data --to {release} STACK",
    )
    action = _stack_action(view, "rollback-data", stack, question, arguments)
    refusal = stack_rollback(view, stack, history, release).refusal
    return [replace(action, label="Roll back with data", number=release, refusal=refusal)]


def abort_action(view: ClusterView, stack: str, release: int) -> Action:
    action = _stack_action(view, "abort", stack, f"Abort release {release} of stack {stack}", f"abort STACK {release}")
    return replace(action, number=release)


def _stack_action(view: ClusterView, name: ActionName, stack: str, question: str, arguments: str) -> Action:
    return Action(
        name=name,
        label=name.title(),
        question=f"{question} on {view.name}?",
        command=f"{view.command} stack {arguments.replace('STACK', shlex.quote(stack))}",
        target_id=stack,
        refusal=write_refusal(view.viewer) or view.outage,
    )


def node_actions(view: ClusterView, node: Node) -> list[Action]:
    """Return the actions that would change the node's availability."""
    hostname = node.description.hostname or node.id
    is_unique = sum(hostname in (other.description.hostname, other.spec.name) for other in view.nodes.values()) == 1
    scope_refusal = "A user who is limited to stacks may not change nodes." if view.viewer.stacks else ""
    choices: list[tuple[ActionName, Availability]] = [("drain", Availability.DRAIN), ("activate", Availability.ACTIVE)]
    return [
        Action(
            name=name,
            label=name.title(),
            question=f"{name.title()} {hostname} on {view.name}?",
            command=f"{view.command} node update --availability {availability.name.lower()} "
            + shlex.quote(hostname if is_unique else node.id),
            target_id=node.id,
            refusal=write_refusal(view.viewer) or scope_refusal or view.outage,
        )
        for name, availability in choices
        if node.spec.availability is not availability
    ]


def terminal_refusal(view: ClusterView, service_id: str) -> str:
    """Return why the viewer may not open a terminal in the service's tasks, or ""."""
    return write_refusal(view.viewer) or view.result(RestrictionQuery(service_id)).value or ""


def write_refusal(viewer: Viewer) -> str:
    """Return why the viewer may not change anything or open a terminal, or ""."""
    if viewer.is_read_only:
        return "The dashboard was started with --read-only."
    if viewer.role < UserRole.OPERATOR:
        return f"This needs an operator, and {viewer.name} is a viewer."
    return ""
