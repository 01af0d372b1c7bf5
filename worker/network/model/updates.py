"""An update of the node's networks (pure). Separate from `views.py`, which needs a library that Windows nodes lack."""

from msgspec import Struct

from pyswarm.proto.model.network_views import LocalNodeInfo, MeshViewUpdate, NetworkViewUpdate


class NetworkUpdate(Struct, frozen=True, omit_defaults=True):
    """The content of one message from the managers. With `is_complete`, it replaces the whole previous state."""

    is_complete: bool = False
    place: LocalNodeInfo | None = None
    networks: tuple[NetworkViewUpdate, ...] = ()
    mesh: tuple[MeshViewUpdate, ...] = ()
    gone_networks: tuple[str, ...] = ()
    is_mesh_gone: bool = False

    def __bool__(self) -> bool:
        return self != _EMPTY_UPDATE


_EMPTY_UPDATE = NetworkUpdate()
