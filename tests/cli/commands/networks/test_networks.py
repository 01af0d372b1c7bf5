"""`pyswarm network …`, and networks in other commands' output, against managers with canned responses."""

import json
import os
from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.control import FakeControl, serving
from lib.network.expected_views import a_peer_node
from lib.source_checks.source import ROOT
from lib.specs.builders import a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.client.networking import node_networks
from pyswarm.cli.client.run import run
from pyswarm.cli.library.networks import inspection
from pyswarm.cli.settings import Settings
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.errors import SwarmWarning
from pyswarm.proto.model.network_views import Endpoint, NetworkService, NetworkViewUpdate, Peer
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec, NetworkTrouble, Subnet, VirtualAddress
from pyswarm.proto.model.objects import Network, Revision
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.v1 import networks_pb2, runtime_pb2_grpc
from pyswarm.proto.v1 import runtime_pb2 as pb

BACK = Network(
    "b4ck000000000000000000000",
    spec=NetworkSpec("back", {"tier": "2"}, attachable=True, ipv6=True),
    subnets=(Subnet("10.0.16.0/20", gateway="10.0.16.1"), Subnet("fd00:1::/64", gateway="fd00:1::1")),
    vni=4097,
)
LAN = Network("l4n0000000000000000000000", spec=NetworkSpec("lan", driver="bridge"))
ON_BACK = NetworkViewUpdate(
    BACK.id,
    endpoints=(
        Endpoint("10.0.16.2", 1, "t1", "web.1.t1", service_id="s1", is_serving=True),
        Endpoint("10.0.16.3", 2, "t2", "web.2.t2", service_id="s1"),
    ),
    services=(NetworkService("s1", "web", virtual_address="10.0.31.254"),),
    peers=(Peer(1, "m1", "192.0.2.1"), Peer(2, "w1", "192.0.2.2")),
)


class Runtime(runtime_pb2_grpc.RuntimeServicer):
    """Its containers have no process, but for `own`, which is this one."""

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        def one(id: str, address: str, namespace: str = "/ns", pid: int = 0, state: Any = pb.CONTAINER_RUNNING) -> Any:
            config = pb.ContainerConfig(
                hostname="h", extra_hosts=[f"h:{address}"] * bool(address), network_namespace=namespace,
                dns_servers=[EMBEDDED_DNS_ADDRESS] * address.startswith("10."),
                labels={"pyswarm.task.name": f"web.1.{id}"},
            )  # fmt: skip
            return pb.Container(id=id, config=config, state=state, pid=pid)

        others = [one("alone", ""), one("own", "", "host", os.getpid()), one("old", "", state=pb.STOPPED)]
        return pb.ListContainersResponse(containers=[one("t1", "10.0.16.2"), one("plain", "172.30.0.2"), *others])


@pytest.fixture
def cluster(pyswarm: Any, control: FakeControl) -> Iterator[FakeControl]:
    control.networks = {BACK.id: BACK, LAN.id: LAN}
    control.views = {BACK.id: ON_BACK}
    with serving(pyswarm.paths.runtime_socket, lambda s: runtime_pb2_grpc.add_RuntimeServicer_to_server(Runtime(), s)):
        yield control


def test_ls_has_dockers_columns_and_filters(pyswarm: Any, cluster: FakeControl) -> None:
    assert pyswarm.ok("network", "ls") == (
        "NETWORK ID     NAME      DRIVER    SCOPE\n"
        "b4ck00000000   back      overlay   swarm\n"
        "bridge         bridge    bridge    local\n"
        "host           host      host      local\n"
        "ingress        ingress   overlay   swarm\n"
        "l4n000000000   lan       bridge    swarm\n"
        "none           none      null      local\n"
    )
    kept = {
        "driver=bridge": "bridge lan", "name=n": "ingress lan none", "name=^n": "none", "id=4ck": "back",
        "label=tier=2": "back", "scope=swarm": "back ingress lan", "type=custom": "back lan", "dangling=true": "lan",
    }  # fmt: skip
    assert {f: " ".join(pyswarm.ok("network", "ls", "-f", f, "--format", "{{.Name}}").split()) for f in kept} == kept
    output = pyswarm.ok("network", "ls", "-f", "name=back", "--no-trunc", "--format", "table {{.ID}}\t{{.IPv6}}")
    assert output.split() == ["NETWORK", "ID", "IPV6", BACK.id, "true"]


