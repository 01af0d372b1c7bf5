"""Elements and routes that follow from changes are those that follow from the views, whatever the changes are."""

from collections.abc import Callable
from ipaddress import IPv4Address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.complexity.growth import steps_of
from lib.harness.examples import examples
from lib.network.overlay_nodes import NETWORKS, endpoint
from msgspec.structs import replace

from pyswarm.proto.model.network_views import Endpoint, LocalNodeInfo, NetworkService, NetworkViewUpdate, Peer
from pyswarm.proto.model.networks import DataPath
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates
from pyswarm.worker.network.overlay import elements, rules
from pyswarm.worker.network.overlay.balancing import Balancing, balancing_chain_name
from pyswarm.worker.network.overlay.elements import Elements
from pyswarm.worker.network.overlay.layout import link_mtu
from pyswarm.worker.network.overlay.remotes import Remotes

NOTHING = Views(LocalNodeInfo(1, 4789))
OWN = DataPath("10.9.0.1", 1500, public_key="key")
VIP = "10.0.15.1"


@st.composite
def network_updates(draw: st.DrawFn) -> NetworkUpdate:
    id, third = draw(st.sampled_from([("front", 0), ("secret", 32)]))
    if draw(st.integers(0, 9)) == 0:
        return NetworkUpdate(gone_networks=(id,))
    addresses, names = st.integers(2, 9).map(lambda n: f"10.0.{third}.{n}"), st.sampled_from("ab")
    endpoints = st.builds(
        endpoint, addresses, st.integers(1, 3), st.sampled_from(["a", "a", "b", ""]), is_serving=st.booleans()
    )
    vips = draw(st.permutations([f"10.0.{third + 15}.1", f"10.0.{third + 15}.2", ""]))
    services = tuple(NetworkService(name, virtual_address=vip) for name, vip in zip("ab", vips, strict=False))
    peers = st.builds(
        Peer,
        number=st.integers(1, 3),
        address=st.sampled_from(["10.9.0.2", "10.9.0.3", "fd09::2"]),
        mtu=st.sampled_from([1400, 1500]),
        public_key=st.sampled_from(["", "key"]),
    )
    network_update = NetworkViewUpdate(
        id,
        draw(st.sampled_from([NETWORKS[id], None])),
        draw(st.lists(endpoints, max_size=8).map(tuple)),
        draw(st.sampled_from([(), services])),
        draw(st.lists(peers, max_size=3).map(tuple)),
        gone_endpoints=draw(st.lists(addresses, max_size=4).map(tuple)),
        gone_services=draw(st.lists(names, max_size=1).map(tuple)),
    )
    return NetworkUpdate(networks=(network_update,))


def service_of(backends: int, *, services: int = 1) -> tuple[Views, list[Endpoint]]:
    first = IPv4Address("10.0.0.2")
    endpoints = [endpoint(str(first + n), 2, f"s{n // backends}") for n in range(backends * services)]
    vips = tuple(NetworkService(f"s{n}", virtual_address=str(IPv4Address(VIP) - n)) for n in range(services))
    network = replace(NETWORKS["front"], subnet6="")
    whole = NetworkViewUpdate("front", network, tuple(endpoints), vips, (Peer(2, address="10.9.0.2"),))
    return apply_updates(NOTHING, [NetworkUpdate(networks=(whole,))])[0], endpoints


