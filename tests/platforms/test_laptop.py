"""A sudo user follows the README on their own machine, deploys their own project, and finds the machine unharmed.

The tests share one laptop and run in this order. Packages are installed first, beside a sealed lab; after that the
laptop's only network is that of lib/installation/internet.py.
"""

import json
import re
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from lib.installation.developer_laptop import CLONE, DeveloperLaptop, developer_laptop
from lib.installation.internet import LINK_LOCAL, MACHINE, PROXY, REGISTRY, SERVER, STUB_RESOLVER
from lib.source_checks.source import ROOT
from lib.vm.vm_node import until

from pyswarm.worker.kernel import namespaces

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

LAB = f"sudo {CLONE}/.venv/bin/pyswarm lab"
SMALL = "MANAGERS=1 WORKERS=0"
SHOP = "http://127.0.0.1:8080"
VERSION_DEPENDENT_TESTS = (
    "tests/common/pki/test_client_tls.py",
    "tests/common/test_stored_paths.py",
    "tests/common/test_tar_stream.py",
    "tests/engine/http",
    "tests/common/rpc",
)
"""The tests of code whose behaviour has differed between versions of Python."""


@dataclass
class Before:
    packages: set[str]
    network: str = ""


@pytest.fixture(scope="module")
def new_laptop(tmp_path_factory) -> Iterator[DeveloperLaptop]:
    with developer_laptop(tmp_path_factory.mktemp("laptop")) as laptop:
        yield laptop


@pytest.fixture(scope="module")
def before(new_laptop) -> Before:
    return Before(new_laptop.packages())


@pytest.fixture(scope="module")
def laptop(new_laptop, before) -> DeveloperLaptop:
    """With a small sealed lab."""
    new_laptop.type(f"sudo make lab UPLINK=no {SMALL}", has_path=False)
    new_laptop.type("sudo make test PARALLEL= TESTS=tests/deploy/lab", has_path=False)
    new_laptop.move_to_own_internet()
    new_laptop.write_shop()
    before.network = new_laptop.network_state()
    return new_laptop


def get(laptop: DeveloperLaptop, url: str) -> str:
    return laptop.machine.run("curl", "--silent", "--fail", "--insecure", "--max-time", "10", url).output


def advised_command(output: str) -> str:
    return re.findall(r"`(sudo [^`]+)`", output)[0]


def occupy(laptop: DeveloperLaptop, port: int) -> socket.socket:
    return namespaces.within(laptop.namespace, lambda: socket.create_server(("127.0.0.1", port)))


def test_code_that_depends_on_the_version_of_python_works(laptop):
    assert " passed" in laptop.type(
        f"sudo CI=true .venv/bin/pytest -q -m 'not thorough' {' '.join(VERSION_DEPENDENT_TESTS)}"
    )


def test_a_sealed_lab_says_why_nothing_gets_in_or_out(laptop):
    assert "This lab is sealed" in laptop.type(f"{LAB} exec m1 pyswarm pull {REGISTRY}/shop:1", fails=True)
    create = f"pyswarm service create --detach --replicas 0 {REGISTRY}/shop:1"
    assert "This lab is sealed" in laptop.type(f"{LAB} exec m1 {create}")
    assert "This lab is sealed" in laptop.type(f"{LAB} exec m1 pyswarm doctor || true")
    for command in ("cd ~/shop; pyswarm up", "pyswarm ps", "pyswarm info"):
        assert advised_command(laptop.type(command, fails=True)) == f"{LAB} up --uplink"
    assert "m1" in laptop.type(advised_command(laptop.type("pyswarm lab ls", fails=True)))
    assert (laptop.listeners(), laptop.internet.queries, laptop.internet.packets_received()) == (set(), [], 0)


