"""When a new cluster may be forced, for the CLI and the Docker API."""

from typing import TYPE_CHECKING, Final

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import control_pb2 as pb

if TYPE_CHECKING:
    from pyswarm.proto.v1.control_pb2_grpc import ControlAsyncStub

QUORUM_TIMEOUT_SECONDS: Final = 5.0
"""How long to wait for a response that proves that the managers still have a quorum."""


async def recovery_refusal(
    control: "ControlAsyncStub", *, program: str, allow_sole_manager: bool
) -> FailedPrecondition | None:
    """Return an error if the managers have a quorum, because then nothing needs to be recovered.

    Raises Unavailable if the quorum is lost or this manager is down.
    """
    info = await control.GetInfo(pb.GetInfoRequest(), timeout=QUORUM_TIMEOUT_SECONDS)
    await control.GetCluster(pb.GetClusterRequest(omit_join_tokens=True), timeout=QUORUM_TIMEOUT_SECONDS)
    if allow_sole_manager and info.managers <= 1:
        return None
    return FailedPrecondition(
        "the managers have a quorum: no new cluster is needed",
        remedy=f"Remove lost managers with `{program} node demote` and `{program} node rm --force`.",
    )
