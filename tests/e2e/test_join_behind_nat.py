"""What `join` and `doctor` say behind NAT, and that following it ends the warnings."""

import re

import pytest
from lib.labs.sites import sites_lab

pytestmark = pytest.mark.thorough


def test_a_forgotten_address_a_security_group_and_a_shared_router_are_told_apart() -> None:
    with sites_lab(["m1"], ["w1", "w2"], overloaded=["w2"], equal_addresses=False) as sites:
        sites.do("m1", "init", "--advertise-addr", sites.public("m1"))
        sites.do("m1", "update", "--data-path-encryption=false")  # this kernel may have no WireGuard
        token = sites.pyswarm("join-token", "-q", "worker", on="m1").strip()

        def join(name: str) -> str:
            warnings = sites.lab.host(name).run("pyswarm", "join", "--if-needed", "--token", token, sites.public("m1"))
            print(warnings.stderr)
            return " ".join(warnings.stderr.split())

        def follow_remedy(name: str) -> None:
            (command,) = re.findall("`pyswarm (node update .*?)`", join(name))
            sites.do(name, *command.split())

        def doctor(name: str) -> str:
            return sites.lab.host(name).run("pyswarm", "doctor", check=False).stdout

        follow_remedy("w1")
        sites.until(lambda: "open to and from m1" in doctor("w1"), "the ports to be open")
        with sites.blocked("w1", "4789/udp"), sites.blocked("m1", "7947/tcp"):
            warnings = join("w1")
        assert f"firewall of w1, allow: inbound UDP 4789 from {sites.public('m1')}/32" in warnings
        assert f"firewall of m1, allow: inbound TCP 7947 from {sites.public('w1')}/32" in warnings
        assert "crosses public addresses unencrypted" in warnings

        follow_remedy("w2")
        sites.until(lambda: bool(re.search("translates ports|NAT is shared", join("w2"))), "the NAT to be recognized")