def test_without_tun_and_with_busy_ports_the_lab_comes_up_and_keeps_the_current_context(laptop):
    laptop.type("mkdir -p ~/.config/pyswarm; echo prod > ~/.config/pyswarm/current-context")
    without_tun = "sudo unshare --mount sh -c 'mount -t tmpfs empty /dev/net; make lab'"
    with occupy(laptop, 8077), occupy(laptop, 23770):
        output = laptop.type(without_tun)
    assert "/dev/net/tun cannot be opened" in output
    assert "port 8077/tcp of 127.0.0.1 does not lead to the lab" in output
    assert "commands still act on the context prod" in output
    assert "web_web" in laptop.type("pyswarm --context lab service ls")
    assert "127.0.0.1:8077" not in laptop.listeners(), "the other program may only be restarting"
    laptop.type("sudo make lab-down")
    assert laptop.type("pyswarm context show; pyswarm context ls -q") == "prod\ndefault\n"
    laptop.type("pyswarm context use default")


def test_the_readme_works_word_for_word_and_sends_nothing_out(laptop):
    quick_start = (ROOT / "README.md").read_text().partition("## Quick start")[2].partition("\n## ")[0]
    commands = re.findall(r"^(?:\$ |(?=sudo make lab ))(.*)", quick_start, re.MULTILINE)
    output = laptop.type("\n".join(commands), has_path=False)
    assert "Warning" not in output.split("Booting the hosts")[1]
    assert "Using context lab, a lab on this machine" in output
    assert output.splitlines()[-1] in quick_start
    assert "Hello from pyswarm" in get(laptop, output.splitlines()[-1].split()[0])
    assert (laptop.internet.queries, laptop.internet.packets_received()) == ([], 0)


def test_a_project_with_an_outside_image_a_build_and_postgresql_opens_in_chromium(laptop):
    # As NetworkManager does on each new network.
    laptop.machine.shell(f"cd /etc; echo nameserver {STUB_RESOLVER} > new; mv new resolv.conf; sed -i '' hosts")
    with occupy(laptop, 5432):
        output = laptop.type("cd ~/shop; pyswarm up --quiet")
    assert "port 5432/tcp of 127.0.0.1 does not lead to the lab" in output
    urls = re.findall(r"^(http\S+) -> shop_proxy", output, re.MULTILINE)
    assert urls == [SHOP, "https://shop.localhost"]
    until("the shop", lambda: get(laptop, SHOP))
    for url in urls:
        laptop.expect_in_chromium(url, "v1 sesame")
    laptop.type(f"curl --silent --fail --request POST {SHOP}/7")

    laptop.type("cd ~/shop; pyswarm up --dry-run")
    assert "127.0.0.1:5432" not in laptop.listeners(), "a dry run has taken the port"
    assert "does not lead" not in laptop.type("cd ~/shop; pyswarm up --quiet")
    with namespaces.within(laptop.namespace, lambda: socket.create_connection(("127.0.0.1", 5432), 10)) as database:
        database.sendall(bytes.fromhex("0000000804d2162f"))  # PostgreSQL's SSLRequest
        assert database.recv(1) == b"N"