def test_outside_a_cluster_there_are_the_built_in_networks(pyswarm: Any) -> None:
    assert pyswarm.ok("network", "ls", "-q").split() == ["bridge", "host", "none"]
    assert pyswarm.ok("network", "inspect", "-f", "{{.Driver}}", "none") == "null\n"
    assert "network back not found" in pyswarm.fails("network", "inspect", "back")
    assert "not a swarm manager" in pyswarm.fails("network", "create", "-d", "overlay", "back")


def test_inspect_has_this_nodes_containers_and_with_verbose_all_tasks(pyswarm: Any, cluster: FakeControl) -> None:
    result = pyswarm.run("network", "inspect", "back", "gone")
    assert (result.status, result.err.splitlines()[0]) == (1, "Error: network gone not found")
    (found,) = json.loads(result.out)
    assert found["IPAM"]["Config"][0] == {"Subnet": "10.0.16.0/20", "Gateway": "10.0.16.1"}
    assert found["Options"] == {"com.docker.network.driver.overlay.vxlanid_list": "4097"}
    assert {id: (c["IPv4Address"], c["IPv6Address"]) for id, c in found["Containers"].items()} == {
        "t1": ("10.0.16.2/20", "fd00:1::2/64")
    }
    assert (found["Peers"][1], "Services" in found) == ({"Name": "w1", "IP": "192.0.2.2"}, False)
    assert json.loads(pyswarm.ok("inspect", "--type", "network", "back")) == [found]
    web = json.loads(pyswarm.ok("network", "inspect", "-v", "back"))[0]["Services"]["web"]
    assert (web["VIP"], [task["Info"]["Host IP"] for task in web["Tasks"]]) == (
        "10.0.31.254",
        ["192.0.2.1", "192.0.2.2"],
    )
    built_in = json.loads(pyswarm.ok("network", "inspect", "bridge", "host", "none", "ingress"))
    assert [list(each["Containers"]) for each in built_in] == [["plain"], ["own"], ["alone"], []]


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        ("create --ingress n", 125, "--ingress is not supported. The routing mesh is built in"),
        ("create --ipv4=false n", 1, "--ipv4=false is not supported"),
        ("create --ipam-driver dhcp n", 1, "--ipam-driver dhcp is not supported"),
        ("create -d macvlan n", 1, "unknown network driver 'macvlan'"),
        ("create -d overlay --scope local n", 1, "--scope local conflicts with --driver overlay"),
        ("create host", 1, "pre-defined network"),
        ("create --subnet 10.1.0.0/24,10.2.0.0/24 n", 1, "already has the IPv4 subnet 10.1.0.0/24"),
        ("create --gateway 10.1.0.1 n", 1, "no matching subnet for --gateway 10.1.0.1"),
        ("create --subnet 10.1.0.0/24 --ip-range 10.1.0.0/23 n", 1, "no matching subnet for --ip-range"),
        ("create --subnet 10.1.0.0/24 --gateway 10.1.0.1 --gateway 10.1.0.2 n", 1, "already has 10.1.0.1"),
        ("create --subnet 10.1.0.0/24 --aux-address a=fd00::1 n", 1, "no matching subnet for --aux-address"),
        ("ls -f type=own", 1, "Use one of custom, builtin"),
        ("connect --link db back t1", 1, "--link is not supported"),
        ("connect host t1", 1, "network host is not manually attachable"),
    ],
)
def test_invalid_input_is_rejected_before_any_request(pyswarm: Any, words: str, status: int, message: str) -> None:
    found = pyswarm.run("network", *words.split())
    assert (found.status, message in found.err) == (status, True), found


