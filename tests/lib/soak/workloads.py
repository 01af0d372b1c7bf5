"""The everyday work of a cycle. All workloads run side by side, and each leaves the cluster as it found it.

Long-lived tasks are bound to hosts, so that every host runs the same containers whenever it is sampled.
"""

import json
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import docker
import grpc
from lib.applications.awkward_app import IMAGE, PORT, awkward_stack
from lib.images.debian_image import debian_image, push_to_lab
from lib.lifecycle.project import write_files
from lib.managers.relay_client import shell
from lib.projects.project_lab import BUSYBOX
from lib.soak.cluster import COMMAND_SECONDS, LEADER, SoakCluster, inside
from lib.soak.journal import Journal

from pyswarm.proto.v1 import relay_pb2, relay_pb2_grpc

RESIDENT = "resident"
"""A global service, in whose tasks commands are executed."""

_SITE_PORT = 8099
_SITE_DEPLOY_CYCLES = 3
"""Often enough that the history of its tasks is full after the warm-up."""
_CRASHES = 4
_POLL_SECONDS = 0.3
"""Each poll is a process, on the cores that the daemons need."""
_QUICK_UPDATES = ("--update-monitor=100ms", "--stop-grace-period=1s")
_CHATTER = "yes 'GET /index.html 200 a line of the access log, as long as real ones are' | head -n 30000"


@dataclass(frozen=True)
class Cycle:
    """`number` starts at 1. It is 0 while the workloads are prepared."""

    cluster: SoakCluster
    journal: Journal
    number: int

    @property
    def host(self) -> str:
        """The host whose turn it is."""
        names = list(self.cluster.lab.hosts)
        return names[self.number % len(names)]

    def is_every(self, cycles: int, *, offset: int = 0) -> bool:
        return self.number % cycles == offset


@dataclass(frozen=True)
class Workload:
    run: Callable[[Cycle], None]
    prepare: Callable[[Cycle], None] = lambda _: None


def prepare_resident(cycle: Cycle) -> None:
    logs = ("--log-opt=max-size=1m", "--log-opt=max-file=2")
    cycle.cluster.admin(
        *("service", "create", "-q", f"--name={RESIDENT}", "--mode=global", *_QUICK_UPDATES, *logs),
        *(BUSYBOX, "sleep", "inf"),
    )


def prepare_deploys(cycle: Cycle) -> None:
    """A stack is built where it was built before, so the first builds happen while the other hosts are paused."""
    cluster = cycle.cluster
    others = [name for name in cluster.lab.hosts if name != cluster.steady_host]
    for name in others:
        cluster.admin("node", "update", "--availability=pause", name)
    try:
        files = [str(_write_project(cycle, name, version="0")) for name in cluster.lab.hosts]
        with ThreadPoolExecutor(len(files)) as pool:
            list(pool.map(lambda file: cluster.operator("compose", "-f", file, "build"), files))
    finally:
        for name in others:
            cluster.admin("node", "update", "--availability=active", name)


