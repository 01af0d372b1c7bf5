"""What copies of stacks add to a manager."""

from functools import partial

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.copies.isolation import check_write
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.copies.loop import CopyLoop
from pyswarm.manager.features.copies.servicer import CopiesServicer
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.proto.v1.copies_pb2_grpc import add_CopiesServicer_to_server


def copies(parts: ManagerParts) -> Feature:
    loop = CopyLoop(
        parts.store, parts.writer, clock=parts.clock, entropy=parts.entropy, query_node=parts.relay.query_storage
    )
    return Feature(
        name="copies",
        check_write=check_write,
        services=[partial(add_CopiesServicer_to_server, CopiesServicer(**parts.store_access))],
        leader_loops=lambda _: [Loop("copies", loop.run)],
    )
