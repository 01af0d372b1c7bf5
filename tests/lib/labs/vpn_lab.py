"""A lab on a WireGuard network with an MTU of 1,280: the manager is the hub, and each worker is behind its own NAT.

Both workers have the same private address. Only the workers know an endpoint, as in docs/guides/several-sites.md.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lib.harness.declared_programs import declare_group
from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab
from lib.network.mesh_machines import ip_batch, set_sysctl

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.switch import BRIDGE
from pyswarm.deploy.lab.topology import PREFIX_LENGTH
from pyswarm.worker.kernel import namespaces

HUB = "m1"
VPN_ADDRESSES = {HUB: "10.99.0.1", "w1": "10.99.0.2", "w2": "10.99.0.3"}
PRIVATE_ADDRESS = "192.168.1.2"
_ROUTER_ADDRESS = "192.168.1.1"

_NAT_RULES = """\
table ip router {
  chain postrouting { type nat hook postrouting priority srcnat; oifname "wan" masquerade random; }
  chain forward { type filter hook forward priority filter; iifname "wan" ct state new drop; }
}
"""

# Hosts share /run, where wireguard-go has its control socket, so each gets a private one.
_START_WIREGUARD_GO = """\
mount -t tmpfs run /run
wireguard-go wg0 >/dev/null 2>&1
wg setconf wg0 <(wg-quick strip "$1")
ip address add "$2/24" dev wg0
ip link set wg0 mtu 1280 up
"""


@contextmanager
def vpn_lab() -> Iterator["VpnLab"]:
    """Yield booted hosts with the VPN up, and no cluster yet."""
    declare_group("wireguard-go")
    with new_lab(managers=1, workers=2) as lab:
        vpn = VpnLab(lab)
        try:
            lab.start_network()
            for name in VPN_ADDRESSES:
                vpn.boot(name)
                vpn.start_wireguard_go(name)
            lab.wait_for_supervisors()
            yield vpn
        finally:
            for name in VPN_ADDRESSES:
                namespaces.remove(vpn.router(name))


class VpnLab:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.cluster = lab, Cluster(lab)
        self._private_keys = {name: _wg("genkey") for name in VPN_ADDRESSES}

    @property
    def internet(self) -> Path:
        """The namespace of the switch."""
        assert self.lab.switch.process is not None
        return Path(f"/proc/{self.lab.switch.process.pid}/ns/net")

    def namespace(self, name: str) -> Path:
        return Path(f"/proc/{self.lab.host(name).require_running().pid}/ns/net")

    def router(self, name: str) -> Path:
        """Return the namespace of a worker's NAT router."""
        return self.lab.directory / f"router-{name}"

    def boot(self, name: str) -> None:
        """Boot a host without its VPN."""
        self.lab.boot(name)
        self._config_file(name).touch(mode=0o600)
        self._config_file(name).write_text(self._config(name))
        if name == HUB:
            set_sysctl(self.namespace(name), "ipv4/ip_forward", 1)
        else:
            self._move_behind_nat(name)

    def start_wireguard_go(self, name: str) -> None:
        script = (_START_WIREGUARD_GO, "-", str(self._config_file(name)), VPN_ADDRESSES[name])
        self.lab.host(name).run("unshare", "--mount", "bash", "-ec", *script)

    def start_wg_quick(self, name: str) -> None:
        """Start the VPN as the guide does, with the kernel's WireGuard if there is one."""
        script = 'mount -t tmpfs run /run; wg-quick up "$1"'
        self.lab.host(name).run("unshare", "--mount", "sh", "-ec", script, "-", str(self._config_file(name)))

    def _config_file(self, name: str) -> Path:
        return self.lab.host(name).state / "etc/wg0.conf"

    def _config(self, name: str) -> str:
        public_keys = {peer: _wg("pubkey", stdin=key) for peer, key in self._private_keys.items()}
        lines = ["[Interface]", f"Address = {VPN_ADDRESSES[name]}/24", "MTU = 1280"]
        lines.append(f"PrivateKey = {self._private_keys[name]}")
        if name == HUB:
            lines.append("ListenPort = 51820")
            for peer in sorted(VPN_ADDRESSES.keys() - {HUB}):
                lines += ["[Peer]", f"PublicKey = {public_keys[peer]}", f"AllowedIPs = {VPN_ADDRESSES[peer]}/32"]
        else:
            lines += ["[Peer]", f"PublicKey = {public_keys[HUB]}", f"Endpoint = {self.lab.host(HUB).address}:51820"]
            lines += ["AllowedIPs = 10.99.0.0/24", "PersistentKeepalive = 25"]
        return "\n".join(lines) + "\n"

    def _move_behind_nat(self, name: str) -> None:
        """Insert a router between a host and the switch. It takes over the host's address."""
        router, port = self.router(name), f"port-{name}"
        if router.exists():
            ip_batch(router, "link del wan")
            namespaces.remove(router)
        namespaces.create_and_run(router, lambda: None)
        ip_batch(
            self.internet,
            f"link set {port} netns {router}",
            f"link add nat-{name} master {BRIDGE} up type veth peer name wan netns {router}",
        )
        ip_batch(
            router,
            f"address add {self.lab.host(name).address}/{PREFIX_LENGTH} dev wan",
            f"address add {_ROUTER_ADDRESS}/24 dev {port}",
            *(f"link set {link} up" for link in ("wan", port)),
        )
        set_sysctl(router, "ipv4/ip_forward", 1)
        subprocess.run(["nsenter", f"--net={router}", "nft", "-f", "-"], input=_NAT_RULES, text=True, check=True)
        ip_batch(
            self.namespace(name),
            "address flush dev eth0",
            f"address add {PRIVATE_ADDRESS}/24 dev eth0",
            f"route replace default via {_ROUTER_ADDRESS}",
        )


def _wg(command: str, *, stdin: str = "") -> str:
    return subprocess.run(["wg", command], input=stdin, capture_output=True, text=True, check=True).stdout.strip()
