"""The proxy's network on a lab: routed services do not meet on it, and keep their own networks as they were."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from lib.routes.route_lab import RouteLab, route_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SERVICES = {"shop": ("m1", "front"), "vault": ("w1", "closed"), "blog": ("w1", ""), "wiki": ("m1", "bridge")}
"""The node and the network of each."""

# It listens late, only on its own address, and has no health check.
SERVER = "sleep 1; mkdir /site; echo $NAME > /site/index.html; exec httpd -f -p $ADDRESS:8000 -h /site"


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    with route_lab() as routes:
        pyswarm = routes.cluster.pyswarm
        routes.update_proxy(replicas=1, constraints=["node.hostname==m1"])
        pyswarm("network", "create", "front")
        pyswarm("network", "create", "--internal", "closed")
        for name, (node, network) in SERVICES.items():
            pyswarm(
                *("service", "create", "-d", "--name", name, "--publish", f"{name}.test:8000/http", "--init"),
                *("--constraint", f"node.hostname=={node}", *(("--network", network) if network else ())),
                *("--env", f"NAME={name}", "--env", "ADDRESS={{.Task.Address}}", "--update-monitor", "1s"),
                *(routes.backend_image, "sh", "-c", SERVER),
            )
        for name in SERVICES:
            for node in ("m1", "w1"):
                assert routes.wait_for(routes.client(node), f"http://{name}.test/").body == f"{name}\n"
        yield routes


def shell(routes: RouteLab, service: str, script: str) -> str:
    return routes.cluster.pyswarm("service", "exec", service, "sh", "-c", f"exec 2>&1; {script}; true").strip()


def proxy_network_address(routes: RouteLab, service: str) -> str:
    return shell(routes, service, "ip -4 -o address show proxy0").split()[3].partition("/")[0]


def test_routed_services_reach_neither_each_other_nor_the_proxy(routes: RouteLab) -> None:
    (network,) = json.loads(routes.cluster.pyswarm("network", "inspect", "--verbose", "pyswarm-proxy"))
    targets = {
        name: [
            f"{address} {8000 if name in SERVICES else 80}"
            for address in (service["VIP"], *(task["EndpointIP"] for task in service["Tasks"]))
        ]
        for name, service in network["Services"].items()
    }
    assert targets.keys() == {*SERVICES, "pyswarm-proxy"}
    for client in SERVICES:
        others = [target for name, of_service in targets.items() if name != client for target in of_service]
        output = shell(routes, client, "; ".join(f"nc -w 5 {target} </dev/null" for target in others))
        assert output.count("Connection refused") == len(others), output


def test_the_network_has_no_names(routes: RouteLab) -> None:
    # The queries of a task on an internal network are not forwarded.
    address = proxy_network_address(routes, "shop")
    names = ("vault", "shop", "tasks.shop", "shop.pyswarm-proxy", "pyswarm-proxy", address)
    output = shell(routes, "vault", "; ".join(f"nslookup {name}" for name in names))
    assert output.count("Name:") == 1, output
    assert "name =" not in output


def test_tasks_keep_their_address_and_default_route(routes: RouteLab) -> None:
    for name in SERVICES:
        output = shell(routes, name, "echo $ADDRESS; hostname -i; ip -4 -o address show eth0; ip route")
        address, of_hostname, eth0, *table = output.splitlines()
        assert address == of_hostname
        assert f" {address}/" in eth0
        default_links = [line.split()[4] for line in table if line.startswith("default")]
        assert default_links == {"shop": ["eth1"], "vault": []}.get(name, ["eth0"])


def test_tasks_and_nodes_reach_routes_at_any_nodes_published_ports(routes: RouteLab) -> None:
    hosts = routes.cluster.up()

    def script(*addresses: str) -> str:
        return "; ".join(
            f"timeout 10 busybox wget -qO- --header 'Host: shop.test' http://{address}/"
            f" && busybox nc -w 5 {address} 443 </dev/null && echo open"
            for address in addresses
        )

    addresses = [host.address for host in hosts]
    for name in ("shop", "blog", "wiki"):
        assert shell(routes, name, script(*addresses)).split() == ["shop", "open"] * 2
    for host in hosts:
        assert host.run("sh", "-c", script("127.0.0.1", *addresses)).stdout.split() == ["shop", "open"] * 3
    assert shell(routes, "vault", script(*addresses)).count("Network is unreachable") == 2


def test_an_update_of_a_service_without_a_health_check_loses_no_request(routes: RouteLab) -> None:
    client, bodies = routes.client(), set()
    arguments = ("service", "update", "--update-order", "start-first", "--env-add", "NAME=new", "blog")
    with ThreadPoolExecutor(1) as thread:
        update = thread.submit(routes.cluster.pyswarm, *arguments)
        while not update.done():
            bodies.add(client.get("http://blog.test/").body)
        update.result()
    assert bodies == {"blog\n", "new\n"}
