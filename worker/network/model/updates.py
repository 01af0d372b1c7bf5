"""An update of the node's networks (pure). Separate from `views.py`, which needs a library that Windows nodes lack."""

from msgspec import Struct

from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, NetworkViewUpdate


class Changeover(Struct, frozen=True, omit_defaults=True):
    """How far this node has got with the paths that were plain until `plain_until`, by the numbers of its peers.

    It sends through WireGuard to the `switched` peers, and knows that the `finished` ones do so too.
    """

    plain_until: float = 0.0
    switched: frozenset[int] = frozenset()
    finished: frozenset[int] = frozenset()


class NetworkUpdate(Struct, frozen=True, omit_defaults=True):
    """The content of one message from the managers. With `is_complete`, it replaces the whole previous state."""

    is_complete: bool = False
    place: LocalNodeInfo | None = None
    networks: tuple[NetworkViewUpdate, ...] = ()
    mesh: tuple[MeshViewUpdate, ...] = ()
    gone_networks: tuple[str, ...] = ()
    is_mesh_gone: bool = False
    changeover: Changeover | None = None
    """Set by the node itself, and not replaced by a complete update."""

    def __bool__(self) -> bool:
        return self != _EMPTY_UPDATE


_EMPTY_UPDATE = NetworkUpdate()