def test_connect_and_disconnect_act_on_a_local_container(pyswarm: Any, cluster: FakeControl) -> None:
    assert pyswarm.ok("network", "connect", "--alias", "a,b", "--ip6", "fd00:1::102", "back", "web.1.plain") == ""
    assert cluster.last_request(networks_pb2.ConnectContainerRequest) == networks_pb2.ConnectContainerRequest(
        network=BACK.id, container_id="plain", aliases=["a", "b"], address="10.0.17.2"
    )
    assert "does not match" in pyswarm.fails("network", "connect", "--ip6", "fd00:2::2", "back", "plain")
    assert "container old is not running" in pyswarm.fails("network", "connect", "back", "old")
    assert "no such container" in pyswarm.fails("network", "disconnect", "back", "web.2.t2")
    pyswarm.ok("network", "disconnect", "-f", "back", "web.2.t2")
    assert cluster.last_request(networks_pb2.DisconnectContainerRequest).container_id == "t2"


def test_connect_waits_until_the_container_has_its_address(
    pyswarm: Any, cluster: FakeControl, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_networks, "LINK_TIMEOUT_SECONDS", 0.05)
    pyswarm.ok("network", "connect", "--ip", "127.0.0.1", "back", "own")
    assert "does not have 192.0.2.99" in pyswarm.fails("network", "connect", "--ip", "192.0.2.99", "back", "own")


def test_a_containers_networks_are_derived_from_its_addresses(
    pyswarm: Any, cluster: FakeControl, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "addresses_of", lambda _: {"127.0.0.1", "172.30.0.2", "10.0.16.2"})

    def of(id: str) -> dict[str, tuple[str, int, str]]:
        found = run(inspection.with_container_networks(Settings(pyswarm.paths), {"Id": id, "NetworkSettings": {}}))
        networks = found["NetworkSettings"]["Networks"]
        return {name: (on["IPAddress"], on["IPPrefixLen"], on["GlobalIPv6Address"]) for name, on in networks.items()}

    back, bridge = {"back": ("10.0.16.2", 20, "fd00:1::2")}, {"bridge": ("172.30.0.2", 0, "")}
    assert [of(id) for id in ("t1", "plain", "own", "old")] == [back, bridge | back, {"host": ("", 0, "")}, {}]
    pyswarm.paths.manager_socket.unlink()
    with pytest.warns(SwarmWarning, match="no manager responded"):
        assert of("plain") == bridge


def on_back(cluster: FakeControl) -> None:
    service = a_service("s1", name="web")
    uses = (NetworkReference(BACK.id, "back", ("www",)),)
    spec = replace(service.spec, task_template=replace(service.spec.task_template, networks=uses))
    cluster.add(replace(service, spec=spec, virtual_addresses=(VirtualAddress(BACK.id, "10.0.31.254"),)))


def test_services_and_tasks_are_inspected_with_their_addresses(pyswarm: Any, cluster: FakeControl) -> None:
    on_back(cluster)
    task = replace(a_task("t2", service="s1"), addresses=("10.0.16.3",))
    template = TaskSpec(networks=cluster.services["s1"].spec.task_template.networks)
    cluster.add(task, Revision(task.revision_id, service_id="s1", task_template=template))
    (found,) = json.loads(pyswarm.ok("service", "inspect", "web"))
    assert found["Spec"]["TaskTemplate"]["Networks"] == [{"Target": BACK.id, "Aliases": ["www"]}]
    assert found["Endpoint"]["VirtualIPs"] == [{"NetworkID": BACK.id, "Addr": "10.0.31.254/20"}]
    assert "Networks:\n back  10.0.31.254  also as www\n" in pyswarm.ok("service", "inspect", "--pretty", "web")
    (attachment,) = json.loads(pyswarm.ok("inspect", "--type", "task", "t2"))[0]["NetworksAttachments"]
    assert (attachment["Network"]["Spec"]["Name"], attachment["Addresses"]) == (
        "back",
        ["10.0.16.3/20", "fd00:1::3/64"],
    )


