"""Virtual IP load balancing (pure): the chains that pick a backend, and the set and map elements that they look up.

The virtual IP sends each new connection to a random ready task. A service with N backends has them in the slots below
N. The chain draws a random slot below the next power of two, and draws again if that slot is empty. So each backend has
the same share for any N, and adding or removing one changes at most three elements.

`Balancing` also computes the elements for subnets and local endpoints. Everything follows from the views except a
backend's slot, which is remembered here and adopted from the kernel at the start. The other chains are in rules.py.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import TypeGuard

from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkSettings
from pyswarm.worker.network.model.views import Delta, View, ViewChange, Views
from pyswarm.worker.network.overlay.elements import (
    BACKENDS,
    ENCRYPTED,
    HAIRPIN,
    LOCAL_ENDPOINTS,
    PLAIN,
    SAME_SUBNET,
    VIPS,
    Elements,
)
from pyswarm.worker.network.overlay.layout import subnets_of, with_ipv6

_SLOT_BITS = 16
_DRAWS = 10
"""How many random slots are tried. Each hits a backend with a chance above 50%, so all miss at most 1 in 1,024 times.
"""


def balancing_chains(family: str) -> dict[str, list[str]]:
    """Return the rules of each chain that picks a backend, by the chain's name: one chain per power of two."""
    return {balancing_chain_name(1 << bits): _draw_rules(family, 1 << bits) for bits in range(_SLOT_BITS + 1)}


def balancing_chain_name(backends: int) -> str:
    """Return the chain for a service with that many backends (at least one). Those beyond 65,536 are never drawn."""
    return f"below{1 << min((backends - 1).bit_length(), _SLOT_BITS)}"


