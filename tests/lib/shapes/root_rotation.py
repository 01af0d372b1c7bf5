"""Shapes for the decisions of a root rotation."""

from functools import partial

from lib.pki.cluster_ca import ClusterCA
from lib.pki.rotation import an_upgraded_cluster, an_upgraded_node, having_reported
from lib.shapes.parts import NOW, Work, shape
from msgspec.structs import replace

from pyswarm.manager.api.identity.root_rotation import rotation_status
from pyswarm.manager.core.ca import rotation
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, RootCA
from pyswarm.proto.model.states import NodeState


def _nodes(size: int) -> list[Node]:
    return [an_upgraded_node(f"n{n:06}", state=NodeState.DOWN if n % 2 else NodeState.READY) for n in range(size)]


def _rotating(size: int, *, force: bool, have_reported: bool = False) -> tuple[RootCA, Snapshot]:
    cluster, nodes = an_upgraded_cluster(), _nodes(size)
    root_ca = rotation.start(Snapshot.of(cluster, *nodes), ClusterCA().root, force=force, now=NOW)
    nodes = [having_reported(node, root_ca) for node in nodes] if have_reported else nodes
    return root_ca, Snapshot.of(replace(cluster, root_ca=root_ca), *nodes)


@shape(rotation.start, "forced, with every other node down")
def _(size: int) -> Work:
    snapshot = Snapshot.of(an_upgraded_cluster(), *_nodes(size))
    return partial(rotation.start, snapshot, ClusterCA().root, force=True, now=NOW)


@shape(rotation.advance, "every other node is skipped, and the rest have reported")
def _(size: int) -> Work:
    _, snapshot = _rotating(size, force=True, have_reported=True)
    return partial(rotation.advance, snapshot, worker_secret=b"w" * 16, manager_secret=b"m" * 16)


@shape(rotation.skip_down_workers, "every other node is down")
def _(size: int) -> Work:
    return partial(rotation.skip_down_workers, _rotating(size, force=False)[1])


@shape(rotation_status, "every other node is skipped, and none has reported")
def _(size: int) -> Work:
    return partial(rotation_status, *_rotating(size, force=True))
