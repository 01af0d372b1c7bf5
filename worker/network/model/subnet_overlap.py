"""Keep a cluster network and a local network apart when their subnets overlap (pure).

The DNS server's namespace has routes to both, so only one can be in the views: the one that first has
containers here. Updates for the other are held back, and applied once the overlap is gone.
"""

from collections.abc import Iterable, Sequence
from ipaddress import ip_network

from msgspec.structs import replace

from pyswarm.common.values.standalone_ids import is_standalone_id
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.worker.network.model.updates import NetworkUpdate
from pyswarm.worker.network.model.views import Views, apply_updates, as_update

_REMEDY = "Stop the containers of one network, or recreate either with another subnet."


class SubnetOverlaps:
    def __init__(self) -> None:
        self._local: dict[str, NetworkSettings] = {}
        self._held_back = Views()

    def filter_updates(self, updates: Sequence[NetworkUpdate], views: Views) -> Sequence[NetworkUpdate]:
        """Return the parts of the managers' updates that can be applied now."""
        if not self._local and not self._held_back.networks:
            return updates
        applicable, place = [], views.place
        for update in updates:
            place = update.place or place
            ids = {net.id for net in update.networks if self._overlaps_local(net.settings)}
            ids.update(() if update.is_complete else self._held_back.networks)
            held = tuple(net for net in update.networks if net.id in ids)
            self._held_back, _ = apply_updates(
                self._held_back, [NetworkUpdate(update.is_complete, place, held, gone_networks=update.gone_networks)]
            )
            applicable.append(replace(update, networks=tuple(net for net in update.networks if net.id not in ids)))
        return applicable

    def record_local_update(self, local: NetworkUpdate, views: Views) -> NetworkUpdate:
        """Record an update of local networks; return an update with the cluster networks that are no longer held back.

        Raises FailedPrecondition for a local network that overlaps an active cluster network.
        """
        added = {net.id: net.settings for net in local.networks if net.settings is not None}
        for settings in added.values():
            others = (view.settings for id, view in views.networks.items() if not is_standalone_id(id))
            if (other := _find_overlap(settings, others)) is not None:
                raise FailedPrecondition(_overlap_message(settings, other), remedy=_REMEDY)
        self._local |= added
        for id in local.gone_networks:
            self._local.pop(id, None)
        waiting = as_update(self._held_back).networks if local.gone_networks else ()
        released = tuple(net for net in waiting if net.settings and not self._overlaps_local(net.settings))
        if released:
            self._held_back, _ = apply_updates(
                self._held_back, [NetworkUpdate(gone_networks=tuple(net.id for net in released))]
            )
        return NetworkUpdate(networks=released)

    def problems(self) -> dict[str, NetworkTrouble]:
        """Return why each network is held back, by its id."""
        conflicts = (
            (id, v.settings, _find_overlap(v.settings, self._local.values()))
            for id, v in self._held_back.networks.items()
        )
        return {
            id: NetworkTrouble(_overlap_message(held, local), _REMEDY)
            for id, held, local in conflicts
            if local is not None
        }

    def _overlaps_local(self, settings: NetworkSettings | None) -> bool:
        return settings is not None and _find_overlap(settings, self._local.values()) is not None


def _find_overlap(network: NetworkSettings, others: Iterable[NetworkSettings]) -> NetworkSettings | None:
    for other in others:
        pairs = ((network.subnet, other.subnet), (network.subnet6, other.subnet6))
        if any(ours and theirs and ip_network(ours).overlaps(ip_network(theirs)) for ours, theirs in pairs):
            return other
    return None


def _overlap_message(network: NetworkSettings, existing: NetworkSettings) -> str:
    return str(ReasonCode.SUBNET_OVERLAP.of(owner=network.name, other_owner=existing.name))
