"""Notifications on a lab, with real SMTP and HTTP servers on its switch. Run with -s to see the measured times.

The waits are those of the product, about seven minutes in all, so the scenarios overlap in one test.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab
from lib.monitoring.notification_receivers import HttpReceiver, SmtpReceiver
from lib.routes.route_lab import RouteLab

from pyswarm.agent_runtime.kernel import numbers, syscalls
from pyswarm.common.alerts.catalogue import RULES
from pyswarm.deploy.lab.lab import records
from pyswarm.deploy.lab.topology import GATEWAY
from pyswarm.manager.features.alerts.notifier import HEARTBEAT_SECONDS

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(1200)]

LOST_WORKER, FAILED_BACKUP, CRASH_LOOP = FAULTS = (
    "PyswarmNodeDown",
    "PyswarmVolumeBackupFailed",
    "PyswarmTasksFailing",
)
NO_LEADER = "PyswarmNoLeader"
LATE_PORT = 8099
WAIT_SECONDS = 300


class Site:
    """A lab with the destinations `mail`, `hook`, `monitor` (a heartbeat), and `late`, whose server is not running."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self.cluster, self._stack = cluster, stack
        self.mail = self.serve(lambda: SmtpReceiver(cluster.lab.directory, GATEWAY))
        self.hook = self.serve(lambda: HttpReceiver(GATEWAY))
        self.monitor = self.serve(lambda: HttpReceiver(GATEWAY))

    def serve(self, start: Callable[[], Any]) -> Any:
        """Start a receiver in the switch's network namespace."""
        switch = self.cluster.lab.switch.process
        assert switch is not None

        def start_on_switch() -> Any:
            with open(f"/proc/{switch.pid}/ns/net") as namespace:
                syscalls.syscall("setns", namespace.fileno(), numbers.CLONE_NEWNET)
            return start()

        with ThreadPoolExecutor(1) as thread:
            return self._stack.enter_context(thread.submit(start_on_switch).result())

    def add_destinations(self) -> None:
        self.cluster.pyswarm("notify", "add", "mail", self.mail.url)
        self.cluster.pyswarm("notify", "add", "hook", self.hook.url)
        self.cluster.pyswarm("notify", "add", "late", f"http://{GATEWAY}:{LATE_PORT}")
        self.cluster.pyswarm("notify", "add", "--heartbeat", "monitor", self.monitor.url)

    def texts(self) -> tuple[list[str], list[str]]:
        """Return the bodies of the mails and of the webhook's requests."""
        mails = [message.get_body(("plain",)).get_content() for message in self.mail.messages]
        return mails, [request.body.decode() for request in self.hook.requests]

    def counts(self, phrase: str) -> list[int]:
        """Return how often mail and the webhook have had this phrase."""
        return [sum(text.count(phrase) for text in texts) for texts in self.texts()]

    def wait_for(self, phrase: str) -> float:
        """Return when both have received the phrase."""
        self.cluster.until(lambda: all(self.counts(phrase)), f"a message with {phrase!r}", WAIT_SECONDS)
        return time.time()

    def received_at(self, phrase: str) -> float:
        return next(request.received_at for request in self.hook.requests if phrase in request.body.decode())


def fired(rule: str) -> str:
    return f"{rule}, since"


def resolved(rule: str) -> str:
    return f"{rule}, from"


@pytest.fixture
def site() -> Iterator[Site]:
    with formed_lab(managers=1, workers=2) as lab, ExitStack() as stack:
        site = Site(Cluster(lab), stack)
        try:
            yield site
        finally:
            print(*site.texts()[0], sep="\n-----\n")


@pytest.mark.journey("alerts")
def test_heartbeats_are_sent_in_a_cluster_with_a_route(site: Site) -> None:
    """The leader's loop then queries the proxies through the relay, outside any call."""
    cluster = site.cluster
    RouteLab(cluster)
    cluster.pyswarm("service", "create", "-d", "--name", "web", "--publish", "web.test:80/http", cluster.web_image("1"))
    cluster.until(lambda: bool(cluster.running("pyswarm-proxy")), "the proxy to run")
    cluster.pyswarm("notify", "add", "--heartbeat", "monitor", site.monitor.url)
    cluster.until(lambda: bool(site.monitor.requests), "a heartbeat")


def test_each_incident_gives_one_message_and_one_resolution(site: Site) -> None:
    cluster, lab = site.cluster, site.cluster.lab
    assert cluster.pyswarm("alerts", "-q") == ""
    manager = str(daemon_pid(lab.host("m1"), "pyswarm-manager"))
    assert lab.host("m1").run("sh", "-c", f"cat /proc/{manager}/task/*/children").stdout == ""
    site.add_destinations()

    repositories = cause_faults(cluster)
    check_first_messages(site)
    late = start_late_receiver(site)

    lab.boot("w1")
    repositories.unlink()
    repaired_at = time.time()
    cluster.recover()
    cluster.pyswarm("node", "promote", "w1", "w2")
    cluster.until(lambda: len(cluster.managers_of("w1")) == len(cluster.managers_of("w2")) == 3, "three managers", 90)
    kill_leader_while_it_sends(site, resolved(LOST_WORKER))
    cluster.pyswarm("service", "rm", "crasher", on="w2")
    removed_at = time.time()
    for rule, since in zip(FAULTS, (repaired_at, repaired_at, removed_at), strict=True):
        site.wait_for(resolved(rule))
        print(f"{rule}: resolution {site.received_at(resolved(rule)) - since:.0f} s after the repair")
    cluster.until(lambda: all(rule in str(late.requests) for rule in FAULTS), "the late delivery", WAIT_SECONDS)

    lose_quorum(site)
    for rule in (*FAULTS, NO_LEADER):
        assert site.counts(fired(rule)) == [1, 1], rule
    assert site.counts(", since") == [4, 4], "another alert fired"
    for request in site.hook.requests:
        headline = request.json["title"].partition("] ")[2].partition(" (and ")[0].removesuffix("...")
        assert headline in request.json["message"], "the title names none of the message's alerts"
    assert not any(site.counts("Node w2")), "the interruption was reported"
    print("resolutions by mail and webhook:", {rule: site.counts(resolved(rule)) for rule in FAULTS})
    assert all(1 <= count <= 2 for count in site.counts(resolved(LOST_WORKER)) + site.counts(resolved(FAILED_BACKUP)))
    assert site.counts(resolved(CRASH_LOOP)) == [1, 1]