@pytest.mark.long
@settings(max_examples=examples(40), deadline=None)
@given(st.lists(st.lists(network_updates(), min_size=1, max_size=2), max_size=6))
def test_incremental_changes_leave_nothing_for_a_restarted_worker_to_change(batches: list[list[NetworkUpdate]]) -> None:
    views, balancing = NOTHING, Balancing(NOTHING, {})
    remotes = {kind: Remotes(views, OWN, is_encrypted=kind) for kind in (False, True)}
    kernel: Elements = {}
    for batch in batches:
        hops = {kind: (each.hops(), dict(each.peers)) for kind, each in remotes.items()}
        views, changes = apply_updates(views, batch)
        previous, wanted = balancing.follow(views, changes.networks)
        assert previous.items() <= kernel.items()
        assert not (wanted.keys() - previous.keys()) & kernel.keys()
        kernel = {key: value for key, value in kernel.items() if key not in previous} | wanted
        assert kernel == Balancing(views, kernel).elements(views)
        for kind, (routes, peers) in hops.items():
            difference, recomputed = remotes[kind].follow(views, changes), Remotes(views, OWN, is_encrypted=kind)
            assert {
                a: hop for a, hop in routes.items() if a not in difference.previous
            } | difference.desired == recomputed.hops()
            removed, added = ({turn[side] for turn in difference.peers} - {None} for side in (0, 1))
            assert (set(peers.values()) - removed) | added == set(recomputed.peers.values())


def test_every_backend_has_one_slot_and_most_draws_hit_one() -> None:
    views, endpoints = service_of(0)
    balancing = Balancing(views, {})
    for count in range(1, 201):
        endpoints.append(endpoint(f"10.0.1.{count}", 2, "s0"))
        views, changes = apply_updates(
            views, [NetworkUpdate(networks=(NetworkViewUpdate("front", endpoints=(endpoints[-1],)),))]
        )
        _, wanted = balancing.follow(views, changes.networks)
        assert wanted["backends", f"{VIP} . {count - 1:#010x}"] == endpoints[-1].address
        assert count <= int(wanted["vips", VIP].removeprefix("goto below")) < 2 * count
    assert f"chain {balancing_chain_name(1_000_000)} " in rules.table("ip")


def test_a_restarted_worker_removes_stale_and_duplicate_backends_and_keeps_other_slots() -> None:
    views, _ = service_of(4)
    seats = ["10.0.0.5", "10.0.0.77", "10.0.0.2", "10.0.0.2", "10.0.0.3"]
    found = Balancing(views, {("backends", f"{VIP} . {n:#010x}"): a for n, a in enumerate(seats)}).elements(views)
    assert [a for (name, _), a in found.items() if name == "backends"] == [f"10.0.0.{n}" for n in (5, 3, 4, 2)]


@pytest.mark.long
def test_one_backends_change_is_one_small_transaction_however_many_services_and_backends_there_are() -> None:
    def change(backends: int, services: int) -> Callable[[], None]:
        views, endpoints = service_of(backends, services=services)
        balancing, remotes = Balancing(views, {}), Remotes(views, OWN, is_encrypted=False)
        views, changes = apply_updates(
            views, [NetworkUpdate(networks=(NetworkViewUpdate("front", gone_endpoints=(endpoints[0].address,)),))]
        )

        def follow() -> None:
            (script,) = elements.scripts(*balancing.follow(views, changes.networks))
            assert script.count(VIP) == 3
            assert len(remotes.follow(views, changes).previous) == 1

        return follow

    assert max(steps_of(change(10, 200)), steps_of(change(2000, 1))) < 1.1 * steps_of(change(10, 1))


def test_large_sets_are_loaded_in_parts_and_no_virtual_ip_before_its_backends() -> None:
    views, _ = service_of(1200)
    scripts = list(elements.scripts({}, Balancing(views, {}).elements(views)))
    assert [" vips " in script for script in scripts] == [False, False, True]
    assert max(script.count(" . ") for script in scripts) == elements.BATCH_SIZE


@pytest.mark.parametrize(
    ("changed", "uplink", "mtu"),
    [
        ({}, 9000, 8950),
        ({"mtu": 1300}, 1500, 1300),
        ({"mtu": 9000}, 1500, 1450),
        ({"is_local": True}, 1500, 1500),
        ({"is_encrypted": True}, 1500, 1390),
        ({"subnet6": "fd00::/64"}, 1300, 1280),
        ({}, 0, 1450),
    ],
)
def test_the_link_mtu_is_the_uplinks_less_the_tunnel_overhead(
    changed: dict[str, object], uplink: int, mtu: int
) -> None:
    assert link_mtu(replace(NETWORKS["back"], **changed), "10.9.0.1", uplink) == mtu
