"""What releases add to a manager."""

from collections.abc import Sequence
from functools import partial

from pyswarm.manager.api.feature import Feature, Term
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.releases.loop import ReleaseLoop
from pyswarm.manager.features.releases.node_folders import undo_first_merges
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.features.releases.servicer import ReleasesServicer
from pyswarm.proto.v1.releases_pb2_grpc import add_ReleasesServicer_to_server


def releases(parts: ManagerParts, hooks: Sequence[Hooks]) -> Feature:
    """`hooks` are those of the other features, which apply to each stage as they do to a request."""
    board = ProgressBoard()

    def leader_loops(term: Term) -> list[Loop]:
        loop = ReleaseLoop(
            parts.store,
            parts.writer,
            clock=parts.clock,
            entropy=parts.entropy,
            hooks=hooks,
            board=board,
            query_node=parts.relay.query_storage,
            offload=term.offload,
        )
        return [Loop("releases", loop.run)]

    return Feature(
        name="releases",
        services=[partial(add_ReleasesServicer_to_server, ReleasesServicer(board=board, **parts.store_access))],
        leader_loops=leader_loops,
        before_rollback=partial(undo_first_merges, parts.relay.query_storage),
    )
