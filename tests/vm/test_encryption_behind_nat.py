"""The encryption between two machines behind 1:1 NAT, with real daemons, WireGuard and HAProxy, seen in a capture.

Each test goes on with the cluster as the ones before left it.
"""

from collections.abc import Iterator

import pytest
from lib.vm.two_clouds import WAYS, TwoClouds, pyswarm, two_clouds
from lib.vm.vm_node import until

pytestmark = pytest.mark.vm

NO_WIREGUARD = "/etc/modprobe.d/no-wireguard.conf"


@pytest.fixture(scope="module")
def clouds() -> Iterator[TwoClouds]:
    with two_clouds() as made:
        yield made


class TestByDefault:
    """CI runs these."""

    def test_a_join_without_wireguard_is_refused_until_the_remedy_is_followed(self, clouds: TwoClouds) -> None:
        join = clouds.init()
        clouds.worker.shell(f"modprobe -r wireguard; echo install wireguard /bin/false > {NO_WIREGUARD}")
        refusal = pyswarm(clouds.worker, *join, status=1)
        assert "would cross public addresses unencrypted" in refusal
        assert "`modprobe wireguard`" in refusal

        clouds.worker.shell(f"rm {NO_WIREGUARD}; modprobe wireguard; systemctl restart pyswarmd")
        assert "unencrypted" not in pyswarm(clouds.worker, *join)
        listing = pyswarm(clouds.manager, "node", "ls")
        assert (listing.count("vm2"), "UNENCRYPTED" in listing) == (1, False)

    def test_nothing_is_readable_from_the_first_packet_on(self, clouds: TwoClouds) -> None:
        with clouds.capturing() as readable:
            clouds.deploy()
            assert clouds.readable_ways() == set()
        assert readable == set()

    def test_everything_is_readable_with_the_setting_off(self, clouds: TwoClouds) -> None:
        with clouds.under_load():
            pyswarm(clouds.manager, "update", "--data-path-encryption=false")
            until("every way is plain", lambda: clouds.readable_ways() == WAYS)
        assert "crosses public addresses unencrypted" in pyswarm(clouds.worker, "doctor")


def test_the_flag_of_the_proxy_encrypts_its_requests_with_the_setting_off(clouds: TwoClouds) -> None:
    pyswarm(clouds.manager, "proxy", "update", "--encrypted")
    until("only the route is encrypted", lambda: clouds.readable_ways() == WAYS - {"route"})
    pyswarm(clouds.manager, "proxy", "update", "--encrypted=false")
    until("every way is plain", lambda: clouds.readable_ways() == WAYS)


def test_a_blocked_port_is_named_and_the_path_changes_over_under_load_once_it_is_open(clouds: TwoClouds) -> None:
    containers = clouds.containers()
    clouds.worker.check(
        "nft", "table inet blocked { chain in { type filter hook input priority 0; udp dport 4790 drop; }; }"
    )
    with clouds.under_load():
        pyswarm(clouds.manager, "update", "--data-path-encryption")
        until("the port is named", lambda: "`ufw allow 4790/udp`" in pyswarm(clouds.manager, "node", "ls"))
        assert clouds.readable_ways() == WAYS

        clouds.worker.check("nft", "delete table inet blocked")
        until("no way is plain", lambda: clouds.readable_ways() == set())
    assert clouds.containers() == containers


def test_a_key_rotation_under_load_breaks_and_exposes_nothing(clouds: TwoClouds) -> None:
    former_keys = clouds.public_keys()
    with clouds.capturing() as readable, clouds.under_load():
        pyswarm(clouds.manager, "update", "--rotate-data-path-keys")
        until("both nodes use new keys", lambda: clouds.public_keys().isdisjoint(former_keys))
    assert readable == set()
    described = ("node", "inspect", "--pretty", "vm1", "vm2")
    until("the managers know that it has ended", lambda: "Next Public Key" not in pyswarm(clouds.manager, *described))


def test_nothing_is_readable_when_all_public_addresses_have_changed(clouds: TwoClouds) -> None:
    for number, (instance, router) in enumerate(zip(clouds.instances, clouds.routers, strict=True), 101):
        instance.public = f"192.88.99.{number}"
        router.apply_addresses()
    for guest, instance in zip(clouds.guests, clouds.instances, strict=True):
        addresses = ("--advertise-addr", instance.public, "--manager-addr", clouds.instances[0].public)
        pyswarm(guest, "node", "update", *addresses, "self")
    assert clouds.readable_ways() == set()


def test_no_node_has_restored_its_rules(clouds: TwoClouds) -> None:
    for guest in clouds.guests:
        assert "nftables table" not in guest.check("cat", "/var/log/pyswarm/pyswarm-worker.log")
