"""The awkward network: a lab whose hosts are in several sites, behind NAT, with addresses that change.

    with sites_lab(["m1", "w1"], ["w2"]) as sites:      # booted, and no cluster yet
        sites.form(sites.dns_name)
        sites.switch_off()
        sites.readdress()
        sites.boot()

The Nth host of every site has the private address 10.0.N.10/24. `LabHost.address` is the public address, which only
exists inside the sealed lab. Names are resolved through /etc/hosts. site_router.py moves the packets.
"""

import subprocess
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

from lib.labs.machine_room import Site
from lib.labs.site_router import PUBLIC_RANGE, Instance, SiteRouter
from lib.labs.startup import new_lab
from lib.network.mesh_machines import set_sysctl

from pyswarm.deploy.lab.lab import API_PORT, Lab
from pyswarm.deploy.lab.switch import Lease
from pyswarm.deploy.lab.topology import LabPlan
from pyswarm.worker.network.node.kernel_probe import missing_support


@contextmanager
def sites_lab(
    *layout: Sequence[str],
    hairpin: bool = True,
    equal_addresses: bool = True,
    overloaded: Collection[str] = (),
    hostname: str = "",
) -> Iterator["Sites"]:
    """Yield booted hosts and no cluster. Each item of `layout` names the hosts of a site; see `Sites` for the rest."""
    with new_lab(managers=1, workers=0) as lab:
        lab.set_hosts([name for site in layout for name in site])
        sites = Sites(lab, layout, equal_addresses=equal_addresses, overloaded=overloaded, hostname=hostname)
        with sites.network(hairpin=hairpin):
            sites.boot()
            yield sites