def deploy(cycle: Cycle) -> None:
    """Each host runs one project. Every deploy has a new layer, and must then be served."""
    cluster = cycle.cluster

    def deploy_project(name: str) -> None:
        for number in range(cluster.profile.deploys // len(cluster.lab.hosts)):
            version = f"{cycle.number}.{number}"
            with cycle.journal.attempt("deploys"):
                output = cluster.operator("up", "-f", str(_write_project(cycle, name, version=version)))
                served = _request(cluster, _port_of(cluster, name), "/version")
                assert served == version, f"app-{name} serves {served!r} after the deploy of {version}:\n{output}"

    with ThreadPoolExecutor(len(cluster.lab.hosts)) as pool:
        list(pool.map(deploy_project, cluster.lab.hosts))


def _write_project(cycle: Cycle, host: str, *, version: str, name: str = "") -> Path:
    """Return the Compose file. A project with another `name` publishes no port."""
    folder = cycle.cluster.home / f"app-{name or host}"
    web = {
        "build": ".",
        "command": ["httpd", "-f", "-p", "80", "-h", "/www"],
        "ports": [] if name else [f"{_port_of(cycle.cluster, host)}:80"],
        "volumes": ["./settings.txt:/settings.txt:ro"],
        "healthcheck": {"test": ["CMD", "true"], "interval": "1h", "start_period": "1m", "start_interval": "200ms"},
        "deploy": {"placement": {"constraints": [f"node.hostname=={host}"]}, "update_config": {"monitor": "200ms"}},
    }
    files = {
        "compose.yaml": json.dumps({"services": {"web": web}}),
        "Dockerfile": f"FROM {BUSYBOX}\nCOPY www /www\nRUN cp /www/version /built\n",
        "www/version": version,
        "settings.txt": f"cycle {cycle.number}",
    }
    write_files(folder, files)
    (folder / "www/bundle").write_bytes(os.urandom(cycle.cluster.profile.layer_kib * 1024))
    return folder / "compose.yaml"


def _port_of(cluster: SoakCluster, host: str) -> int:
    return 8000 + list(cluster.lab.hosts).index(host)


def _request(cluster: SoakCluster, port: int, path: str, *options: str) -> str:
    """Request a published port through the routing mesh."""
    leader = cluster.lab.host(LEADER)
    retries = ("--retry", "5", "--retry-delay", "1", "--retry-all-errors")
    return leader.run("curl", "-fsS", "-m8", *retries, *options, f"http://{leader.address}:{port}{path}").stdout


def preview(cycle: Cycle) -> None:
    """Plan deploys without making them. Then deploy a branch as a stack with a new name, and remove it."""
    cluster, name = cycle.cluster, f"branch{cycle.number}"
    compose_file = str(_write_project(cycle, cycle.host, version=name, name=name))
    stack_file = cluster.home / "plan.yaml"
    stack_file.write_text(json.dumps({"services": {"web": {"image": BUSYBOX, "deploy": {"replicas": cycle.number}}}}))
    for arguments in (("up", "--dry-run", "-f", compose_file), ("stack", "plan", "-c", str(stack_file), "app-plan")):
        with cycle.journal.attempt("previews"):
            cluster.operator(*arguments)
    with cycle.journal.attempt("deploys"):
        cluster.operator("up", "-q", "-f", compose_file)
    with cycle.journal.attempt("job runs"):
        cluster.operator("compose", "-f", compose_file, "run", "--rm", "-T", "-q", "web", "true")
    cluster.operator("down", "-f", compose_file)


def execute(cycle: Cycle) -> None:
    """Three of four commands go through the leader's relay to all hosts, and the others through Docker's API."""
    cluster = cycle.cluster
    tasks = {replica.host: replica.id for replica in cluster.running(RESIDENT)}
    task_ids, direct_execs = list(tasks.values()), cluster.profile.execs // 4
    with grpc.insecure_channel(f"unix:{cluster.lab.host(LEADER).manager_socket}") as channel:
        for number in range(cluster.profile.execs - direct_execs):
            with cycle.journal.attempt("execs"):
                output = _relayed_output(channel, task_ids[number % len(task_ids)], f"echo {number}")
                assert output == b"%d\n" % number, output
    host = cluster.lab.host(cluster.steady_host)
    socket = inside(host, host.state / "run/pyswarm/docker.sock")
    with docker.APIClient(f"unix://{socket}", version="1.41", timeout=int(COMMAND_SECONDS)) as client:
        for number in range(direct_execs):
            with cycle.journal.attempt("execs"):
                output = client.exec_start(client.exec_create(tasks[host.name], ["echo", str(number)]))
                assert output == b"%d\n" % number, output


def _relayed_output(channel: grpc.Channel, task_id: str, script: str) -> bytes:
    def requests() -> Iterator[relay_pb2.RelayInput]:
        yield relay_pb2.RelayInput(request=relay_pb2.RelayRequest(target=task_id, exec=shell(script)))

    responses = relay_pb2_grpc.RelayStub(channel).Open(requests(), timeout=COMMAND_SECONDS)
    return b"".join(response.output.stdout for response in responses)


def prepare_jobs(cycle: Cycle) -> None:
    """The scheduled job misses a run with every step of the clock, and makes up for it."""
    cycle.cluster.admin(
        *("service", "create", "-d", "--name=nightly", "--mode=replicated-job", "--cron=30 3 * * *"),
        *("--cron-missed-run-window=48h", "--cron-keep-completed=1", f"--constraint=node.hostname=={LEADER}"),
        *(BUSYBOX, "true"),
    )


def run_jobs(cycle: Cycle) -> None:
    cluster, name, runs = cycle.cluster, f"batch{cycle.number}", cycle.cluster.profile.job_runs
    try:
        with cycle.journal.attempt("job runs", runs):
            job = ("--mode=replicated-job", f"--replicas={runs}", "--max-concurrent=5")
            cluster.admin("service", "create", "-q", f"--name={name}", *job, BUSYBOX, "echo", "done")
    finally:
        cluster.admin("service", "rm", name)


def prepare_crashes(cycle: Cycle) -> None:
    cycle.cluster.admin(
        *("service", "create", "-d", "--name=crasher", "--replicas=0", "--restart-delay=100ms"),
        *("--restart-max-delay=0", f"--constraint=node.hostname=={cycle.cluster.steady_host}"),
        *(BUSYBOX, "sh", "-c", "echo failed to start >&2; exit 1"),
    )


def crash(cycle: Cycle) -> None:
    cluster, failed_ids = cycle.cluster, set[str]()

    def has_crashed_enough() -> bool:
        time.sleep(_POLL_SECONDS)
        failed_ids.update(replica.id for replica in cluster.replicas("crasher") if replica.error)
        return len(failed_ids) >= _CRASHES

    cluster.admin("service", "scale", "-d", "crasher=1")
    try:
        cluster.until(has_crashed_enough, f"{_CRASHES} crashes", COMMAND_SECONDS)
    finally:
        cluster.admin("service", "scale", "-d", "crasher=0")
    cycle.journal.count(Counter({"crashes": len(failed_ids)}))


def chatter(cycle: Cycle) -> None:
    """Every resident task writes more than its log keeps. Then a user looks at the cluster."""
    cluster = cycle.cluster
    with cycle.journal.attempt("log bursts", len(cluster.lab.hosts)):
        cluster.admin("service", "exec", "--all", RESIDENT, "sh", "-c", f"{_CHATTER} > /proc/1/fd/1")
        assert "access log" in cluster.admin("service", "logs", "--tail=100", RESIDENT)
    with cycle.journal.attempt("logs"):
        name, script = f"noisy{cycle.number}", f"{_CHATTER}; echo the last line of cycle {cycle.number}"
        job = ("--mode=replicated-job", "--replicas=3", f"--constraint=node.hostname=={cycle.host}")
        cluster.admin("service", "create", "-q", f"--name={name}", *job, BUSYBOX, "sh", "-c", script)
        cluster.admin("service", "rm", name)
        search = ("service", "logs", "--raw", "--grep=last line", name)
        # Only one of the three logs fits.
        cluster.until(lambda: len(cluster.admin(*search).splitlines()) == 1, "the archive to keep its bound")
    for arguments in (("metrics",), ("why", RESIDENT), ("system", "df"), ("audit",)):
        with cycle.journal.attempt("queries"):
            cluster.admin(*arguments)


def churn(cycle: Cycle) -> None:
    """Objects with names that are never used again: a stack with all kinds of parts, and a host's own."""
    cluster, name, host = cycle.cluster, f"passing{cycle.number}", cycle.host
    service = {
        "image": BUSYBOX,
        "command": ["sleep", "inf"],
        "volumes": ["data:/data"],
        "secrets": ["key"],
        "configs": ["settings"],
        "networks": ["front", "back"],
        "deploy": {"placement": {"constraints": [f"node.hostname=={host}"]}, "update_config": {"monitor": "200ms"}},
    }
    stack = {
        "services": {"web": service},
        "volumes": {"data": {}},
        "networks": {"front": {}, "back": {}},
        "secrets": {"key": {"file": "/etc/hosts"}},
        "configs": {"settings": {"file": "/etc/hosts"}},
    }
    with cycle.journal.attempt("stacks"):
        cluster.admin("stack", "deploy", "-q", "--detach=false", "-c-", name, input=json.dumps(stack))
        cluster.admin("stack", "rm", "--detach=false", name)
        cluster.until(lambda: bool(cluster.admin("volume", "rm", f"{name}_data", on=host)), "the volume's removal")
    with cycle.journal.attempt("standalone containers", 2):
        for arguments in (
            ("network", "create", "--driver=bridge", name),
            ("run", "-d", f"--name={name}", f"--network={name}", f"-v{name}:/data", "-p80", BUSYBOX, "sleep", "inf"),
            ("run", "--rm", f"--network={name}", "-v/anonymous", BUSYBOX, "ping", "-c1", name),
            ("rm", "-f", name),
            ("volume", "rm", name),
            ("network", "rm", name),
        ):
            cluster.admin(*arguments, on=host)


def prepare_site(cycle: Cycle) -> None:
    push_to_lab(cycle.cluster.lab, debian_image(IMAGE), "awkward:1")
    _deploy_site(cycle)


def visit_site(cycle: Cycle) -> None:
    """The awkward application lives through the year, takes a row in each cycle, and keeps them all."""
    cluster = cycle.cluster
    if cycle.is_every(_SITE_DEPLOY_CYCLES):
        with cycle.journal.attempt("deploys"):
            _deploy_site(cycle)
    with cycle.journal.attempt("rows"):
        _request(cluster, _SITE_PORT, f"/{cycle.number}", "-XPOST")
    rows = _request(cluster, _SITE_PORT, "/rows").split()
    assert len(rows) >= cycle.journal.counts["rows"], f"the site has lost rows: it has {rows}"


def _deploy_site(cycle: Cycle) -> None:
    cluster, folder = cycle.cluster, cycle.cluster.home / "app-site"
    image, version = BUSYBOX.replace("busybox", "awkward"), f"v{cycle.number}"
    stack = awkward_stack(image, key_file=folder / "key.txt", ports=[f"{_SITE_PORT}:{PORT}"], version=version)
    for service in stack["services"].values():
        service.setdefault("deploy", {})["placement"] = {"constraints": [f"node.hostname=={cluster.steady_host}"]}
    write_files(folder, {"compose.yaml": json.dumps(stack), "key.txt": version})
    cluster.operator("up", "-q", "-f", str(folder / "compose.yaml"))


WORKLOADS = {
    "deploys": Workload(deploy, prepare_deploys),
    "previews": Workload(preview),
    "execs": Workload(execute),
    "jobs": Workload(run_jobs, prepare_jobs),
    "crashes": Workload(crash, prepare_crashes),
    "logs": Workload(chatter),
    "churn": Workload(churn),
    "site": Workload(visit_site, prepare_site),
}
