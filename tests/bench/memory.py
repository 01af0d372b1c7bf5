"""Benchmark the memory of a node's daemons against Debian 13's Docker Swarm: a manager and a worker of each.

    python tests/bench/memory.py [--tasks 20] [--rest SECONDS]

Each cluster runs the same tasks, half of them on each node, on an overlay network behind an HTTPS route, and answers
the same requests. Docker has no routes, so it runs the same HAProxy on each node as a global service. pyswarm's nodes
pull the images from a registry; Docker imports them from files. On both sides the proxy counts, and so does every other
process of a node, such as Docker's shims. The tasks' own processes and the lab's stand-in for systemd do not.

The kernel's PSS divides a page among all processes of this machine that map it, so a second node or any other Python
program makes a node look smaller. The main figure is therefore the PSS that a node would have alone on a machine: each
physical page (/proc/PID/pagemap) is divided among that node's processes only. The kernel's PSS is printed next to it,
and so is the anonymous part, which the kernel cannot evict without swap.

Prints tables, and as its last line one JSON object. The exit status is 1 unless pyswarm takes less by both methods.
"""

import argparse
import json
import mmap
import os
import re
import subprocess
import sys
import tempfile
import time
from array import array
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))
sys.path.insert(0, str(Path(__file__).parent))

from lib.applications import talker
from lib.docker_api.docker_programs import DOCKER, use_debian_13
from lib.docker_api.docker_swarm import ADDRESSES
from lib.routes.haproxy import self_signed
from lib.routes.route_lab import RouteLab
from network import HOSTS, PyswarmCluster
from network_peer import IMAGE, Peer

from pyswarm.deploy.lab.images import proxy_image

ROLES = ("manager", "worker")
TASKS = 20
HOST = "shop.test"
REQUESTS = 200
"""Sent to each node."""

DOCKER_PROXY_CONFIG = """\
global
    maxconn 400
resolvers docker
    nameserver docker 127.0.0.11:53
    accepted_payload_size 8192
defaults
    mode http
    timeout connect 5s
    timeout client 1m
    timeout server 1m
frontend https
    bind :443 ssl crt /run/secrets/tls
    default_backend web
backend web
    server-template web {tasks} tasks.web:80 resolvers docker init-addr none
"""

REST_SECONDS = 20
"""After this idle time, daemons have returned freed memory to the system."""

_METHODS = ("pss_alone", "anonymous", "kernel_pss")
_PAGES_PER_MIB = 2**20 / mmap.PAGESIZE
_ENTRY_BYTES = 8
_PRESENT = 1 << 63
_FILE_BACKED = 1 << 61
_FRAME_MASK = (1 << 55) - 1
_RESIDENT_MAPPING = re.compile(r"^([0-9a-f]+)-([0-9a-f]+) .*\n(?:[A-Z].*\n)*?Rss: +[1-9]", re.MULTILINE)


@dataclass(frozen=True)
class ProcessPages:
    """The physical pages that a process maps, as page frame numbers."""

    name: str
    anonymous: Sequence[int]
    file_backed: Sequence[int]
    kernel_pss_mib: float


def read_node(first_pid: int, *, counts_first: bool) -> list[ProcessPages]:
    """Read the proxy, and every process in the pid namespace of `first_pid`. Containers have their own namespaces."""
    namespace = Path(f"/proc/{first_pid}/ns/pid").readlink()
    processes = []
    pids = [first_pid]
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                pids += map(int, children.read_text().split())
            is_daemon = Path(f"/proc/{pid}/ns/pid").readlink() == namespace and (counts_first or pid != first_pid)
            if is_daemon or Path(f"/proc/{pid}/comm").read_text() == "haproxy\n":
                processes.append(read_process(pid))
    return processes


