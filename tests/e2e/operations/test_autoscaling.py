"""Autoscaling on a lab: requests through the routing mesh cost real CPU time, and the replicas follow their rate."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from subprocess import Popen

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

from pyswarm.deploy.lab.demo import fetch

pytestmark = [pytest.mark.journey("autoscaling", "usage"), pytest.mark.timeout(400)]

STACK = """
services:
  web:
    image: {image}
    entrypoint: [sh, -c, "mkdir /tmp/cgi-bin; cp /work /tmp/cgi-bin; chmod +x /tmp/cgi-bin/work; exec httpd -f -h /tmp"]
    configs: [work]
    ports: ["8080:80"]
    stop_grace_period: 0s
    deploy:
      autoscale: {{min: 2, max: 8, cpu: 60%, scale_down_after: 30s}}
      resources: {{reservations: {{cpus: "0.1"}}}}
configs:
  work: {{file: work.sh}}
"""

# By CPU time rather than by iterations, so that a request costs the same on a busy machine.
WORK = """#!/bin/sh
while read nanoseconds _ < /proc/self/schedstat && [ "$nanoseconds" -lt 20000000 ]; do :; done
printf 'Content-Type: text/plain\\r\\n\\r\\ndone\\n'
"""

CLIENT = """
import itertools, sys, threading, time, urllib.request
start = time.monotonic()
for number in itertools.count():
    time.sleep(max(0, start + number / float(sys.argv[2]) - time.monotonic()))
    threading.Thread(target=lambda: urllib.request.urlopen(sys.argv[1], timeout=10).read(), daemon=True).start()
"""

REQUESTS_PER_SECOND = 4.8
"""At about 22 ms each, 0.105 cores: enough for two replicas with a target of 0.06."""

SERVICE = "shop_web"


@pytest.fixture
def small_cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=1) as lab:
        yield Cluster(lab)


@contextmanager
def load(cluster: Cluster) -> Iterator[None]:
    url = f"http://{cluster.lab.host('m1').address}:8080/cgi-bin/work"
    assert fetch(cluster.lab, cluster.lab.host("m1").address, path="/cgi-bin/work") == "done\n"
    with Popen(cluster.lab.switch.command("python3", "-c", CLIENT, url, str(REQUESTS_PER_SECOND))) as client:
        try:
            yield
        finally:
            client.kill()


def shown(cluster: Cluster, *command: str) -> str:
    output = cluster.pyswarm(*command)
    print(f"$ pyswarm {' '.join(command)}\n{output}")
    return output


def until(cluster: Cluster, pattern: str, *command: str, seconds: float) -> float:
    """Return how long it took for the command's output to match. Polls rarely, to leave the CPUs to the service."""

    def matches() -> bool:
        words = " ".join(command)
        return bool(re.search(pattern, cluster.lab.host("m1").run("sh", "-c", f"sleep 2; pyswarm {words}").stdout))

    return cluster.until(matches, f"`pyswarm {' '.join(command)}` to show {pattern}", seconds)


def test_replicas_follow_a_load_that_doubles_and_then_ends(small_cluster: Cluster) -> None:
    cluster, stack_file = small_cluster, small_cluster.lab.directory / "shop.yaml"
    stack_file.write_text(STACK.format(image=cluster.web_image("1")))
    stack_file.with_name("work.sh").write_text(WORK)
    shown(cluster, "stack", "deploy", "-c", str(stack_file), "shop")
    version = json.loads(cluster.pyswarm("service", "inspect", SERVICE))[0]["Version"]

    with ExitStack() as loads:
        loads.enter_context(load(cluster))
        until(cluster, r"target 0.06 each: needs 2 replicas", "why", SERVICE, seconds=100)
        assert "2/2 (auto 2-8)" in shown(cluster, "service", "ls")
        shown(cluster, "why", SERVICE)

        loads.enter_context(load(cluster))
        seconds = until(cluster, r"4/4 \(auto", "service", "ls", seconds=60)
        print(f"the doubled load was met after {seconds:.0f} s")
        (cores,) = set(re.findall(r"2 → 4: CPU (\S+) cores, target 0.06 each", shown(cluster, "why", SERVICE)))
        assert 3 * 0.06 <= float(cores) <= 4 * 0.06
        print(refusal := cluster.refused("service", "scale", f"{SERVICE}=3", on="m1"))
        assert "--no-autoscale" in refusal
        shown(cluster, "stack", "deploy", "-d", "-c", str(stack_file), "shop")
        assert "4/4 (auto 2-8)" in shown(cluster, "service", "ls")

    until(cluster, r"2/2 \(auto", "service", "ls", seconds=150)
    events = shown(cluster, "events", "--since", "10m", "--until", "0s", "--filter", "type=service")
    assert "replicas.new=4" in events
    assert json.loads(cluster.pyswarm("service", "inspect", SERVICE))[0]["Version"] == version
