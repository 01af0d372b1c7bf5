"""A port of Docker's ingress network moves to pyswarm and back. That network needs IPVS, which a lab may lack."""

import re
import shlex
from pathlib import Path

import pytest
from lib.docker_migration.migration import plan_commands
from lib.docker_migration.migration_lab import RUNS_ON_PYSWARM, docker_archive, serving
from lib.runtime.own_node import busybox_image
from lib.vm.cluster import HEARTBEAT
from lib.vm.pair import CabledMachine
from lib.vm.vm_node import TOOL, until

pytestmark = pytest.mark.vm

_LOG_START = f"if {RUNS_ON_PYSWARM}; then echo pyswarm; else echo docker; fi >> /data/starts"
_CLIENT = """
    ip netns add client
    ip link add outside type veth peer name eth0 netns client
    ip address add 10.79.0.1/24 dev outside; ip link set outside up
    ip -n client address add 10.79.0.2/24 dev eth0; ip -n client link set eth0 up
    ip -n client route add default via 10.79.0.1"""
"""A namespace whose packets arrive as another machine's do."""


def test_an_ingress_port_follows_its_service_to_pyswarm_and_back(lone_machine: CabledMachine, given: Path) -> None:
    machine = lone_machine

    def wait_for_page(starts: list[str]) -> None:
        curl = ("curl", "--silent", "--max-time", "15", f"http://{machine.address}:8080/starts")
        for client in (("ip", "netns", "exec", "client"), ()):
            until(f"the page {starts}", lambda client=client: machine.run(*client, *curl).output.split() == starts)

    (given / "web.tar").write_bytes(docker_archive(busybox_image(), TOOL))
    machine.shell(f"""
        {_CLIENT}
        umount /sys/kernel/security  # dockerd would use AppArmor, whose parser this disk lacks
        systemctl start docker
        docker load --input {given}/web.tar
        docker swarm init --advertise-addr {machine.address} --dispatcher-heartbeat {HEARTBEAT}
        docker network create --driver overlay front
        docker service create --detach --no-resolve-image --name web --network front --publish 8080:80 \\
            --mount source=data,target=/data {TOOL} {shlex.join(serving("/data", _LOG_START))}""")

    def tasks() -> str:
        return machine.check("docker", "service", "ps", "--no-trunc", "--format={{.CurrentState}} {{.Error}}", "web")

    first_task = until("Docker's task", lambda: re.search(r"^(Running|Failed|Rejected).*", tasks(), re.MULTILINE))
    assert first_task[1] == "Running", first_task[0]
    starts = ["docker"]
    wait_for_page(starts)
    assert "dport 8080" in machine.check("iptables", "--table", "nat", "--list-rules", "DOCKER-INGRESS")
    ((_, init),) = plan_commands(machine.check("pyswarm", "migrate", "plan"))
    machine.shell(f"{init} --dispatcher-heartbeat {HEARTBEAT}")

    for command, system in (("switch", "pyswarm"), ("back", "docker"), ("switch", "pyswarm")):
        machine.check("pyswarm", "migrate", command, "--timeout", "300")
        starts.append(system)
        wait_for_page(starts)

    machine.check("pyswarm", "migrate", "finish", "--yes")
    wait_for_page([*starts, "pyswarm"])
