"""Assign ports to the template's numbered parameters so that CloudFormation can update the stack. No I/O.

A port that stays keeps its parameter: CloudFormation creates a resource before it deletes the old one, and AWS refuses
a duplicate rule or listener. A new port takes an empty parameter if there is one: changing a parameter replaces its
resource, which CloudFormation refuses while it resumes a failed stack.
"""

from collections.abc import Callable, Mapping

from pyswarm.deploy.machines.interface import DeployError

PORT_SLOTS = 6


def with_stable_port_slots(
    desired: Mapping[str, str], current: Mapping[str, str], *, can_replace: bool = True
) -> dict[str, str]:
    """Return `desired` with its `Publish` and `Listener` parameters rearranged to suit the stack's `current` ones."""
    placed = {
        **_assign_slots("Publish", desired, current, identity=lambda text: text),
        # A load balancer has one listener for each port number, whatever its protocol.
        **_assign_slots("Listener", desired, current, identity=lambda text: text.partition("/")[0]),
    }
    for slot, text in placed.items():
        if not can_replace and text and current.get(slot, "") not in ("", text):
            raise DeployError(
                f"port {text} cannot take the place of {current[slot]} while the stack is in a failed state in AWS",
                remedy="Run `up` with the previous --publish ports until it succeeds, and then change them.",
            )
    return {**desired, **placed}


def _assign_slots(
    name: str, desired: Mapping[str, str], current: Mapping[str, str], *, identity: Callable[[str], str]
) -> dict[str, str]:
    slots = [slot for number in range(1, PORT_SLOTS + 1) if (slot := f"{name}{number}") in desired]
    unplaced = {identity(desired[slot]): desired[slot] for slot in slots if desired[slot]}
    placed = {slot: unplaced.pop(identity(current.get(slot, "")), "") for slot in slots}
    free = sorted((slot for slot in slots if not placed[slot]), key=lambda slot: bool(current.get(slot)))
    return placed | dict(zip(free, unplaced.values(), strict=False))
