"""Identify the path to a peer, and decide whether it is encrypted (pure).

docs/contributing/decisions/path-encryption.md has the reasons.
"""

from collections.abc import Iterable
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from pyswarm.common.rules.network.path_encryption import is_public_path
from pyswarm.proto.model.network_views import Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.model.tunnel_addressing import ENCRYPTED_VNI, MESH_VNI, OVERLAY_VNI
from pyswarm.worker.network.model.updates import Changeover
from pyswarm.worker.network.model.views import Changes, View, Views


class Tunnel(IntEnum):
    OVERLAY = OVERLAY_VNI
    MESH = MESH_VNI
    ENCRYPTED = ENCRYPTED_VNI


class PeerPath(NamedTuple):
    tunnel: Tunnel
    number: int


class PathState(Enum):
    """A path that was plain passes through TRIAL and SWITCHED, and never goes back. A new one starts as ENCRYPTED."""

    PLAIN = auto()
    """Encryption is off, or one end cannot encrypt."""
    TRIAL = auto()
    """Only probes use WireGuard, until a round of them has passed."""
    SWITCHED = auto()
    """This node sends through WireGuard, but the peer may not do so yet."""
    ENCRYPTED = auto()
    CLOSED = auto()
    """One end cannot encrypt, and the path must not be plain."""

    @property
    def sends_plain(self) -> bool:
        return self in (PathState.PLAIN, PathState.TRIAL)

    @property
    def accepts_plain(self) -> bool:
        return self in (PathState.PLAIN, PathState.TRIAL, PathState.SWITCHED)

    @property
    def sends_encrypted(self) -> bool:
        return self in (PathState.SWITCHED, PathState.ENCRYPTED)

    @property
    def accepts_encrypted(self) -> bool:
        return self in (PathState.TRIAL, PathState.SWITCHED, PathState.ENCRYPTED)


class PathStates:
    """The states of this node's paths. It stays valid for later views, until `changes_path_states`."""

    def __init__(self, views: Views, own: DataPath) -> None:
        self._place = views.place
        self._own = own
        is_current = views.changeover is not None and views.changeover.plain_until == views.place.plain_until
        self._changeover = (views.changeover if is_current else None) or Changeover(views.place.plain_until)
        self.uses_wireguard = views.place.encrypts and own.can_encrypt
        """Whether any path can be encrypted."""

    def of(self, peer: Peer) -> PathState:
        if not self._place.encrypts:
            return PathState.PLAIN

        was_plain = bool(self._place.plain_until) and peer.joined_at <= self._place.plain_until
        is_still_plain = was_plain and peer.number not in self._changeover.switched
        if not (self._own.can_encrypt and peer.can_encrypt):
            may_be_plain = is_still_plain or not is_public_path(self._own.address, peer.address)
            return PathState.PLAIN if may_be_plain else PathState.CLOSED

        if is_still_plain:
            return PathState.TRIAL
        return PathState.SWITCHED if was_plain and peer.number not in self._changeover.finished else PathState.ENCRYPTED

    def advanced(self, *, passed: Iterable[Peer], switched: Iterable[Peer]) -> Changeover | None:
        """Return the next step of the changeover, if there is one.

        Probes have `passed` through WireGuard to some peers, and some have reported that they have `switched`.
        """
        switching = {peer.number for peer in passed if self.of(peer) is PathState.TRIAL}
        finishing = {peer.number for peer in switched if self.of(peer) is PathState.SWITCHED}
        if not switching and not finishing:
            return None
        before = self._changeover
        return Changeover(before.plain_until, before.switched | switching, before.finished | finishing)


def changes_path_states(before: Views, after: Views, changes: Changes) -> bool:
    """Whether traffic may have to move between tunnels, which only a full resync does without interrupting it."""
    old, new = before.place, after.place
    if (old.encrypts, old.plain_until, before.changeover) != (new.encrypts, new.plain_until, after.changeover):
        return True
    return new.encrypts and any(
        (was.can_encrypt, was.joined_at, was.address) != (now.can_encrypt, now.joined_at, now.address)
        for was, now in changes.peers
        if was is not None and now is not None
    )


def tunnel_of(view: View) -> Tunnel:
    """Return the tunnel that a network uses on a plain path. On an encrypted path, all use `Tunnel.ENCRYPTED`."""
    return Tunnel.ENCRYPTED if view.settings.is_encrypted else Tunnel.OVERLAY