def test_logs_exec_and_the_dashboard_work_through_the_context(laptop):
    assert "ready to accept connections" in laptop.type("cd ~/shop; pyswarm compose logs db")
    output = laptop.type("cd ~/shop; pyswarm compose exec -T web sh -c 'cat /opt/greeting.py; env'")
    assert "hello from the index" in output
    assert "SSL_CERT_FILE" not in output
    assert "web_web" in laptop.type("pyswarm ps")
    assert f"{LAB} exec m1 pyswarm" in laptop.type("pyswarm doctor", fails=True)
    script = ".venv/bin/pyswarm dashboard --no-browser & read -r || true; kill $!; wait"
    with subprocess.Popen(laptop.command(script), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        link = next(url for line in server.stdout for url in re.findall(r"http://\S+", line))
        laptop.expect_in_chromium(link, "w2")


def test_an_invitation_works_as_printed(laptop):
    redeem = re.findall("pyswarm context create .*", laptop.type("pyswarm user create alice --role viewer"))[0]
    assert "alice, viewer" in laptop.type(redeem)


def test_the_lab_is_closed_to_the_lan_and_to_other_users_and_cannot_reach_loopback(laptop, before):
    def host_reaches(address: str, port: int) -> bool:
        probe = f"timeout 3 bash -c ': < /dev/tcp/{address}/{port}'"
        return laptop.type(f"set +e; {LAB} exec w1 {probe} 2> /dev/null; echo $?") == "0\n"

    assert laptop.network_state() == before.network
    assert {listener.partition(":")[0] for listener in laptop.listeners()} == {"127.0.0.1"}
    assert not any(laptop.internet.reaches(MACHINE, port) for port in (443, 2377, 5000, 8080, 23770))
    assert host_reaches(SERVER, 5443)
    assert not host_reaches(LINK_LOCAL, 5443)
    with occupy(laptop, 4444):
        assert not any(host_reaches(address, 4444) for address in ("10.77.0.1", "10.78.0.2", "10.78.0.3", MACHINE))
    keys = "grep -rlsE 'PRIVATE KEY|SWM(CRD|TKN)-1-[[:alnum:]]{20}' /var/lib/pyswarm-lab /home || true"
    assert laptop.machine.check("runuser", "--user", "nobody", "--", "sh", "-c", keys) == ""


def test_ports_routes_and_the_context_survive_the_loss_of_a_host(laptop):
    for fault, repair in (("kill m1", "up --bare"), ("partition m2", "heal m2")):
        laptop.type(f"{LAB} {fault}")
        status = f"pyswarm node inspect {fault.split()[1]} --format '{{{{.Status.State}}}}' || true"
        until("the host to be down", lambda status=status: laptop.type(status) == "down\n")
        for url in (SHOP, "https://shop.localhost"):
            assert until(url, lambda url=url: get(laptop, f"{url}/rows")) == "7\n"
        assert "export PATH" not in laptop.type(f"{LAB} {repair}"), "the user's PATH has the programs already"


def test_after_a_night_the_lab_returns_with_its_data_and_uses_the_users_proxy(laptop):
    laptop.type("pyswarm service update --detach --replicas 0 web_web")
    laptop.machine.shell("kill -KILL $(pgrep --full '[u]nshare|[d]ocker-registry|[u]plink.daemon')")
    assert advised_command(laptop.type("pyswarm service ls", fails=True)) == f"{LAB} up"
    output = laptop.type(f"export https_proxy='{PROXY}' http_proxy='{PROXY}'; sudo make lab")
    assert "dev:pa" not in output
    assert " 0/0 " in laptop.type("pyswarm stack services web"), "the example was deployed over the user's change"
    assert until("the shop", lambda: get(laptop, f"{SHOP}/rows")) == "7\n"
    laptop.type("cd ~/shop; pyswarm build --no-cache --pull --quiet --tag behind-proxy .")
    assert {tunnel.rpartition(":")[2] for tunnel in laptop.internet.tunnels} == {"443", "5443"}


@pytest.mark.parametrize("command", ["sudo make test", "make test"])
def test_the_whole_quick_suite_passes_beside_the_lab(laptop, before, command):
    laptop.type(command, has_path=False)
    assert before.packages <= laptop.packages()
    assert laptop.network_state() == before.network


def test_afterwards_the_machine_is_as_before(laptop, before):
    laptop.type("sudo make lab-down")
    assert json.loads(laptop.type("pyswarm context ls --format json"))["Current"]
    assert before.packages >= {"docker-ce", "containerd.io", "iptables-persistent", "busybox"}
    assert before.packages <= laptop.packages()
    assert (laptop.network_state(), laptop.listeners()) == (before.network, set())
    assert laptop.machine.run("pgrep", "--list-full", "python|slirp|registry").output == ""
    assert not (laptop.machine.root / "var/lib/pyswarm-lab").exists()
    assert laptop.type("find ~ -type d ! -user dev") == ""