@pytest.mark.long
def test_update_adds_changes_and_removes_networks_by_name_or_id(pyswarm: Any, cluster: FakeControl) -> None:
    on_back(cluster)

    def after(*words: str) -> tuple[NetworkReference, ...]:
        pyswarm.ok("service", "update", "-d", *words, "web")
        return cluster.services["s1"].spec.task_template.networks

    changed = NetworkReference(BACK.id, "back", ("a", "b"), {"k": "v=w"})
    added = ("--network-add", f"name={BACK.id},alias=a,alias=b,driver-opt=k=v=w", "--network-add", "b4")
    assert after(*added) == (NetworkReference(network_name="b4"), changed)
    assert "--network-rm lan: not found in the service" in pyswarm.fails(
        "service", "update", "--network-rm", "lan", "web"
    )
    assert "more than once" in pyswarm.fails(
        "service", "update", "--network-add", "a", "--network-add", "name=a", "web"
    )
    assert "ip is not supported for services" in pyswarm.fails(
        "service", "update", "--network-add", "name=a,ip=10.0.0.9", "web"
    )
    assert after("--network-rm", BACK.id[:12], "--network-rm", "b4") == ()


def test_network_problems_of_ready_nodes_are_printed_as_warnings(pyswarm: Any, control: FakeControl) -> None:
    problems = (NetworkTrouble("it does not hear m1 on udp 4789", "Open the port."),)
    for node in (a_node("n1"), a_node("n2", state=NodeState.DOWN)):
        control.add(replace(node, status=replace(node.status, network_troubles=problems)))
    result = pyswarm.run("node", "ls", "-q")
    host = control.nodes["n1"].description.hostname
    assert (result.out, result.err) == (
        "n1\nn2\n",
        f"Warning: {host}: it does not hear m1 on udp 4789. Open the port.\n",
    )
    assert "udp 4789. Open the port." in pyswarm.ok("node", "inspect", "--pretty", "n2")
    assert json.loads(pyswarm.ok("node", "inspect", "n1"))[0]["Status"]["NetworkProblems"][0]["Remedy"]


@pytest.mark.parametrize("flag", ["--data-path-encryption", "--rotate-data-path-keys", "--data-path-encryption=false"])
def test_a_change_of_the_encryption_names_the_nodes_that_cannot_encrypt(
    pyswarm: Any, control: FakeControl, flag: str
) -> None:
    without_wireguard = a_peer_node(1)
    control.add(without_wireguard)

    result = pyswarm.run("update", flag)

    warning = f"stays unencrypted: {without_wireguard.description.hostname} (no WireGuard)"
    assert (result.status, warning in result.err) == (0, not flag.endswith("=false"))


def test_mesh_nodes_are_named_by_constraints_and_an_empty_one_means_all(pyswarm: Any, control: FakeControl) -> None:
    pyswarm.ok("update", "--mesh-nodes", "node.role==worker", "--mesh-nodes", "node.labels.edge==1")
    pyswarm.ok("update", "--task-history-limit", "3")
    pyswarm.fails("update", "--mesh-nodes", "edge")
    assert control.cluster.spec.mesh_nodes == ("node.role==worker", "node.labels.edge==1")
    pyswarm.ok("update", "--mesh-nodes", "")
    assert not control.cluster.spec.mesh_nodes


def deploy(pyswarm: Any, more: str = "") -> Any:
    text = f"services: {{web: {{image: web:1}}, dns: {{image: dns:1, network_mode: host}}}}\n{more}"
    return pyswarm.run("stack", "deploy", "-d", "--resolve-image", "never", "-c", "-", "s", input=text)


def test_an_external_network_that_is_missing_is_named_with_its_line(pyswarm: Any, cluster: FakeControl) -> None:
    result = deploy(pyswarm, "networks: {default: {external: true, name: edge}}")
    assert result.err.startswith('Error: <stdin>:2:12: network "edge" is declared as external, but could not be found')
    assert not cluster.services
    assert deploy(pyswarm, "networks: {default: {external: true, name: back}}").status == 0


def test_the_manual_states_that_multicast_and_broadcast_are_not_carried() -> None:
    differences = (ROOT / "docs" / "reference" / "differences.md").read_text()
    (row,) = [line for line in differences.splitlines() if line.startswith("| multicast and broadcast |")]
    assert "not carried" in row
    assert "`tasks.SERVICE`" in row, "what to use instead"
