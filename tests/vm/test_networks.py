"""Networks between two machines with Debian's kernel, beside the programs that share their rules and routes. Each test
goes on with the machines as the ones before left them."""

import pytest
from lib.vm.cluster import CLIENT_ADDRESS, LONG_ANSWER_BYTES, TwoMachineCluster, web_server
from lib.vm.pair import CARD, CabledMachine
from lib.vm.vm_node import ARCHIVE, TREE, until

pytestmark = pytest.mark.vm

PLAIN_WORD, SECRET_WORD = "readable-on-the-cable", "for-the-vault-alone"
NO_WIREGUARD = "/etc/modprobe.d/no-wireguard.conf"
NEED_WIREGUARD = ("tests/worker/network/datapath", "tests/worker/network/test_path_encryption.py")
TRACES = """
    ip -brief link; ip rule; ip -6 rule; ip route show table all; ip -6 route show table all
    nft list ruleset; iptables-save; ip6tables-save; grep nsfs /proc/mounts; ss -Hlun
    find /var/lib/pyswarm /run/pyswarm -path /var/lib/pyswarm/code -prune \\
        -o '(' -name 'wireguard*' -o -name 'net*' -type f -o -name overlay ')' -print"""


@pytest.fixture(scope="module")
def cluster(pair: tuple[CabledMachine, CabledMachine]) -> TwoMachineCluster:
    """It has the stack `shop`, whose `web` is on vm2 and published, and whose `client` is on vm1."""
    made = TwoMachineCluster(*pair)
    made.worker.shell(f"echo blacklist wireguard > {NO_WIREGUARD}; echo install wireguard /bin/false >> {NO_WIREGUARD}")
    made.form()
    for machine in pair:
        machine.check("pyswarm", "image", "load", "-i", ARCHIVE)
    web, client = web_server(PLAIN_WORD, on=made.worker, ports=["8080:80"]), web_server("", on=made.manager)
    made.deploy("shop", {"services": {"web": web, "client": client}})
    return made


def await_all_paths(cluster: TwoMachineCluster, *, is_encrypted: bool = True) -> None:
    """Return once full packets pass the overlay, the mesh and the encrypted tunnel."""
    ways = {
        "overlay": lambda: cluster.fetch(cluster.manager, "shop_client", "http://web/long"),
        "mesh": lambda: cluster.fetch_from_outside("long"),
    }
    if is_encrypted:
        ways["encrypted tunnel"] = lambda: cluster.fetch(cluster.manager, "bank_teller", "http://vault/long")
    for name, fetch in ways.items():
        assert len(until(f"a page comes through the {name}", fetch)) == LONG_ANSWER_BYTES


def test_a_stack_finds_its_services_by_name_on_the_other_machine(cluster: TwoMachineCluster) -> None:
    await_all_paths(cluster, is_encrypted=False)
    own = cluster.inside(cluster.manager, "shop_client", "hostname", "-i").output.split()[0]
    for name in ("web", "tasks.web", "shop_web.shop_default"):
        assert cluster.fetch(cluster.manager, "shop_client", f"http://{name}/cgi-bin/caller") == f"{own}\n"
    assert PLAIN_WORD.encode() in cluster.manager.on_the_cable()
    assert "no WireGuard" in cluster.manager.check("pyswarm", "node", "ls")


def test_the_mesh_keeps_the_clients_address(cluster: TwoMachineCluster) -> None:
    assert cluster.fetch_from_outside("cgi-bin/caller") == f"{CLIENT_ADDRESS}\n"
    assert PLAIN_WORD in cluster.manager.check("curl", "-sf", "--max-time", "15", "http://localhost:8080/long")


def test_a_node_without_wireguard_gets_no_task_of_an_encrypted_network_and_reports_why(
    cluster: TwoMachineCluster,
) -> None:
    services = {"vault": web_server(SECRET_WORD, on=cluster.worker), "teller": web_server("", on=cluster.manager)}
    cluster.deploy("bank", {"services": services, "networks": {"default": {"driver_opts": {"encrypted": ""}}}})
    waiting = ("pyswarm", "service", "ps", "--no-trunc", "bank_vault")
    until("the task reports why it waits", lambda: "cannot encrypt (no WireGuard)" in cluster.manager.check(*waiting))
    assert "WireGuard" in cluster.manager.run("pyswarm", "why", "bank_vault").output
    assert "bank_vault" not in cluster.worker.check("pyswarm", "container", "ls")


def test_nothing_of_an_encrypted_network_is_readable_on_the_cable(cluster: TwoMachineCluster) -> None:
    cluster.worker.shell(f"rm {NO_WIREGUARD}; systemctl restart pyswarmd")
    await_all_paths(cluster)
    assert SECRET_WORD in cluster.fetch(cluster.manager, "bank_teller", "http://vault/long")
    assert SECRET_WORD.encode() not in cluster.manager.on_the_cable()
    cluster.await_no_problems()