def read_process(pid: int) -> ProcessPages:
    folder = Path(f"/proc/{pid}")
    entries = array("Q")
    with (folder / "pagemap").open("rb", buffering=0) as pagemap:
        for addresses in _RESIDENT_MAPPING.findall((folder / "smaps").read_text()):
            first, end = (int(address, 16) // mmap.PAGESIZE for address in addresses)
            entries.frombytes(os.pread(pagemap.fileno(), (end - first) * _ENTRY_BYTES, first * _ENTRY_BYTES))
    present = [entry for entry in entries if entry & _PRESENT]
    if present and not any(entry & _FRAME_MASK for entry in present):
        raise SystemExit("memory: the kernel hides page frame numbers; run as root with CAP_SYS_ADMIN")
    return ProcessPages(
        name=_process_name((folder / "cmdline").read_text().split("\0")),
        anonymous=[entry & _FRAME_MASK for entry in present if not entry & _FILE_BACKED],
        file_backed=[entry & _FRAME_MASK for entry in present if entry & _FILE_BACKED],
        kernel_pss_mib=int((folder / "smaps_rollup").read_text().partition("\nPss:")[2].split()[0]) / 1024,
    )


def _process_name(command: Sequence[str]) -> str:
    if "-m" in command:
        return command[command.index("-m") + 1].removeprefix("pyswarm.")
    return "spawner" if any(word.endswith("spawner/main.py") for word in command) else Path(command[0]).name


def report_node(title: str, processes: Sequence[ProcessPages]) -> tuple[float, float, float]:
    """Print a row for each program. Return the node's PSS alone, its anonymous part and the kernel's PSS, in MiB."""
    mappers = Counter(frame for process in processes for frame in (*process.anonymous, *process.file_backed))

    def share_mib(frames: Iterable[int]) -> float:
        return sum(1 / mappers[frame] for frame in frames) / _PAGES_PER_MIB

    rows: dict[str, list[tuple[float, ...]]] = {}
    for process in processes:
        anonymous, file_backed = share_mib(process.anonymous), share_mib(process.file_backed)
        resident = (len(process.anonymous) + len(process.file_backed)) / _PAGES_PER_MIB
        row = (anonymous + file_backed, anonymous, file_backed, resident, process.kernel_pss_mib)
        rows.setdefault(process.name, []).append(row)
    sums = {f"{len(group)} x {name}": column_sums(group) for name, group in rows.items()}
    totals = column_sums(sums.values())
    print(f"\n{title:32}", *(f"{heading:>10}" for heading in ("PSS alone", "anonymous", "file", "RSS", "kernel PSS")))
    for name, row in (*sums.items(), ("total", totals)):
        print(f"  {name:30}", *(f"{mib:10.1f}" for mib in row), flush=True)
    return totals[0], totals[1], totals[-1]


def column_sums(rows: Iterable[Sequence[float]]) -> list[float]:
    return [sum(column) for column in zip(*rows, strict=True)]


def measure(ours: PyswarmCluster, peer: Peer) -> dict[str, float]:
    our_totals, docker_totals = {}, {}
    for role, host, docker in zip(ROLES, HOSTS, peer.nodes, strict=True):
        our_processes = read_node(ours.lab.host(host).require_running().pid, counts_first=False)
        docker_processes = read_node(docker.pid, counts_first=True)
        for processes in (our_processes, docker_processes):
            assert any(process.name == "haproxy" for process in processes), "every node runs the proxy"
        our_totals[role] = report_node(f"pyswarm {role}", our_processes)
        docker_totals[role] = report_node(f"Docker {role}", docker_processes)
    for totals in (our_totals, docker_totals):
        totals["both"] = column_sums(totals.values())
    figures = {}
    print(f"\n{'':32}", *(f"{heading:>10}" for heading in ("pyswarm", "Docker", "ratio")))
    for nodes in our_totals:
        for method, our_mib, docker_mib in zip(_METHODS, our_totals[nodes], docker_totals[nodes], strict=True):
            key = f"{nodes}_{method}"
            print(f"  {key:30} {our_mib:10.1f} {docker_mib:10.1f} {our_mib / docker_mib:10.2f}")
            figures[f"{key}_mib"] = round(our_mib, 1)
            figures[f"{key}_docker_mib"] = round(docker_mib, 1)
            figures[f"{key}_vs_docker"] = round(our_mib / docker_mib, 3)
    return figures


def deploy_on_pyswarm(ours: PyswarmCluster, tasks: int) -> None:
    ours.set_up_network()
    RouteLab(ours.tasks.cluster)  # pushes the proxy's image
    for host in HOSTS:  # a task alone would get its image from the other node, which loads less code
        ours.lab.host(host).run("pyswarm", "image", "pull", talker.IMAGE)
    route = ("--publish", f"{HOST}:80/https")
    ours.pyswarm("service", "create", "-d", *_service_flags(tasks), *route, talker.IMAGE)
    ours.tasks.until_running("web", tasks)


def deploy_on_docker(peer: Peer, tasks: int, folder: Path) -> None:
    peer.set_up_network()
    for node in peer.nodes:
        node.import_image(proxy_image().layer, '["/bin/haproxy", "-W", "-f", "/haproxy.cfg"]', "localhost/haproxy:1")
    docker = peer.nodes[0].docker
    (folder / "tls").write_bytes(self_signed(HOST))
    (folder / "haproxy.cfg").write_text(DOCKER_PROXY_CONFIG.format(tasks=tasks))
    docker("secret", "create", "tls", str(folder / "tls"))
    docker("config", "create", "haproxy.cfg", str(folder / "haproxy.cfg"))
    create = ("service", "create", "--endpoint-mode=dnsrr", "--update-monitor=1ms", "--no-resolve-image", "--quiet")
    docker(*create, *_service_flags(tasks), IMAGE)
    docker(
        *(*create, "--name=proxy", "--mode=global", "--network=bench", "--secret=tls", "--config=haproxy.cfg"),
        *("--publish=mode=host,published=443,target=443", "localhost/haproxy:1"),
    )


def _service_flags(tasks: int) -> tuple[str, ...]:
    return ("--name=web", "--network=bench", f"--replicas={tasks}", f"--replicas-max-per-node={-(-tasks // 2)}")


def send_requests(ours: PyswarmCluster, address: str) -> None:
    """Wait until the node at `address` serves the route, and send it `REQUESTS` requests."""
    curl = ours.lab.switch.command("curl", "-fksS", "--noproxy", "*", "-m", "10", "--resolve", f"{HOST}:443:{address}")
    ours.tasks.cluster.until(
        lambda: subprocess.run([*curl, f"https://{HOST}/"], capture_output=True).returncode == 0,
        f"the route on {address}",
    )
    subprocess.run([*curl, "--fail-early", f"https://{HOST}/[1-{REQUESTS}]"], stdout=subprocess.DEVNULL, check=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=TASKS, help="tasks on both nodes together")
    parser.add_argument("--rest", type=float, default=REST_SECONDS, help="idle seconds before the measurement")
    parser.add_argument("--no-aims", action="store_true", help="exit with 0 even if a figure misses its aim")
    options = parser.parse_args()
    if os.geteuid() != 0:
        raise SystemExit("memory: needs root: the lab makes namespaces, mounts and cgroups")
    use_debian_13(*DOCKER)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mem-")))
        ours = PyswarmCluster(stack, folder)
        peer = Peer(stack, folder, ours.lab.switch)
        deploy_on_pyswarm(ours, options.tasks)
        deploy_on_docker(peer, options.tasks, folder)
        for address in (*(ours.lab.host(host).address for host in HOSTS), *ADDRESSES):
            send_requests(ours, address)
        time.sleep(options.rest)
        figures = measure(ours, peer)
    print(json.dumps(figures))
    ratio = max(figures["both_pss_alone_vs_docker"], figures["both_kernel_pss_vs_docker"])
    return int(ratio >= 1 and not options.no_aims)


if __name__ == "__main__":
    sys.exit(main())
