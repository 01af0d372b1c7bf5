"""Which changes the dashboard offers for a service or a node, and why the viewer may not make one (pure).

The managers enforce roles; these rules only predict their answer. perform.py makes the changes.
"""

import shlex
from typing import Final, Literal

from msgspec import Struct

from pyswarm.cli.dashboard.records import ClusterView, RestrictionQuery, Viewer
from pyswarm.proto.model.objects import Node, Service
from pyswarm.proto.model.states import Availability, UpdateState
from pyswarm.proto.model.users import UserRole

ActionName = Literal["scale", "restart", "rollback", "pause", "resume", "drain", "activate"]

REPLICAS: Final = "{replicas}"
"""Stands for the number that the user types, in the command of `scale`."""

_UNDER_WAY: Final = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
_PAUSED: Final = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)


class Action(Struct, frozen=True, kw_only=True):
    """A button and its confirmation dialog. `refusal` is why the button is disabled, or ""."""

    name: ActionName
    label: str
    question: str
    effect: str
    command: str
    target_id: str
    version: int
    refusal: str = ""
    replicas: int | None = None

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
            **({} if self.replicas is None else {"data-replicas": str(self.replicas)}),
        }


def service_actions(view: ClusterView, service: Service) -> list[Action]:
    """Return the actions that apply to the service in its present state. The page needs a `RestrictionQuery`."""
    name, state = service.spec.name, service.update_status.state
    refusal = write_refusal(view.viewer) or view.outage
    restricted = refusal or view.result(RestrictionQuery(service.id)).value or ""

    def action(kind: ActionName, label: str, question: str, effect: str, *arguments: str, refusal: str) -> Action:
        replicated = service.spec.mode.replicated
        return Action(
            name=kind,
            label=label,
            question=f"{question} on {view.name}?",
            effect=effect,
            command=f"{view.command} service {shlex.join(arguments)}" + (f"={REPLICAS}" if kind == "scale" else ""),
            target_id=service.id,
            version=service.version,
            refusal=refusal,
            replicas=replicated.replicas if kind == "scale" and replicated is not None else None,
        )

    actions = []
    if service.spec.mode.replicated is not None:
        effect = "Tasks are started or stopped until this many run."
        actions.append(action("scale", "Scale", f"Scale {name}", effect, "scale", name, refusal=refusal))
    effect = "The job runs again." if service.spec.mode.is_job else "All tasks are replaced, as in a rolling update."
    actions.append(action("restart", "Restart", f"Restart {name}", effect, "update", "--force", name, refusal=refusal))
    effect = "The service returns to its previous spec, and tasks that differ from it are replaced."
    no_previous = "" if service.previous_spec is not None else "The service has no previous spec."
    question = f"Roll back {name}"
    actions.append(
        action("rollback", "Roll back", question, effect, "rollback", name, refusal=restricted or no_previous)
    )
    if state in _UNDER_WAY:
        question, effect = f"Pause the update of {name}", "No more tasks are replaced until the update is resumed."
        actions.append(action("pause", "Pause update", question, effect, "update", "--pause", name, refusal=restricted))
    if state in _PAUSED:
        question, effect = f"Resume the update of {name}", "The remaining tasks are replaced."
        arguments = ("update", "--resume", name)
        actions.append(action("resume", "Resume update", question, effect, *arguments, refusal=restricted))
    return actions


def node_actions(view: ClusterView, node: Node) -> list[Action]:
    """Return the actions that would change the node's availability."""
    hostname = node.description.hostname or node.id
    is_unique = sum(hostname in (each.description.hostname, each.spec.name) for each in view.nodes.values()) == 1
    scoped = "A user who is limited to stacks may not change nodes." if view.viewer.stacks else ""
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
            refusal=write_refusal(view.viewer) or scoped or view.outage,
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