def cause_faults(cluster: Cluster) -> Path:
    """Interrupt w2, kill w1, and start a crash loop and failing backups. Return the file that blocks the backups."""
    lab, image = cluster.lab, cluster.web_image("1")
    lab.host("w2").partition()
    lab.host("w2").run("sleep", "3")
    lab.host("w2").heal()
    lab.kill("w1")
    create = ("service", "create", "-d", "--constraint", "node.hostname==w2")
    cluster.pyswarm(*create, "--name", "db", "--mount", "source=data,target=/data", image)
    crash = ("--restart-delay", "5s", "--entrypoint", "sh", image, "-c", "exit 3")
    cluster.pyswarm(*create, "--name", "crasher", *crash)
    target = lab.directory / "target"
    cluster.pyswarm("volume", "target", "create", "--key-file", str(lab.directory / "key"), "nas", str(target))
    target.mkdir(exist_ok=True)
    (target / "volumes").touch()
    cluster.until(lambda: bool(cluster.running("db")), "the volume to exist")
    cluster.pyswarm("volume", "update", "data", "--backup", "nas", "--backup-schedule", "* * * * *")
    return target / "volumes"


def check_first_messages(site: Site) -> None:
    mailed_at: dict[str, float] = {}

    def has_all() -> bool:
        for rule in FAULTS:
            if all(site.counts(fired(rule))):
                mailed_at.setdefault(rule, time.time())
        return len(mailed_at) == len(FAULTS)

    site.cluster.until(has_all, "the first messages", WAIT_SECONDS)
    print(site.cluster.pyswarm("alerts"))
    rows = {row["Alert"]: row for row in records(site.cluster.pyswarm("alerts", "--format", "json"))}
    for rule in FAULTS:
        assert rows[rule]["State"] == "firing"
        assert all(site.counts(f"Next: {rows[rule]['Command']}"))
        due_at = datetime.fromisoformat(rows[rule]["Since"]).timestamp() + (RULES[rule].hold_seconds or 0)
        print(f"{rule}: in mail and webhook {mailed_at[rule] - due_at:.0f} s after it became an alert")
        assert mailed_at[rule] - due_at < 60


def start_late_receiver(site: Site) -> HttpReceiver:
    manager = site.cluster.lab.host("m1")
    site.cluster.until(lambda: "destination late failed" in manager.run("pyswarm", "alerts").stderr, "the warning")
    findings = records(manager.run("pyswarm", "doctor", "--format", "json", check=False).stdout)
    print(*(finding for finding in findings if finding["Level"] != "ok"), sep="\n")
    assert {"notify", "backups"} <= {finding["Check"] for finding in findings if finding["Level"] == "warning"}
    receiver: HttpReceiver = site.serve(lambda: HttpReceiver(GATEWAY, LATE_PORT))
    return receiver


def kill_leader_while_it_sends(site: Site, phrase: str) -> None:
    """Kill it when the first copy of a message arrives, which is before it can store that it has sent the message."""
    cluster, leader = site.cluster, site.cluster.leader()
    cluster.until(lambda: any(site.counts(phrase)), f"a message with {phrase!r}", WAIT_SECONDS)
    cluster.lab.kill(leader)
    heartbeats = len(site.monitor.requests)
    cluster.until(lambda: len(site.monitor.requests) > heartbeats, "the new leader's first evaluation", 90)
    cluster.recover()


def lose_quorum(site: Site) -> None:
    """The leader is the one that survives, so it must stop its heartbeats by itself."""
    cluster, survivor = site.cluster, site.cluster.leader()
    for name in cluster.lab.hosts.keys() - {survivor}:
        cluster.lab.kill(name)
    lost_at = time.time()
    print(f"{NO_LEADER}: {site.wait_for(fired(NO_LEADER)) - lost_at:.0f} s after the quorum was lost")
    done = cluster.lab.host(survivor).run("pyswarm", "alerts", check=False)
    print(done.stdout, done.stderr)
    assert (done.returncode, NO_LEADER in done.stdout) == (1, True)
    assert cluster.lab.host(survivor).run("pyswarm", "doctor", check=False).returncode == 1
    cluster.until(lambda: time.time() > lost_at + 1.5 * HEARTBEAT_SECONDS, "a heartbeat to be overdue", WAIT_SECONDS)
    assert site.monitor.requests[-1].received_at < lost_at + 5
