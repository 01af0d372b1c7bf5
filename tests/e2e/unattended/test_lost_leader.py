"""A manager that starts without a quorum calls for help by itself. The product's waits take about two minutes."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.monitoring.notification_receivers import HttpReceiver

from pyswarm.agent_runtime.kernel import numbers, syscalls
from pyswarm.deploy.lab.lab import Lab, records
from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


def receiver_on_switch(lab: Lab) -> HttpReceiver:
    def start() -> HttpReceiver:
        assert lab.switch.process is not None
        with open(f"/proc/{lab.switch.process.pid}/ns/net") as namespace:
            syscalls.syscall("setns", namespace.fileno(), numbers.CLONE_NEWNET)
        return HttpReceiver(GATEWAY)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(start).result()


def test_a_manager_that_starts_alone_reports_the_lost_quorum_and_its_return() -> None:
    with formed_lab(managers=3, workers=0) as lab, receiver_on_switch(lab) as hook:
        cluster = Cluster(lab)

        def messages_about(rule: str) -> list[str]:
            return [request.json["message"] for request in hook.requests if rule in request.json["message"]]

        cluster.pyswarm("notify", "add", "hook", hook.url)
        assert "Silenced m3 until" in cluster.pyswarm("notify", "silence", "m3", "--for", "1d")
        assert "Silenced all alerts until" in cluster.pyswarm("notify", "silence", "--for", "1h")
        cluster.pyswarm("notify", "silence", "--end")
        assert 'is named "m4"' in cluster.refused("notify", "silence", "m4", "--for", "1h", on="m2")
        (silence,) = records(cluster.pyswarm("notify", "silence", "--list", "--format", "json"))
        assert silence["Target"] == "m3"
        # A manager stores the commit index with the next entry, so the last write is not in its copy after a restart.
        cluster.pyswarm("notify", "silence", "m3", "--for", "2d")

        for name in ("m1", "m2", "m3"):
            lab.kill(name)
        lab.boot("m2")
        cluster.until(lambda: bool(hook.requests), "the message about the missing leader", 150)
        lab.boot("m1")
        cluster.until(lambda: len(messages_about("PyswarmNoLeader")) > 1, "the resolution", 150)

        print(*(f"{request.json['title']}\n{request.json['message']}" for request in hook.requests), sep="\n-----\n")
        firing, resolution = messages_about("PyswarmNoLeader")
        assert "manager m2 reaches 1 of 3 managers" in firing
        assert resolution.startswith("RESOLVED")
        assert not messages_about("PyswarmNodeDown")
