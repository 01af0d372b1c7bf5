"""Keep a cluster network and a local network apart when their subnets overlap (pure).

One namespace routes both, so only one can be in the views: the one that first has containers here. Updates for the
other are held back, and applied once the overlap is gone.
"""

from collections.abc import Iterable, Sequence
from ipaddress import ip_network

from msgspec.structs import replace

from pyswarm.proto.codec.own_ids import is_own_id
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.network_views import NetworkSettings
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.network.views import News, Views, after, as_news

_REMEDY = "Stop the containers of one network, or recreate either with another subnet."


class HeldBack:
    def __init__(self) -> None:
        self._own: dict[str, NetworkSettings] = {}
        self._held = Views()

    def sift(self, told: Sequence[News], views: Views) -> Sequence[News]:
        """Return the parts of the managers' updates that can be applied now."""
        if not self._own and not self._held.networks:
            return told
        passed, place = [], views.place
        for news in told:
            place = news.place or place
            ids = {each.id for each in news.networks if each.settings and _rival(each.settings, self._own.values())}
            ids.update(() if news.is_complete else self._held.networks)
            held = tuple(each for each in news.networks if each.id in ids)
            self._held, _ = after(self._held, [News(news.is_complete, place, held, gone_networks=news.gone_networks)])
            passed.append(replace(news, networks=tuple(each for each in news.networks if each.id not in ids)))
        return passed

    def admit(self, own: News, views: Views) -> News:
        """Record an update of local networks; return an update with the cluster networks that are no longer held back.

        Raises FailedPrecondition for a local network that overlaps an active cluster network.
        """
        come = {each.id: each.settings for each in own.networks if each.settings is not None}
        for settings in come.values():
            others = (view.settings for id, view in views.networks.items() if not is_own_id(id))
            if (other := _rival(settings, others)) is not None:
                raise FailedPrecondition(_overlap(settings, other), remedy=_REMEDY)
        self._own |= come
        for id in own.gone_networks:
            self._own.pop(id, None)
        waiting = as_news(self._held).networks if own.gone_networks else ()
        free = tuple(each for each in waiting if each.settings and not _rival(each.settings, self._own.values()))
        if free:
            self._held, _ = after(self._held, [News(gone_networks=tuple(each.id for each in free))])
        return News(networks=free)

    def troubles(self) -> dict[str, NetworkTrouble]:
        """Return why each network is held back, by its id."""
        rivals = ((id, v.settings, _rival(v.settings, self._own.values())) for id, v in self._held.networks.items())
        return {id: NetworkTrouble(_overlap(held, own), _REMEDY) for id, held, own in rivals if own is not None}


def _rival(network: NetworkSettings, others: Iterable[NetworkSettings]) -> NetworkSettings | None:
    for other in others:
        pairs = ((network.subnet, other.subnet), (network.subnet6, other.subnet6))
        if any(one and two and ip_network(one).overlaps(ip_network(two)) for one, two in pairs):
            return other
    return None


def _overlap(late: NetworkSettings, there: NetworkSettings) -> str:
    return f"the subnet of network {late.name} overlaps that of {there.name}, which has containers on this node"
