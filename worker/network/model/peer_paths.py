"""Identify the path to a peer: the tunnel, and the number of the node at its other end (pure)."""

from enum import IntEnum
from typing import NamedTuple

from pyswarm.worker.network.model.tunnel_addressing import ENCRYPTED_VNI, MESH_VNI, OVERLAY_VNI
from pyswarm.worker.network.model.views import View


class Tunnel(IntEnum):
    OVERLAY = OVERLAY_VNI
    MESH = MESH_VNI
    ENCRYPTED = ENCRYPTED_VNI


class PeerPath(NamedTuple):
    tunnel: Tunnel
    number: int


def tunnel_of(view: View) -> Tunnel:
    return Tunnel.ENCRYPTED if view.settings.is_encrypted else Tunnel.OVERLAY
