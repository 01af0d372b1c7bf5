"""The steps of docs/guides/several-sites.md, over wireguard-go. The only task that serves runs on w1, behind NAT."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.labs.vpn_lab import HUB, PRIVATE_ADDRESS, VPN_ADDRESSES, VpnLab, vpn_lab
from lib.network.machine import await_local_address
from lib.network.mesh_machines import fragment_count, ip_batch
from lib.routes.route_lab import RouteLab

from pyswarm.deploy.lab.switch import BRIDGE

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

PAYLOAD = "0123456789" * 200_000
CLIENT6, HUB6 = "fd77::1", "fd77::2"
ECHO_PATH = "/cgi-bin/echo"
ECHO_SERVER = f"""\
mkdir -p /tmp/site/cgi-bin
cat > /tmp/site{ECHO_PATH} <<'END'
#!/bin/sh
head -c $CONTENT_LENGTH > /tmp/$$
printf 'Content-Length: %s\\r\\n\\r\\n' $CONTENT_LENGTH
cat /tmp/$$; rm /tmp/$$
END
chmod +x /tmp/site{ECHO_PATH}
echo serving
exec httpd -f -p 80 -h /tmp/site
"""


@pytest.fixture(scope="module")
def vpn() -> Iterator[VpnLab]:
    with vpn_lab() as vpn:
        cluster = vpn.cluster
        cluster.pyswarm("init", "--advertise-addr", VPN_ADDRESSES[HUB], on=HUB)
        join = ("join", "--token", cluster.pyswarm("join-token", "-q", "worker").strip(), f"{VPN_ADDRESSES[HUB]}:2377")
        cluster.pyswarm(*join, "--advertise-addr", VPN_ADDRESSES["w1"], on="w1")
        cluster.pyswarm(*join, "--advertise-addr", "wg0", on="w2")
        RouteLab(cluster)
        cluster.pyswarm("network", "create", "shop")
        create = ("service", "create", "-d", "--network", "shop", "--entrypoint", "sh", "--stop-grace-period", "1s")
        image = cluster.web_image("1")
        ports = ("--publish", "8080:80", "--publish", "shop.test:80/http")
        cluster.pyswarm(*create, "--name", "web", "--constraint", "node.hostname==w1", *ports, image, "-c", ECHO_SERVER)
        cluster.pyswarm(*create, "--name", "client", "--constraint", "node.hostname==w2", image, "-c", "sleep 9999")
        wait_until_serving(vpn)
        yield vpn


def wait_until_serving(vpn: VpnLab) -> None:
    hub = vpn.lab.host(HUB).address
    clients = [(vpn.internet, hub), (vpn.router("w2"), PRIVATE_ADDRESS)]
    for client, address in ((client, f"{ip}:{port}") for client, ip in clients for port in (8080, 80)):
        try:
            vpn.cluster.until(lambda c=client, a=address: all(post(c, a, "?") == "?" for _ in range(6)), address)
        except TimeoutError as error:
            error.add_note(f"{post(client, address, '?')}\n{vpn.cluster.pyswarm('service', 'ps', 'web', '--no-trunc')}")
            raise
    vpn.cluster.until(lambda: post_over_overlay(vpn, 10) == 10, "the overlay to answer")


def post(client: Path, address: str, body: str) -> str:
    """Return the response's body, or curl's error."""
    curl = ["curl", "-sS", "--noproxy", "*", "--connect-timeout", "2", "--max-time", "30", "--data-binary", "@-"]
    headers = ["--header", "Host: shop.test", "--header", "Expect:"]
    command = ["nsenter", f"--net={client}", *curl, *headers, f"http://{address}{ECHO_PATH}"]
    result = subprocess.run(command, input=body, capture_output=True, text=True, check=False)
    return result.stderr or result.stdout


def post_over_overlay(vpn: VpnLab, size: int) -> int:
    """Return how many bytes come back to the task on w2."""
    script = f"yes | head -c {size} > /tmp/body; wget -qO- --post-file /tmp/body http://web{ECHO_PATH} | wc -c"
    return int(vpn.cluster.pyswarm("service", "exec", "client.1", "sh", "-c", script, timeout_seconds=30))


@contextmanager
def no_fragments(vpn: VpnLab) -> Iterator[None]:
    before = {name: fragment_count(vpn.namespace(name)) for name in VPN_ADDRESSES}
    yield
    assert {name: fragment_count(vpn.namespace(name)) for name in VPN_ADDRESSES} == before


def data_paths(vpn: VpnLab) -> dict[str, tuple[str, int]]:
    nodes = json.loads(vpn.cluster.pyswarm("node", "inspect", *VPN_ADDRESSES))
    paths = {node["Description"]["Hostname"]: node["Description"]["DataPath"] for node in nodes}
    return {name: (path["Addr"], path["MTU"]) for name, path in paths.items()}


ON_VPN = {name: (address, 1280) for name, address in VPN_ADDRESSES.items()}


def test_nodes_use_the_vpn_and_doctor_finds_no_fault(vpn: VpnLab) -> None:
    assert data_paths(vpn) == ON_VPN
    for name in VPN_ADDRESSES:
        vpn.cluster.pyswarm("doctor", on=name)


def test_logs_and_exec_reach_a_node_behind_nat(vpn: VpnLab) -> None:
    assert "serving" in vpn.cluster.pyswarm("service", "logs", "web")
    assert vpn.cluster.pyswarm("service", "exec", "web.1", "ls", "/tmp/site").strip() == "cgi-bin"


def test_the_overlay_connects_two_nats_through_the_hub(vpn: VpnLab) -> None:
    with no_fragments(vpn):
        assert post_over_overlay(vpn, len(PAYLOAD)) == len(PAYLOAD)


@pytest.mark.parametrize("port", [8080, 80], ids=["mesh", "route"])
def test_clients_at_the_hub_and_in_the_other_private_network_cause_no_fragments(vpn: VpnLab, port: int) -> None:
    ip_batch(vpn.internet, f"address replace {CLIENT6}/64 dev {BRIDGE} nodad")
    ip_batch(vpn.namespace(HUB), f"address replace {HUB6}/64 dev eth0 nodad")
    await_local_address(vpn.internet, CLIENT6)
    await_local_address(vpn.namespace(HUB), HUB6)
    clients = [
        (vpn.internet, vpn.lab.host(HUB).address),
        (vpn.internet, f"[{HUB6}]"),
        (vpn.router("w2"), PRIVATE_ADDRESS),
        (vpn.namespace("w2"), "127.0.0.1"),
    ]
    for client, address in clients * 2:  # the mesh picks one of the proxy's tasks at random
        with no_fragments(vpn):
            response = post(client, f"{address}:{port}", PAYLOAD)
        is_intact = response == PAYLOAD  # pytest would compare the two character by character
        assert is_intact, f"{address}: {response[:200]}"


def test_nodes_return_to_a_vpn_that_starts_after_pyswarmd(vpn: VpnLab) -> None:
    """Until then, the route to a node's advertised address leads through eth0."""

    def failed_attempts(name: str) -> int:
        return vpn.cluster.log(name, "pyswarm-worker").count("it does not answer")

    for name in VPN_ADDRESSES:
        vpn.lab.kill(name)
    before = {name: failed_attempts(name) for name in VPN_ADDRESSES}
    for name in VPN_ADDRESSES:
        vpn.boot(name)
    vpn.cluster.until(lambda: all(failed_attempts(name) > before[name] for name in before), "the agents to start")
    for name in VPN_ADDRESSES:
        vpn.start_wg_quick(name)
    wait_until_serving(vpn)
    assert data_paths(vpn) == ON_VPN
    with no_fragments(vpn):
        assert len(post(vpn.internet, f"{vpn.lab.host(HUB).address}:8080", PAYLOAD)) == len(PAYLOAD)