class Sites(Site):
    """Hosts in `overloaded` are behind port-overloading NAT, and the others behind 1:1 NAT.

    Without `equal_addresses`, sites have the same subnets, but different addresses in them.
    With `hostname`, all hosts have that name, as if cloned from one template.
    """

    def __init__(
        self,
        lab: Lab,
        layout: Sequence[Sequence[str]],
        *,
        equal_addresses: bool = True,
        overloaded: Collection[str] = (),
        hostname: str = "",
    ) -> None:
        super().__init__(lab)
        assert lab.uplink_files.load() is None, "the public addresses must stay in a sealed lab"
        self._layout = layout
        self._unused_addresses = map(str, list(IPv4Network(PUBLIC_RANGE))[11:-1])
        self._hostnames = {name: hostname or name for name in lab.hosts}
        self._instances: dict[str, Instance] = {}
        self.routers: dict[str, SiteRouter] = {}
        """By the name of a host."""
        for index, site in enumerate(layout):
            for subnet, name in enumerate(site, 1):
                private = f"10.0.{subnet}.{10 if equal_addresses else 10 + 50 * index}"
                self._instances[name] = Instance(name, private, next(self._unused_addresses), name in overloaded)

    @contextmanager
    def network(self, *, hairpin: bool = True) -> Iterator[None]:
        """Start the switch and the routers. Without `hairpin`, no host reaches a public address of its own site."""
        self.lab.start_network()
        assert self.lab.switch.process is not None
        internet = self.lab.switch.process.network_namespace
        set_sysctl(internet, "ipv4/ip_forward", 1)
        with ExitStack() as stack:
            for number, site in enumerate(self._layout, 1):
                router = SiteRouter(internet, number, [self._instances[name] for name in site], hairpin=hairpin)
                stack.enter_context(closing(router)).start()
                self.routers |= dict.fromkeys(site, router)
            self._update_hosts()
            yield

    # -- addresses

    def public(self, name: str) -> str:
        return self._instances[name].public

    def private(self, name: str) -> str:
        return self._instances[name].private

    def dns_name(self, name: str) -> str:
        """Return a name that follows the host's public address."""
        return f"{name}.public.test"

    def private_dns_name(self, name: str) -> str:
        return f"{name}.private.test"

    def readdress(self, *names: str, public: bool = True, private: bool = False) -> None:
        """Give hosts, by default all, new addresses. Only the public one can change while a host runs."""
        for name in names or self.lab.hosts:
            instance = self._instances[name]
            if public:
                instance.public = next(self._unused_addresses)
            if private:
                assert not self.lab.host(name).is_running
                instance.private = str(IPv4Address(instance.private) + 1)
            self.routers[name].apply_addresses()
        self._update_hosts()

    def swap_public_addresses(self, first: str, second: str) -> None:
        self._instances[first].public, self._instances[second].public = self.public(second), self.public(first)
        for name in (first, second):
            self.routers[name].apply_addresses()
        self._update_hosts()

    def rename(self, name: str, *, hostname: str) -> None:
        """Change a host's name from its next boot on."""
        self._hostnames[name] = hostname
        self._update_hosts()

    def _update_hosts(self) -> None:
        records = []
        for name, host in self.lab.hosts.items():
            instance = self._instances[name]
            host.plan = replace(host.plan, address=instance.public)
            host.set_lease(Lease(self._hostnames[name], f"{instance.private}/24", instance.gateway, instance.link))
            records.append(replace(host.plan, name=self.dns_name(name)))
            records.append(replace(host.plan, name=self.private_dns_name(name), address=instance.private))
        for name, host in self.lab.hosts.items():
            own_record = replace(host.plan, name=self._hostnames[name], address="127.0.1.1")
            host.lab = LabPlan(self.lab.plan.name, (own_record, *records))
            if (host.state / "etc").exists():
                host.write_hosts_file()

    # -- machines

    def boot(self, *names: str) -> None:
        """Boot hosts, by default all, and wait for their pyswarmd."""
        for name in names or self.lab.hosts:
            self.lab.boot(name)
        for name in names or self.lab.hosts:
            self._until_pyswarmd(name)

    def clone(self, source: str, *, to: str) -> None:
        """Give the host `to` the data and the host name of `source`. Both must be off."""
        original, copy = self.lab.host(source), self.lab.host(to)
        assert not any(host.is_running for host in (original, copy))
        self.reinstall(to)
        subprocess.run(["cp", "-a", original.state / "var/lib/pyswarm", copy.state / "var/lib"], check=True)
        self.rename(to, hostname=self._hostnames[source])

    def form(self, address_of: Callable[[str], str]) -> None:
        """Form a cluster in which each host advertises `address_of(name)`, such as `public` or `dns_name`."""
        first, *others = self.lab.hosts
        self.do(first, "init", "--advertise-addr", address_of(first))
        is_earlier_release = "PYTHONPATH" in self.lab.host(first).extra_environment
        if missing_support().wireguard and not is_earlier_release:
            self.do(first, "update", "--data-path-encryption=false")  # or else no node could join
        for name in others:
            role = "manager" if self.lab.host(name).plan.is_manager else "worker"
            token, manager = self.pyswarm("join-token", "-q", role, on=first).strip(), f"{address_of(first)}:{API_PORT}"
            self.do(name, "join", "--token", token, "--advertise-addr", address_of(name), manager)
        self.until_ready(*self._hostnames.values())

    # -- faults

    @contextmanager
    def blocked(self, name: str, *ports: str) -> Iterator[None]:
        """Close inbound ports, such as `4789/udp`, in the host's security group. Replies still pass."""
        instance = self._instances[name]
        before = instance.blocked
        instance.blocked = [*before, *("{1} dport {0}".format(*port.split("/")) for port in ports)]
        self.routers[name].apply_rules()
        try:
            yield
        finally:
            instance.blocked = before
            self.routers[name].apply_rules()

    @contextmanager
    def silent(self, *names: str) -> Iterator[None]:
        """Drop all packets from and to these hosts."""
        with ExitStack() as stack:
            for host in map(self.lab.host, names):
                host.partition()
                stack.callback(host.heal)
            yield