def test_an_encrypted_network_whose_device_is_removed_is_never_plain_and_comes_back(cluster: TwoMachineCluster) -> None:
    cluster.worker.check("nsenter", "--net=/run/pyswarm/overlay", "ip", "link", "delete", "pswwg")
    await_all_paths(cluster)
    assert SECRET_WORD.encode() not in cluster.manager.on_the_cable()


def test_netplan_apply_and_a_restart_of_networkd_stop_no_routing(cluster: TwoMachineCluster) -> None:
    for machine in cluster.machines:
        rules = machine.check("ip", "rule")
        plan = f"network: {{version: 2, ethernets: {{{CARD}: {{addresses: [{machine.address}/24]}}}}}}"
        machine.shell(f"""
            umask 077; echo '{plan}' > /etc/netplan/card.yaml; umask 022
            systemctl freeze pyswarmd # what holds, holds without a repair
            netplan apply; networkctl reload; systemctl restart systemd-networkd
            /lib/systemd/systemd-networkd-wait-online --interface={CARD}""")
        after = machine.check("ip", "rule")
        machine.check("systemctl", "thaw", "pyswarmd")
        assert after == rules
    await_all_paths(cluster)


def test_a_flushed_ruleset_is_restored(cluster: TwoMachineCluster) -> None:
    for machine in cluster.machines:
        machine.check("nft", "flush", "ruleset")
    await_all_paths(cluster)
    until("the guard is back", lambda: "pyswarm_guard" in cluster.worker.check("nft", "list", "tables"))


def test_a_port_blocked_by_ufw_is_reported_and_opening_it_is_enough(cluster: TwoMachineCluster) -> None:
    for machine in cluster.machines:
        machine.shell("ufw allow 2377/tcp; ufw --force enable")
    until("the port is named", lambda: "on udp 4790" in cluster.problems())
    for machine in cluster.machines:
        machine.check("ufw", "allow", "4790/udp")
    await_all_paths(cluster)
    cluster.await_no_problems()
    for machine in cluster.machines:
        machine.check("ufw", "disable")


def test_a_reload_of_firewalld_closes_no_published_port_and_no_network(cluster: TwoMachineCluster) -> None:
    for machine in cluster.machines:
        machine.shell("firewall-offline-cmd --add-port=2377/tcp --add-port=4789-4790/udp; systemctl start firewalld")
    await_all_paths(cluster)
    for machine in cluster.machines:
        machine.check("firewall-cmd", "--reload")
    await_all_paths(cluster)
    for machine in cluster.machines:
        machine.check("systemctl", "stop", "firewalld")


def test_docker_in_swarm_mode_shares_the_machine_and_the_port(cluster: TwoMachineCluster) -> None:
    worker = cluster.worker
    worker.check("systemctl", "start", "docker")
    worker.check("docker", "swarm", "init", "--advertise-addr", worker.address, "--default-addr-pool", "10.200.0.0/16")
    its_tunnels = "for each in /run/docker/netns/*; do nsenter --net=$each ip -d link show up type vxlan; done"
    until("Docker's ingress network is up", lambda: "dstport 4789" in worker.run("bash", "-c", its_tunnels).output)
    worker.check("iptables", "-P", "FORWARD", "DROP")  # as Docker sets it where it is the first to forward
    await_all_paths(cluster)
    worker.shell("docker swarm leave --force; systemctl stop docker.socket docker containerd")
    # Docker waits 5 s for its ingress network to go, which is too little here. What stays would keep the port open.
    worker.run("bash", "-c", "for each in /run/docker/netns/*; do nsenter --net=$each ip link delete vxlan0; done")
    left = worker.run("bash", "-c", f"{its_tunnels}; ip -d link show up type vxlan").output.splitlines()
    assert not [line for line in left if " id 4096 " in line]


def test_leaving_removes_all_network_state(cluster: TwoMachineCluster) -> None:
    for machine in reversed(cluster.machines):
        machine.check("pyswarm", "leave", "--force")
        traces = machine.run("bash", "-c", TRACES).output.splitlines()
        ours = ("pyswarm", "psw", "fwmark", "240.0.", ":4789", ":4790")
        assert [line for line in traces if any(word in line for word in ours)] == [], machine.address


def test_tests_that_need_this_kernel_pass(pair: tuple[CabledMachine, ...]) -> None:
    tests = f"cd {TREE}; .venv/bin/pytest -q -p no:cacheprovider --timeout 0 -m kernel {' '.join(NEED_WIREGUARD)}"
    assert "skipped" not in pair[0].shell(tests)
