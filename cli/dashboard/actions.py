"""Decide which actions the dashboard offers for a service, a stack or a node, and why any are disabled (pure).

The managers enforce roles; these rules only predict their answer. perform.py carries out the actions.
"""

import shlex
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from pyswarm.cli.dashboard.records import ClusterView, RestrictionQuery, Viewer
from pyswarm.common.specs.autoscale import manual_scaling_error
from pyswarm.common.specs.differences import differences
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.model.states import Availability, UpdateState
from pyswarm.proto.model.users import UserRole

ActionName = Literal["scale", "restart", "rollback", "pause", "resume", "drain", "activate", "rollback-stack"]

REPLICAS: Final = "{replicas}"
"""The placeholder for the number that the user types, in the command line shown for `scale`."""

_CHANGES_MAX: Final = 100
_PAUSED: Final = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)


class _Text(NamedTuple):
    label: str
    verb: str
    subcommand: str
    effect: str


_SERVICE_TEXTS: Final[Mapping[ActionName, _Text]] = {
    "scale": _Text("Scale", "Scale", "scale", "Tasks are started or stopped until this many run."),
    "restart": _Text(
        "Restart", "Restart", "update --force --no-resolve-image", "All tasks are replaced, as in a rolling update."
    ),
    "rollback": _Text(
        "Roll back", "Roll back", "rollback", "The previous spec is restored, and tasks that differ are replaced."
    ),
    "pause": _Text(
        "Pause update", "Pause the update of", "update --pause", "No more tasks are replaced until it is resumed."
    ),
    "resume": _Text("Resume update", "Resume the update of", "update --resume", "The remaining tasks are replaced."),
}


class Action(Struct, frozen=True, kw_only=True):
    """A button and its confirmation dialog. `refusal` is why the button is disabled, or "". `changes` is a diff."""

    name: ActionName
    label: str
    question: str
    effect: str
    command: str
    target_id: str
    version: int
    refusal: str = ""
    replicas: int | None = None
    changes: str = ""

    def attributes(self) -> dict[str, str]:
        """Return the attributes of the action's `<button>`. A disabled one stays focusable, and shows its reason."""
        attributes = {"type": "button", "data-action": self.name}
        if self.refusal:
            return attributes | {"aria-disabled": "true", "title": self.refusal}
        return attributes | {
            "data-target": self.target_id,
            "data-version": str(self.version),
            "data-question": self.question,
            "data-effect": self.effect,
            "data-command": self.command,
            **({"data-changes": self.changes} if self.changes else {}),
            **({} if self.replicas is None else {"data-replicas": str(self.replicas)}),
        }


def service_actions(view: ClusterView, service: Service) -> list[Action]:
    """Return the actions that apply to the service in its current state. The page needs a `RestrictionQuery`."""
    spec, state = service.spec, service.update_status.state
    denied_reason = write_refusal(view.viewer) or view.outage
    restriction = denied_reason or view.result(RestrictionQuery(service.id)).value or ""

    def action(name: ActionName, refusal: str, replicas: int | None = None) -> Action:
        text = _SERVICE_TEXTS[name]
        return Action(
            name=name,
            label=text.label,
            question=f"{text.verb} {spec.name} on {view.name}?",
            effect="The job runs again." if name == "restart" and spec.mode.is_job else text.effect,
            command=f"{view.command} service {text.subcommand} {shlex.quote(spec.name)}"
            + ("" if replicas is None else f"={REPLICAS}"),
            target_id=service.id,
            version=service.version,
            refusal=refusal,
            replicas=replicas,
            changes=_rollback_changes(service) if name == "rollback" else "",
        )

    actions = []
    if spec.mode.replicated is not None:
        autoscaled = f"The service is autoscaled. {manual_scaling_error(spec).remedy}" if spec.autoscale else ""
        actions.append(action("scale", denied_reason or autoscaled, spec.mode.replicated.replicas))
    actions.append(action("restart", denied_reason))
    actions.append(action("rollback", restriction or ("" if service.previous_spec else "There is no previous spec.")))
    if state.is_in_progress or state in _PAUSED:
        actions.append(action("resume" if state in _PAUSED else "pause", restriction))
    return actions


def _rollback_changes(service: Service) -> str:
    """Return the lines that `stack plan` would print for the rollback. They omit secret values."""
    if service.previous_spec is None:
        return ""
    lines = differences(service.spec, service.previous_spec)
    visible = [line.removeprefix("task_template.").removeprefix("container_spec.") for line in lines[:_CHANGES_MAX]]
    more = [f"and {len(lines) - len(visible):,} more"] if len(lines) > len(visible) else []
    return "\n".join([*visible, *more]) or "The previous spec is the same as the current one."


def stack_rollback(view: ClusterView, stack: str, release: int) -> Action:
    """Its `version` is the release's number."""
    return Action(
        name="rollback-stack",
        label="Roll back",
        question=f"Return stack {stack} on {view.name} to release {release}?",
        effect="Its services return to that release, also where they were changed by hand. No one-time step runs, "
        "and data stays as it is.",
        command=f"{view.command} stack rollback --to {release} {shlex.quote(stack)}",
        target_id=stack,
        version=release,
        refusal=write_refusal(view.viewer) or view.outage,
    )


def node_actions(view: ClusterView, node: Node) -> list[Action]:
    """Return the actions that would change the node's availability."""
    hostname = node.description.hostname or node.id
    is_unique = sum(hostname in (other.description.hostname, other.spec.name) for other in view.nodes.values()) == 1
    scope_refusal = "A user who is limited to stacks may not change nodes." if view.viewer.stacks else ""
    choices: list[tuple[ActionName, Availability, str]] = [
        ("drain", Availability.DRAIN, "Its tasks move to other nodes, and it gets no new ones."),
        ("activate", Availability.ACTIVE, "It can get new tasks again. Running tasks do not move to it."),
    ]
    return [
        Action(
            name=name,
            label=name.title(),
            question=f"{name.title()} {hostname} on {view.name}?",
            effect=effect,
            command=f"{view.command} node update --availability {availability.name.lower()} "
            + shlex.quote(hostname if is_unique else node.id),
            target_id=node.id,
            version=node.version,
            refusal=write_refusal(view.viewer) or scope_refusal or view.outage,
        )
        for name, availability, effect in choices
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
