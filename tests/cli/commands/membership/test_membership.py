"""`init`, `join`, `join-token`, `leave`, `info`, `version`: their requests to pyswarmd, and their errors."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.fakes.control import FakeControl, serving_control
from lib.fakes.supervisor import FakeSupervisor, serving_supervisor
from lib.specs.builders import a_node
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.nodes import join as join_client
from pyswarm.cli.library.membership import join as join_library
from pyswarm.cli.library.membership import readdress
from pyswarm.cli.library.path_checks.facts import PathFacts
from pyswarm.common.node.addresses import (
    InterfaceAddress,
    advertise_address,
    listen_address,
    machine_addresses,
    with_port,
)
from pyswarm.common.node.kept_volumes import write_kept_volumes
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NoLeader, PermissionDenied
from pyswarm.proto.model.objects import ManagerStatus, Node, NodeStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import NodeState, Role
from pyswarm.proto.v1 import control_pb2, path_checks_pb2

STATUS = {
    "ok": True,
    "node_id": "n1",
    "cluster_id": "cluster1",
    "role": "manager",
    "advertise_addr": "10.0.0.1",
    "managers": [{"node_id": "n1", "addr": "10.0.0.1:2377"}],
    "daemons": [{"name": "pyswarm-manager", "pid": 7, "running": True, "restarts": 2}],
}


@pytest.fixture
def pyswarmd(pyswarm: Any) -> Iterator[FakeSupervisor]:
    fake = FakeSupervisor(
        {
            "status": [STATUS],
            "init": [{"progress": "making the root CA"}, {"ok": True, "node_id": "n1", "cluster_id": "cluster1"}],
            "join": [{"ok": True, "node_id": "n2", "role": "worker"}],
            "force-new-cluster": [{"ok": True, "node_id": "n1", "removed": []}],
            "leave": [{"ok": True}],
        }
    )
    with serving_supervisor(pyswarm.paths.supervisor_socket, fake):
        yield fake


def test_init_prints_dockers_text(pyswarm: Any, pyswarmd: FakeSupervisor, control: Any) -> None:
    result = pyswarm.run("init", "--advertise-addr", "10.0.0.1", "--cert-expiry", "48h", "--dispatcher-heartbeat", "2s")
    assert result.status == 0
    assert result.out == (
        "Swarm initialized: current node (n1) is now a manager.\n\n"
        "To add a worker to this swarm, run the following command:\n\n"
        "    pyswarm join --token SWMTKN-1-d-worker 10.0.0.1:2377\n\n"
        "To add a manager to this swarm, run 'pyswarm join-token manager' and follow the instructions.\n"
    )
    assert result.err == "making the root CA\n"
    assert pyswarmd.asked[-1] == {
        "op": "init",
        "advertise_addr": "10.0.0.1",
        "listen_addr": "0.0.0.0",
        "autolock": False,
        "availability": "active",
        "heartbeat_seconds": 2.0,
        "cert_expiry_seconds": 172800.0,
        "task_history_limit": 5,
    }


def test_init_and_join_pass_on_the_network_flags(
    pyswarm: Any, pyswarmd: FakeSupervisor, control: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(join_client, "machine_addresses", lambda: [ETH0, ETH1])
    where = ["--advertise-addr", "eth0", "--data-path-addr", "eth1"]
    pools = ["--default-addr-pool", "10.20.0.0/16,10.30.0.0/16", "--default-addr-pool", "10.40.0.0/16"]

    pyswarm.ok("init", *where, *pools, "--default-addr-pool-mask-length", "24", "--data-path-port", "7789")
    born = pyswarmd.asked[-1]
    pyswarm.ok("join", "--token", "x", *where, "10.0.0.9")

    assert born["default_addr_pools"] == ["10.20.0.0/16", "10.30.0.0/16", "10.40.0.0/16"]
    assert (born["subnet_size"], born["data_path_port"]) == (24, 7789)
    assert born["data_path_addr"] == pyswarmd.asked[-1]["data_path_addr"] == ETH1.address


@pytest.mark.parametrize(
    ("flags", "warns"), [(["eth1"], True), (["eth0"], False), (["eth1", "--data-path-addr", "eth0"], False)]
)
def test_join_warns_of_an_address_on_another_interface_than_the_route_to_the_manager(
    pyswarm: Any, pyswarmd: FakeSupervisor, monkeypatch: pytest.MonkeyPatch, flags: list[str], warns: bool
) -> None:
    monkeypatch.setattr(join_client, "machine_addresses", lambda: [ETH0, ETH1])
    monkeypatch.setattr(join_library, "route_source", {"10.0.0.9": ETH0.address}.get)
    result = pyswarm.run("join", "--token", "x", "--advertise-addr", *flags, "10.0.0.9")
    assert "joined" in result.out
    assert ("node update --advertise-addr eth0 self" in result.err) == warns


def test_other_ports_are_passed_on(pyswarm: Any, pyswarmd: FakeSupervisor, control: Any) -> None:
    flags = ("--advertise-addr", "10.0.0.1", "--listen-addr", "0.0.0.0:3377", "--raft-port", "8946")
    assert "SWMTKN-1-d-worker 10.0.0.1:3377\n" in pyswarm.ok("init", *flags)
    assert pyswarmd.asked[-1].items() >= {"listen_addr": "0.0.0.0", "port": 3377, "raft_port": 8946}.items()


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("eth0:1", "eth0:1", None),
        ("eth0:1:3377", "eth0:1", 3377),
        ("fd00::3377", "fd00::3377", None),
        ("[fd00::1]:3377", "[fd00::1]", 3377),
        (":3377", "", 3377),
    ],
)
def test_aliases_and_ipv6_addresses_are_not_mistaken_for_ports(text: str, host: str, port: int | None) -> None:
    advertised, _, ports = split_port_flags(text, "::", None, [("eth0:1", "10.0.0.1")])
    assert (advertised, ports.get("port")) == (host, port)


def test_commands_also_work_under_swarm(pyswarm: Any, pyswarmd: FakeSupervisor, control: Any) -> None:
    assert "Swarm initialized" in pyswarm.ok("swarm", "init", "--advertise-addr", "10.0.0.1")
    assert pyswarm.ok("swarm", "join-token", "-q", "worker") == "SWMTKN-1-d-worker\n"


def test_an_error_of_pyswarmd_is_reported_with_its_remedy(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    refusal = {"ok": False, "code": "failed-precondition", "message": "already part of a cluster", "remedy": "Leave."}
    pyswarmd.answers["init"] = [refusal]
    assert pyswarm.fails("init", "--advertise-addr", "10.0.0.1") == "Error: already part of a cluster\nLeave.\n"


def test_a_disconnect_of_pyswarmd_is_reported(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    pyswarmd.answers["leave"] = [{"progress": "stopping"}]
    assert pyswarm.fails("leave") == (
        "stopping\nError: pyswarmd closed the connection without an answer\nSee its log, then try again.\n"
    )


def test_join_sends_the_full_address(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    words = ["join", "--token", " SWMTKN-1-x ", "--advertise-addr", "10.0.0.2", "--availability", "drain", "10.0.0.1"]
    assert pyswarm.ok(*words) == "This node joined a swarm as a worker.\n"
    assert pyswarmd.asked[-1] == {
        "op": "join",
        "token": "SWMTKN-1-x",
        "remote": "10.0.0.1:2377",
        "advertise_addr": "10.0.0.2",
        "listen_addr": "0.0.0.0",
        "availability": "drain",
    }


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        (["join", "10.0.0.1"], 1, "Missing option '--token'"),
        (["join", "--token", "x"], 1, "Missing argument"),
        (["join", "--token", "x", "10.0.0.1:port"], 1, '"10.0.0.1:port" is not an address'),
        (["join", "--token", "x", "--advertise-addr", "1.2.3", "h"], 1, "neither an IP address nor an interface"),
        (["init", "--advertise-addr", "10.0.0.1:65535"], 1, 'invalid port in "10.0.0.1:65535"'),
        (["init", "--advertise-addr", "10.0.0.1:99", "--listen-addr", ":98"], 1, "on port 98 and advertise port 99"),
        (["init", "--listen-addr", "x", "--advertise-addr", "10.0.0.1"], 1, '"x" is neither'),
        (["init", "--data-path-addr", "192.0.2.77"], 1, "this machine has no address 192.0.2.77"),
        (["init", "--data-path-addr", "lo"], 1, "cannot be used as a data path address"),
        (["init", "--data-path-addr", "10.0.0.1:4789"], 1, "has a port"),
        (["init", "--data-path-port", "80"], 1, "invalid data path port 80"),
        (["init", "--default-addr-pool", "10.0.0.0/24"], 1, "smaller than one subnet of /20"),
        (["init", "--force-new-cluster", "--data-path-port", "7789"], 1, "cannot be changed"),
        (["init", "--cert-expiry", "soon"], 125, '"soon" is not a duration'),
    ],
)
def test_invalid_input_is_rejected_before_pyswarmd_is_started(
    pyswarm: Any, words: list[str], status: int, message: str
) -> None:
    result = pyswarm.run(*words)
    assert result.status == status
    assert message in result.err
    assert not pyswarm.paths.logs.exists()


def test_join_token_prints_the_join_command(pyswarm: Any, control: Any) -> None:
    manager = replace(a_node("n1", role=Role.MANAGER), manager_status=ManagerStatus("r", "10.0.0.1:2377"))
    control.add(manager)
    assert pyswarm.ok("join-token", "manager") == (
        "To add a manager to this swarm, run the following command:\n\n"
        "    pyswarm join --token SWMTKN-1-d-manager 10.0.0.1:2377\n"
    )
    assert pyswarm.ok("join-token", "--rotate", "worker").startswith(
        "Successfully rotated worker join token.\n\nTo add a worker"
    )
    assert pyswarm.ok("join-token", "--rotate", "-q", "worker") == "SWMTKN-1-d-fresh\n"


def test_leave_passes_force_on(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    assert pyswarm.ok("leave", "--force") == "Node left the swarm.\n"
    assert pyswarmd.asked[-1] == {"op": "leave", "force": True}


def test_leave_warns_of_services_whose_data_is_on_the_node(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    pyswarm.paths.worker.mkdir(parents=True, exist_ok=True)
    write_kept_volumes(pyswarm.paths.kept_volumes_file, {"shop_data": "shop_db", "restored": ""})
    result = pyswarm.run("leave", "--force")
    assert result.status == 0
    assert "Warning: the local volume shop_data of service shop_db stays on this machine" in result.err
    assert "restored" not in result.err


def test_info_of_a_manager(pyswarm: Any, pyswarmd: FakeSupervisor, control: Any) -> None:
    assert pyswarm.ok("info").partition("Settings:")[0] == (
        "Server Version:     9.9\n"
        "Swarm:              active\n"
        "Cluster:\n"
        " NodeID:            n1\n"
        " Is Manager:        true\n"
        " ClusterID:         cluster1\n"
        " Managers:          1\n"
        " Nodes:             0\n"
        " Default Address Pool: 10.0.0.0/8\n"
        " SubnetSize:        20\n"
        " Data Path Port:    4789\n"
        " Path Encryption:   on\n"
        " Leader:            this node\n"
        " Term:              3\n"
        " Applied Version:   100\n"
        " Node Address:      10.0.0.1\n"
        "Manager Addresses:\n"
        " 10.0.0.1:2377\n"
        "Daemons:\n"
        " pyswarm-manager:   running, pid 7, restarted 2 times\n"
        "Logging Driver:     json-file\n"
        f"Data Root:          {pyswarm.paths.runtime}\n"
    )
    found = json.loads(pyswarm.ok("info", "--format", "json"))
    assert (found["Term"], found["AppliedVersion"], found["ControlAvailable"]) == (3, 100, True)
    assert found["Daemons"] == [{"Name": "pyswarm-manager", "Pid": 7, "Running": True, "Restarts": 2}]


def test_info_shows_the_settings_in_force_and_what_is_wrong_with_the_file(
    pyswarm: Any, pyswarmd: FakeSupervisor, control: Any
) -> None:
    file = pyswarm.paths.config_file
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text('log-level = "debug"\nlabel = 1\n')
    result = pyswarm.ok("info")
    assert '\n log-level = "debug"\n' in result
    assert f"Warnings:\n {file}: unknown setting label: did you mean labels?\n" in result
    found = json.loads(pyswarm.ok("info", "--format", "json"))
    assert (found["Settings"]["raft.heartbeat-seconds"], len(found["Warnings"])) == (0.1, 2)


def test_info_puts_the_warnings_of_the_cluster_before_those_of_the_node(
    pyswarm: Any, pyswarmd: FakeSupervisor, control: Any
) -> None:
    pyswarm.paths.config_file.parent.mkdir(parents=True, exist_ok=True)
    pyswarm.paths.config_file.write_text("label = 1\n")
    control.nodes["n2"] = Node(id="n2", status=NodeStatus(state=NodeState.UNKNOWN, reason=ReasonCode.SILENT.of()))
    first, second, *_ = pyswarm.ok("info").partition("Warnings:\n")[2].splitlines()
    assert "no heartbeat from 1 node; evictions are held" in first
    assert "unknown setting label" in second


def test_info_shows_the_settings_that_docker_shows_and_no_token(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    pyswarm.paths.config_file.parent.mkdir(parents=True, exist_ok=True)
    pyswarm.paths.config_file.write_text(
        'registry-mirrors = ["https://mirror.lab"]\ndefault-address-pools = [{base = "10.210.0.0/16", size = 24}]\n'
        'log-driver = "splunk"\nlog-opts = {splunk-url = "https://splunk.lab", splunk-token = "hunter2"}\n'
    )
    text = pyswarm.ok("info")
    assert "Logging Driver:     splunk\n" in text
    assert "Registry Mirrors:\n https://mirror.lab/\nDefault Address Pools:\n Base: 10.210.0.0/16, Size: 24\n" in text
    assert 'splunk-token = "<hidden>"' in text
    assert "hunter2" not in text + pyswarm.ok("info", "--format", "json")


@pytest.mark.parametrize("is_up", [True, False])
def test_info_has_the_names_that_dockers_scripts_read(pyswarm: Any, pyswarmd: FakeSupervisor, is_up: bool) -> None:
    if not is_up:
        pyswarmd.answers["status"] = [{"ok": True, "node_id": "", "role": "", "managers": [], "daemons": []}]
    state = pyswarm.ok("info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.NodeID}} {{.Swarm.ControlAvailable}}")
    assert state == ("active n1 true\n" if is_up else "inactive  false\n")


def test_info_is_found_where_docker_has_it(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    assert pyswarm.ok("system", "info") == pyswarm.ok("info")


def test_the_root_certificate_is_printed(pyswarm: Any, control: Any) -> None:
    control.cluster = replace(control.cluster, root_ca=replace(control.cluster.root_ca, certificate_pem="PEM\n"))
    assert pyswarm.ok("swarm", "ca") == "PEM\n"


def test_info_of_a_node_without_a_cluster(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    pyswarmd.answers["status"] = [{"ok": True, "node_id": "", "role": "", "managers": [], "daemons": []}]
    assert pyswarm.ok("info").partition("Logging Driver:")[0] == "Swarm:              inactive\n"


def test_info_reports_an_unresponsive_manager(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    pyswarm.paths.node_file.parent.mkdir(parents=True)
    pyswarm.paths.node_file.write_text(json.dumps({"role": "manager"}))
    assert "Error:              this node's manager is not running" in pyswarm.ok("info")


def test_info_needs_pyswarmd(pyswarm: Any) -> None:
    assert pyswarm.fails("info").startswith("Error: pyswarmd does not answer at ")


def test_version_shows_client_and_server(pyswarm: Any, control: Any) -> None:
    found = json.loads(pyswarm.ok("version", "--format", "json"))
    assert found["Server"] == {"Version": "9.9"}
    assert pyswarm.ok("version", "--format", "{{.Server.Version}}") == "9.9\n"


@pytest.mark.parametrize(
    ("role", "message"),
    [
        ("", 'This node is not a swarm manager.\nUse "pyswarm init" or "pyswarm join"'),
        ("worker", "This node is a worker: worker nodes cannot be used to view or change the cluster."),
        ("manager", "pyswarmd does not answer at "),
    ],
)
def test_a_node_without_a_manager_reports_the_cause_and_a_remedy(pyswarm: Any, role: str, message: str) -> None:
    if role:
        pyswarm.paths.node_file.parent.mkdir(parents=True)
        pyswarm.paths.node_file.write_text(json.dumps({"role": role}))
    assert pyswarm.fails("node", "ls").startswith(f"Error: {message}")


def test_a_machine_that_is_no_node_is_told_about_contexts(pyswarm: Any) -> None:
    assert "`pyswarm context create --help`" in pyswarm.fails("node", "ls")


@pytest.mark.parametrize("stored", ["", "[]", '{"role"', '{"node_id": "n1"}'])
def test_a_damaged_node_record_is_reported(pyswarm: Any, stored: str) -> None:
    pyswarm.paths.node_file.parent.mkdir(parents=True)
    pyswarm.paths.node_file.write_text(stored)
    assert f"Error: {pyswarm.paths.node_file} is damaged\n" in pyswarm.fails("node", "ls")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")  # it switches to another user
@pytest.mark.parametrize("mode", [0o700, 0o755])
def test_a_user_who_is_not_root_is_pointed_to_sudo(pyswarm: Any, mode: int) -> None:
    with TemporaryDirectory() as folder:
        socket = Path(folder, "run", "manager.sock")
        socket.parent.mkdir()
        socket.touch(0o600)
        assert is_served(socket)
        Path(folder).chmod(0o755)
        socket.parent.chmod(mode)
        os.seteuid(65534)
        try:
            with pytest.raises(PermissionDenied, match="is for root only\nRun the command again with sudo"):
                is_served(socket)
        finally:
            os.seteuid(0)


def test_a_stale_socket_is_reported(pyswarm: Any) -> None:
    pyswarm.paths.manager_socket.parent.mkdir(parents=True)
    pyswarm.paths.manager_socket.touch()
    result = pyswarm.fails("node", "ls")
    assert result.startswith(f"Error: cannot reach {pyswarm.paths.manager_socket}: ")


def test_connecting_to_a_remote_host_needs_this_nodes_certificate(pyswarm: Any) -> None:
    assert "this node has no certificate" in pyswarm.fails("--host", "127.0.0.1:1", "node", "ls")
    assert '"a:b:c" is not an address' in pyswarm.fails("node", "ls", PYSWARM_HOST="a:b:c")


ETH0 = InterfaceAddress("eth0", "10.0.0.1")
LOOPBACK = InterfaceAddress("lo", "127.0.0.1")
BRIDGE = InterfaceAddress("pyswarm0", "172.30.0.1")
MESH = InterfaceAddress("pswmesh", "240.0.128.2")
ETH1 = InterfaceAddress("eth1", "192.168.0.1")


def test_the_only_address_is_advertised() -> None:
    assert advertise_address("", [LOOPBACK, ETH0, BRIDGE, MESH]) == "10.0.0.1"


@pytest.mark.parametrize(
    ("wanted", "expected"),
    [("eth1", "192.168.0.1"), ("10.9.9.9", "10.9.9.9"), ("10.9.9.9:2377", "10.9.9.9"), ("fd00::1", "fd00::1")],
)
def test_an_address_or_an_interface_may_be_named(wanted: str, expected: str) -> None:
    assert advertise_address(wanted, [LOOPBACK, ETH0, ETH1]) == expected


def test_an_interface_may_be_listened_on() -> None:
    assert listen_address("eth1", [LOOPBACK, ETH0, ETH1]) == "192.168.0.1"
    assert listen_address("", [ETH0]) == "0.0.0.0"


def test_several_addresses_are_listed() -> None:
    with pytest.raises(FailedPrecondition) as caught:
        advertise_address("", [ETH0, ETH1])
    assert str(caught.value) == (
        "could not choose an IP address to advertise since this machine has several: "
        "10.0.0.1 (eth0), 192.168.0.1 (eth1)\nSpecify one with --advertise-addr."
    )


def test_a_missing_address_is_reported() -> None:
    with pytest.raises(FailedPrecondition, match="no address that other nodes could reach"):
        advertise_address("", [LOOPBACK])
    with pytest.raises(InvalidArgument, match="interface eth0 has 2 addresses"):
        advertise_address("eth0", [ETH0, InterfaceAddress("eth0", "10.0.0.9")])


@pytest.mark.parametrize(
    ("text", "expected"),
    [("h", "h:2377"), ("h:1", "h:1"), ("fd00::1", "[fd00::1]:2377"), ("[fd00::1]:9", "[fd00::1]:9")],
)
def test_an_address_without_a_port_gets_the_cluster_port(text: str, expected: str) -> None:
    assert with_port(text) == expected


def test_this_machine_has_a_loopback_address() -> None:
    assert "127.0.0.1" in [a.address for a in machine_addresses()]


@pytest.mark.long
def test_help_does_not_import_command_dependencies() -> None:
    script = (
        "import sys; from pyswarm.cli.main import cli\n"
        "try: cli(['--help'])\n"
        "except SystemExit as end: assert end.code == 0\n"
        "heavy = {'grpc', 'google', 'cryptography', 'msgspec', 'yaml', 'asyncio'} & set(sys.modules)\n"
        "assert not heavy, heavy"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False, env=os.environ)
    assert done.returncode == 0, done.stderr
    assert "Start a new cluster, with this node as its first manager" in done.stdout


def test_a_missing_docker_command_suggests_an_alternative(pyswarm: Any) -> None:
    assert "`pyswarm build`" in pyswarm.fails("buildx", "build")


@pytest.mark.parametrize("words", [("restart", "web"), ("rename", "web", "site"), ("port", "web")])
def test_looking_up_a_container_starts_no_daemon(pyswarm: Any, words: tuple[str, ...]) -> None:
    assert "this node's runtime is not running" in pyswarm.fails(*words)


def test_an_unknown_command_gets_a_suggestion(pyswarm: Any) -> None:
    assert pyswarm.fails("servce", "ls") == "Error: `pyswarm` has no command servce\nDid you mean `pyswarm service`?\n"
    assert pyswarm.fails("node", "lss") == "Error: `pyswarm node` has no command lss\nDid you mean `pyswarm node ls`?\n"


def test_an_interrupt_reports_that_pyswarmd_continues(pyswarm: Any, pyswarmd: FakeSupervisor) -> None:
    is_over = threading.Event()

    def interrupted() -> Iterator[dict[str, Any]]:
        yield {"progress": "asking"}
        os.kill(os.getpid(), signal.SIGINT)
        is_over.wait(10)

    pyswarmd.answers["leave"] = interrupted()
    result = pyswarm.run("leave")
    is_over.set()
    assert result.status == 130
    assert "Operation continuing in background.\nUse `pyswarm info` to check progress.\n" in result.err


def test_an_address_change_fails_if_no_manager_reaches_the_new_address(
    pyswarm: Any, pyswarmd: FakeSupervisor, control: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def alone(*_: Any) -> None:
        raise NoLeader("the cluster has no leader")

    control.add(a_node("n1"))
    pyswarmd.answers["readdress"] = [{"ok": True, "node_id": "n1"}]
    words = ("node", "update", "--advertise-addr", "10.9.9.9", "self")
    assert pyswarm.ok(*words) == "self\n"
    monkeypatch.setattr(ControlClient, "node", alone)
    assert "cannot reach this manager at 10.9.9.9: the cluster has no leader" in pyswarm.fails(*words)


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.UNKNOWN, NodeState.DOWN])
def test_the_only_manager_names_the_workers_that_have_not_found_its_new_address(
    pyswarm: Any, pyswarmd: FakeSupervisor, control: Any, monkeypatch: pytest.MonkeyPatch, state: NodeState
) -> None:
    record = NodeRecord(node_id="n1", cluster_id="cluster1", role="manager", advertise_addr="10.9.9.9")
    monkeypatch.setattr(readdress, "own_node_record", lambda _: record)
    monkeypatch.setattr(readdress, "path_warnings", AsyncMock(return_value=[]))
    monkeypatch.setattr(readdress, "_POLL_SECONDS", 0)
    departed = replace(a_node("w2"), status=NodeStatus(state=NodeState.DOWN, has_left=True))
    control.add(a_node("n1"), replace(a_node("w1"), status=NodeStatus(state=state)), departed)
    pyswarmd.answers["readdress"] = [{"ok": True, "node_id": "n1"}]

    result = pyswarm.run("node", "update", "--advertise-addr", "10.9.9.9", "self")

    is_absent = state is not NodeState.READY
    assert result.status == 0
    assert ("have not reconnected: w1.\n" in result.err) == is_absent
    assert ("`pyswarm node update --manager-addr 10.9.9.9:2377 self`" in result.err) == is_absent


def test_a_managers_new_address_is_saved_with_a_warning_while_there_is_no_quorum(pyswarm: Any) -> None:
    status = {**STATUS, "advertise_name": "", "managers": [{"node_id": "n1", "addr": "10.0.0.1:3377"}]}
    fake = FakeSupervisor({"status": [status], "readdress": [{"ok": True, "pending": "no leader"}]})
    with serving_supervisor(pyswarm.paths.supervisor_socket, fake):
        result = pyswarm.run("node", "update", "--manager-addr", "m1.test", "self")
    assert (result.status, "not back in its cluster yet: no leader" in result.err) == (0, True)
    assert fake.asked[-1] == {"op": "readdress", "manager_hints": ["m1.test:3377"]}


@pytest.fixture
def worker_that_rejoins(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSupervisor]:
    """No name resolves, and only the manager at 10.0.0.2:2377 answers."""
    monkeypatch.setattr("socket.getaddrinfo", Mock(side_effect=OSError("Name or service not known")))
    answer = AsyncMock(side_effect=lambda address: "n2" if address == "10.0.0.2:2377" else "")
    monkeypatch.setattr(readdress, "manager_id_at", answer)

    managers = [{"node_id": "n2", "addr": "10.0.0.8:2377"}, {"node_id": "n3", "addr": "10.0.0.9:3377"}]
    status = {**STATUS, "role": "worker", "advertise_name": "", "managers": managers}
    fake = FakeSupervisor({"status": [status], "readdress": [{"ok": True}]})
    with serving_supervisor(pyswarm.paths.supervisor_socket, fake):
        yield fake


@pytest.mark.parametrize("placeholder", ["HOST", "ADDRESS", "MANAGER_ADDRESS", "OTHER_MANAGER", "HOST:2377"])
def test_a_placeholder_for_a_managers_address_is_refused_unless_it_is_a_real_name(
    pyswarm: Any, worker_that_rejoins: FakeSupervisor, monkeypatch: pytest.MonkeyPatch, placeholder: str
) -> None:
    assert "is a placeholder" in pyswarm.fails("node", "update", "--manager-addr", placeholder, "self")
    assert {request["op"] for request in worker_that_rejoins.asked} == {"status"}

    monkeypatch.setattr(readdress, "resolve", lambda _: ["10.0.0.2"])
    assert pyswarm.run("node", "update", "--manager-addr", placeholder, "self").status == 0


@pytest.mark.parametrize(("manager", "answers"), [("10.0.0.2", True), ("10.0.0.3", False), ("typo.test", False)])
def test_a_node_that_rejoins_warns_if_no_manager_answers_at_the_given_address(
    pyswarm: Any, worker_that_rejoins: FakeSupervisor, manager: str, answers: bool
) -> None:
    result = pyswarm.run("node", "update", "--manager-addr", manager, "self")
    assert result.status == 0
    assert (f"no manager answers at {manager}" in result.err) != answers


@pytest.mark.parametrize(
    ("manager", "node", "message"),
    [
        ("10.0.0", "self", "neither an IP address nor a DNS name"),
        ("10.0.0.2", "other", "`pyswarm node update --manager-addr 10.0.0.2 self` on that machine"),
    ],
)
def test_a_managers_address_that_cannot_be_used_changes_nothing(
    pyswarm: Any, pyswarmd: FakeSupervisor, manager: str, node: str, message: str
) -> None:
    result = pyswarm.run("node", "update", "--manager-addr", manager, node)
    assert (result.status, message in result.err) == (1, True)
    assert {request["op"] for request in pyswarmd.asked} == {"status"}


@pytest.mark.parametrize(
    ("managers", "has_quorum", "is_refused"), [(1, True, True), (2, True, True), (2, False, False)]
)
def test_a_new_cluster_is_forced_only_without_a_quorum(
    pyswarm: Any, pyswarmd: FakeSupervisor, managers: int, has_quorum: bool, is_refused: bool
) -> None:
    class Manager(FakeControl):
        async def GetInfo(self, request: Any, context: Any) -> control_pb2.Info:
            return control_pb2.Info(managers=managers)

        async def GetCluster(self, request: Any, context: Any) -> Any:
            if not has_quorum:
                raise NoLeader("no leader")
            return await super().GetCluster(request, context)

    with serving_control(pyswarm.paths.manager_socket, Manager()):
        result = pyswarm.run("init", "--force-new-cluster")
    assert (result.status, "have a quorum" in result.err) == (int(is_refused), is_refused)
    assert any(request["op"] == "force-new-cluster" for request in pyswarmd.asked) != is_refused


@pytest.mark.parametrize("is_unencrypted", [True, False])
def test_join_warns_about_public_addresses_only_if_traffic_is_unencrypted(
    pyswarm: Any, pyswarmd: FakeSupervisor, monkeypatch: pytest.MonkeyPatch, is_unencrypted: bool
) -> None:
    async def probe_paths(*_: object) -> PathFacts:
        own, peer = (path_checks_pb2.PathEnd(name=f"n{n}", data_address=f"192.88.99.{n}") for n in (1, 2))
        response = path_checks_pb2.CheckPathsResponse(own=own, peers=[peer], has_unencrypted_traffic=is_unencrypted)
        return PathFacts(response, frozenset())

    monkeypatch.setattr(join_library, "probe_paths", probe_paths)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    result = pyswarm.run("join", "--token", "SWMTKN-1-d-worker", "127.0.0.1:2377")
    assert (result.status, "warning" in result.err.lower()) == (0, is_unencrypted)
    assert ("Note: containers' traffic" in result.err) != is_unencrypted
