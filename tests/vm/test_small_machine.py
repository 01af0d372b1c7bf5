"""A machine with one CPU and 512 MiB runs a manager, a route and a small application."""

import json
from pathlib import Path

import pytest
from lib.images.debian_image import debian_image
from lib.routes.route_lab import ECHO
from lib.vm.cluster import HEARTBEAT
from lib.vm.pair import CabledMachine
from lib.vm.vm_node import until

from pyswarm.deploy.lab import images

pytestmark = pytest.mark.vm

REGISTRY = "registry.test"
"""No such registry exists: the images are loaded from archives."""
STACK = {
    "services": {
        "web": {
            "image": f"{REGISTRY}/echo:1",
            "environment": ["NAME=shop"],
            "ports": ["shop.test:8000/https"],
            "deploy": {"replicas": 2},
        }
    }
}
REQUESTS = 200
COMMAND_SECONDS = 600.0


def test_a_route_serves_requests_and_nothing_is_oom_killed(small_machine: CabledMachine, given: Path) -> None:
    machine = small_machine

    def pyswarm(*words: str) -> str:
        return machine.check("pyswarm", *words, seconds=COMMAND_SECONDS)

    def meminfo_mib(field: str) -> int:
        return int(machine.check("grep", f"^{field}:", "/proc/meminfo").split()[1]) // 1024

    assert machine.check("nproc") == "1\n"
    assert meminfo_mib("MemTotal") <= 512
    assert meminfo_mib("SwapTotal") == 0

    pyswarm("init", "--advertise-addr", machine.address, "--dispatcher-heartbeat", HEARTBEAT)
    for name, image in {"echo": debian_image(ECHO), "haproxy": images.proxy_image()}.items():
        images.write_layout(image, given / f"{name}.tar", f"{REGISTRY}/{name}:1")
        pyswarm("image", "load", "--input", f"{given}/{name}.tar")
    pyswarm("proxy", "update", "--image", f"{REGISTRY}/haproxy:1")
    (given / "shop.yaml").write_text(json.dumps(STACK))
    pyswarm("stack", "deploy", "--compose-file", f"{given}/shop.yaml", "shop")

    machine.shell("pyswarm proxy ca > /root/ca.pem")
    curl = (
        "curl", "--silent", "--max-time", "60", "--cacert", "/root/ca.pem",
        "--resolve", f"shop.test:443:{machine.address}",
        "--output", "/dev/null", "--write-out", "%{http_code}\n",
    )  # fmt: skip
    until("the page", lambda: machine.run(*curl, "https://shop.test/").output == "200\n")
    statuses = machine.check(*curl, f"https://shop.test/[1-{REQUESTS}]", seconds=COMMAND_SECONDS)
    assert statuses.split() == ["200"] * REQUESTS

    print(f"available memory: {meminfo_mib('MemAvailable')} of {meminfo_mib('MemTotal')} MiB")
    assert machine.check("grep", "^oom_kill ", "/proc/vmstat") == "oom_kill 0\n"