def _draw_rules(ip: str, slots: int) -> list[str]:
    # Random, not round-robin: services that share a counter and are called alternately would each keep one backend.
    bounds = [slots] * _DRAWS + [slots // 2] if slots > 2 else [slots]
    return [f"meta mark set numgen random mod {n} dnat to {ip} daddr . meta mark map @{BACKENDS}" for n in bounds]


class _Slots:
    """The addresses of a service's serving endpoints, in a list without gaps."""

    def __init__(self, addresses: Iterable[str] = ()) -> None:
        self.addresses = list(addresses)
        self._slot_of = {address: slot for slot, address in enumerate(self.addresses)}

    def change(self, removed: Iterable[str], added: Iterable[str]) -> dict[int, str]:
        """Return the previous contents of the changed slots that existed before."""
        count, old_slots = len(self.addresses), dict[int, str]()
        for address in added:
            self._slot_of[address] = len(self.addresses)
            self.addresses.append(address)
        for address in removed:
            slot, last = self._slot_of.pop(address), self.addresses.pop()
            old_slots.setdefault(slot, address)
            old_slots.setdefault(len(self.addresses), last)
            if last != address:
                self.addresses[slot], self._slot_of[last] = last, slot
        return {slot: address for slot, address in old_slots.items() if slot < count}


class Balancing:
    """Initialized from `views`. Backends keep the slots that they have in the `existing` elements."""

    def __init__(self, views: Views, existing: Elements) -> None:
        self._number = views.place.number
        self._slots: dict[tuple[str, str], _Slots] = {}
        for network_id, view in views.networks.items():
            serving: dict[str, set[str]] = {}
            for endpoint in filter(_is_backend, view.endpoints.values()):
                serving.setdefault(endpoint.service_id, set()).add(endpoint.address)
            for service_id, addresses in serving.items():
                vip = _vip(view.services.get(service_id))
                self._slots[network_id, service_id] = _Slots(_assign_slots(addresses, vip, existing))

    def elements(self, views: Views) -> Elements:
        """Return all elements for the latest views."""
        all_elements: Elements = {}
        for network_id, view in views.networks.items():
            all_elements |= _network_elements(view.settings)
            for endpoint in view.endpoints.values():
                all_elements |= self._endpoint_elements(endpoint, view.settings)
            for service in view.services.values():
                addresses = self._addresses(network_id, service.id)
                all_elements |= _service_elements(
                    _vip(service), len(addresses), dict(enumerate(addresses)), view.settings
                )
        return all_elements

    def follow(self, views: Views, changes: Iterable[ViewChange]) -> tuple[Elements, Elements]:
        """Return the old and the new versions of the elements that the changes affect."""
        previous: Elements = {}
        desired: Elements = {}
        for change in changes:
            network = change.settings.new or change.settings.old
            assert network is not None, "a change has old or new settings"
            if change.settings.old is None:
                desired |= _network_elements(network)
            if change.settings.new is None:
                previous |= _network_elements(network)
            for old, new in change.endpoints:
                previous |= self._endpoint_elements(old, network)
                desired |= self._endpoint_elements(new, network)
            self._follow_services(change, views.networks.get(change.id) or View(network), previous, desired)
        return previous, desired

    def _follow_services(self, change: ViewChange, view: View, previous: Elements, desired: Elements) -> None:
        old_vips = {service.id: _vip(delta.old) for delta in change.services if (service := delta.old or delta.new)}
        removed, added = _backends_by_service(change.endpoints)
        for service_id in sorted({*old_vips, *removed, *added}):
            key = change.id, service_id
            slots = self._slots.setdefault(key, _Slots())
            vip, count = _vip(view.services.get(service_id)), len(slots.addresses)
            old_vip = old_vips.get(service_id, vip)
            all_slots = dict(enumerate(slots.addresses)) if old_vip != vip else {}
            old_slots = slots.change(removed.get(service_id, ()), added.get(service_id, ())) | all_slots
            backends = slots.addresses
            changed = (slot for slot in (*old_slots, *range(count, len(backends))) if slot < len(backends))
            previous |= _service_elements(old_vip, count, old_slots, view.settings)
            desired |= _service_elements(vip, len(backends), {slot: backends[slot] for slot in changed}, view.settings)
            if not backends:
                del self._slots[key]

    def _addresses(self, network_id: str, service_id: str) -> list[str]:
        slots = self._slots.get((network_id, service_id))
        return slots.addresses if slots is not None else []

    def _endpoint_elements(self, endpoint: Endpoint | None, network: NetworkSettings) -> Elements:
        if endpoint is None:
            return {}
        elements: Elements = {}
        if endpoint.is_proxy and network.is_for_routes:
            elements[SAME_SUBNET, f"{endpoint.address} . {network.subnet}"] = ""
        elif network.is_for_routes and not endpoint.is_serving:
            # For sticky sessions the proxy connects to tasks directly, and its list of them lags. The gateway resets
            # the connection, so the proxy tries another task. Open connections are not affected.
            elements |= _service_elements(endpoint.address, 1, {0: network.gateway}, network)
        if endpoint.node_number != self._number:
            return elements
        addresses = with_ipv6(endpoint.address, network)
        if not network.is_local and not network.is_encrypted:
            elements |= {(LOCAL_ENDPOINTS, address): "" for address in addresses}
        if endpoint.service_id:
            pairs = zip(addresses, with_ipv6(network.gateway, network), strict=True)
            elements |= {(HAIRPIN, f"{address} . {address}"): gateway for address, gateway in pairs}
        return elements


def _network_elements(network: NetworkSettings) -> Elements:
    names = [] if network.is_for_routes else [SAME_SUBNET]
    if not network.is_local:
        names += [ENCRYPTED] if network.is_encrypted else [ENCRYPTED, PLAIN]
    return {(name, f"{subnet} . {subnet}"): "" for subnet in subnets_of(network) for name in names}


def _service_elements(vip: str, count: int, slots: Mapping[int, str], network: NetworkSettings) -> Elements:
    if not vip or not count:
        return {}
    vips = with_ipv6(vip, network)
    elements = {(VIPS, ip): f"goto {balancing_chain_name(count)}" for ip in vips}
    for slot, address in slots.items():
        for ip, backend in zip(vips, with_ipv6(address, network), strict=True):
            elements[_slot_key(ip, slot)] = backend
    return elements


def _backends_by_service(deltas: Iterable[Delta[Endpoint]]) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
    """Return the addresses that are no longer backends, and the new backends."""
    removed: dict[str, list[str]] = {}
    added: dict[str, list[str]] = {}
    for old, new in deltas:
        if _is_backend(old) and _is_backend(new) and old.service_id == new.service_id:
            continue
        for endpoint, by_service in ((old, removed), (new, added)):
            if _is_backend(endpoint):
                by_service.setdefault(endpoint.service_id, []).append(endpoint.address)
    return removed, added


def _assign_slots(addresses: Collection[str], vip: str, existing: Elements) -> list[str]:
    """Return the addresses as a list without gaps, keeping each in its current slot if that is in range."""
    current = (existing.get(_slot_key(vip, slot), "") for slot in range(len(addresses)))
    slot_of = {address: slot for slot, address in enumerate(current) if address in addresses}
    by_slot = {slot: address for address, slot in slot_of.items()}
    unassigned = iter(sorted(address for address in addresses if address not in slot_of))
    return [by_slot.get(slot) or next(unassigned) for slot in range(len(addresses))]


def _slot_key(vip: str, slot: int) -> tuple[str, str]:
    return BACKENDS, f"{vip} . {slot:#010x}"


def _is_backend(endpoint: Endpoint | None) -> TypeGuard[Endpoint]:
    return endpoint is not None and endpoint.is_serving and bool(endpoint.service_id)


def _vip(service: NetworkService | None) -> str:
    return service.virtual_address if service is not None else ""
