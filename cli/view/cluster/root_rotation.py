"""Text output of a root rotation: its progress, and what is left to do after it."""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.printable import escape_line
from pyswarm.common.rules.rotation_waits import describe_phase
from pyswarm.proto.model.states import RotationPhase
from pyswarm.proto.v1 import root_rotation_pb2 as pb

REPLACE_TOKENS: Final = "Replace the join tokens that you have saved (`pyswarm join-token`)."


def progress_lines(status: pb.RootRotationStatus, *, nodes_max: int) -> list[str]:
    """Return the phase and the nodes that it waits for."""
    waits = status.waits[:nodes_max]
    done = status.nodes - status.waiting_nodes
    lines = [f"{describe_phase(RotationPhase(status.phase))}: {done} of {status.nodes} nodes done"]
    lines += [f"  {wait.hostname}: {wait.reason}" for wait in waits]
    if status.waiting_nodes > len(waits):
        lines.append(f"  and {status.waiting_nodes - len(waits)} more")
    return lines


def remedy_lines(status: pb.RootRotationStatus) -> list[str]:
    return list(dict.fromkeys(wait.remedy for wait in status.waits if wait.remedy))


def remaining_steps(digest: str, *, user_names: Sequence[str], skipped_nodes: Sequence[str]) -> str:
    """Return what the operator has to do after a rotation to the root with this digest."""
    steps = [
        "Take a new backup (`pyswarm backup`): older ones restore the old root, which no node trusts.",
        REPLACE_TOKENS,
        "Issue the files of `pyswarm docker-certificate` again, for servers and clients.",
    ]
    if user_names:
        steps.append(
            f"Tell these users to update their contexts and CI credentials: {', '.join(user_names)}.\n"
            f"    pyswarm context update --root-digest {digest}\n"
            "  Unused invitations must be created again (`pyswarm user invite`)."
        )
    if skipped_nodes:
        steps.append(
            f"These workers were skipped: {escape_line(', '.join(skipped_nodes))}.\n"
            "  Remove each that stays down (`pyswarm node rm`), run `pyswarm leave --force` there, and join it again."
        )
    return "\n".join(f"- {step}" for step in steps)
