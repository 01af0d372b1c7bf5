"""Init containers and sidecars from a stack file, with real containers on a lab of one host."""

import time
from collections.abc import Iterator

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab

from pyswarm.deploy.lab.lab import records

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SHOP = """
services:
  web:
    image: IMAGE
    main_container: app
    hostname: shop
    command:
      - sh
      - -c
      - trap 'echo app >> /data/stops; exit' TERM; echo serving; httpd -p 8080 -h /www; sleep 1000 & wait
    volumes: [&www {type: task, source: www, target: /www}, &data "data:/data"]
    pre_start:
      - name: migrate
        per_replica: true
        command: [sh, -c, "echo migrate >> /data/runs; echo waiting; until test -e /go; do sleep 0.1; done; echo done"]
      - name: proxy
        sidecar: true
        command: [sh, -c, "trap 'echo proxy >> /data/stops; exit' TERM; touch /dev/shm/up; sleep 1000 & wait"]
        healthcheck: {test: [CMD, test, -e, /dev/shm/up], interval: 300ms, retries: 3}
      - name: render
        per_replica: true
        command: [sh, -c, "echo render >> /data/runs; hostname > /www/index.html; ls /dev/shm"]
    sidecars:
      shipper:
        image: IMAGE
        command: [sh, -c, "trap 'echo shipper >> /data/stops; exit 4' TERM; echo shipping; sleep 1000 & wait"]
        readiness: {test: [HTTP, 8080/], interval: 300ms}
        pre_stop: [{command: [sh, -c, "echo hook >> /data/stops"]}]
        volumes: [*data]
volumes: {data: {}}
""".replace("IMAGE", talker.IMAGE)

JOBS = """
services:
  broken:
    image: IMAGE
    command: ["true"]
    pre_start: [{name: migrate, per_replica: true, command: [sh, -c, "echo no such table >&2; exit 3"]}]
    deploy: {restart_policy: {condition: none}}
  job:
    image: IMAGE
    command: [echo, finished]
    sidecars: {idle: {image: IMAGE, command: [sleep, "1000"], stop_signal: SIGKILL}}
    deploy: {mode: replicated-job}
  stuck:
    image: IMAGE
    stop_grace_period: 60s
    pre_start: [{name: forever, per_replica: true, command: [sh, -c, "while :; do sleep 1; done"]}]
""".replace("IMAGE", talker.IMAGE)

FOLLOW_ACROSS_A_RESTART = """
exec 3< <(exec pyswarm service logs --follow --raw --container shipper shop_web)
read -t 20 -u 3 before
pyswarm service exec --container shipper shop_web kill 1
read -t 20 -u 3 after
kill $!
echo $before $after
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=0) as lab:
        talker.push(lab)
        yield Cluster(lab)


def deploy(cluster: Cluster, stack: str, file: str) -> None:
    cluster.lab.host("m1").run("pyswarm", "stack", "deploy", "-d", "-c", "-", stack, input=file)


def kill(cluster: Cluster, daemon: str) -> None:
    host = cluster.lab.host("m1")
    pid = daemon_pid(host, daemon)
    host.run("kill", "-9", str(pid))
    cluster.until(lambda: daemon_pid(host, daemon) != pid, f"another {daemon}")


def execute(cluster: Cluster, container: str, script: str) -> str:
    return cluster.pyswarm("service", "exec", "--container", container, "shop_web", "sh", "-c", script, on="m1").strip()


def logs(cluster: Cluster, service: str, *flags: str) -> list[tuple[str, str]]:
    """Return each line's container and text."""
    done = cluster.lab.host("m1").run("sh", "-c", f"pyswarm service logs {' '.join(flags)} {service} 2>&1")
    lines = (line.partition("|") for line in done.stdout.splitlines() if not line.startswith("an earlier service"))
    return [(prefix.partition("/")[2].partition(".")[0], text.strip()) for prefix, _, text in lines]


def shows(cluster: Cluster, service: str, text: str) -> bool:
    return text in cluster.pyswarm("service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", service)


def data(cluster: Cluster, name: str) -> list[str]:
    directory = cluster.pyswarm("volume", "inspect", "--format", "{{.Mountpoint}}", "shop_data", on="m1").strip()
    return cluster.lab.host("m1").run("cat", f"{directory}/{name}").stdout.split()


def assert_nothing_is_left(cluster: Cluster) -> None:
    host = cluster.lab.host("m1")
    cluster.until(lambda: not cluster.pyswarm("ps", "-aq", on="m1"), "all containers to be removed")
    cluster.until(lambda: "task-volumes" not in host.run("cat", "/proc/mounts").stdout, "/dev/shm to be unmounted")


def test_the_start_continues_after_the_agent_is_killed_during_an_init_container(cluster: Cluster) -> None:
    deploy(cluster, "shop", SHOP)
    cluster.until(lambda: shows(cluster, "shop_web", "running init container migrate, 1 of 2"), "the first step")
    assert logs(cluster, "shop_web") == [("migrate", "waiting")]
    kill(cluster, "pyswarm-worker")
    cluster.until(lambda: logs(cluster, "shop_web") == [("migrate", "waiting")], "the new agent's session")
    assert execute(cluster, "migrate", "hostname") == "shop"
    cluster.lab.host("m1").run(
        "pyswarm", "service", "exec", "--container", "migrate", "shop_web", "touch", "/go", check=False
    )
    cluster.until(lambda: len(cluster.running("shop_web")) == 1, "the task to run")
    assert (len(cluster.replicas("shop_web")), data(cluster, "runs")) == (1, ["migrate", "render"])
    lines = logs(cluster, "shop_web")
    assert lines[:3] == [("migrate", "waiting"), ("migrate", "done"), ("render", "up")]
    assert sorted(lines[3:]) == [("app", "serving"), ("shipper", "shipping")]
    assert logs(cluster, "shop_web", "--container", "render") == [("render", "up")]


def test_commands_reach_the_named_container(cluster: Cluster) -> None:
    host, (task,) = cluster.lab.host("m1"), cluster.running("shop_web")
    assert execute(cluster, "shipper", "wget -qO- 127.0.0.1:8080; ls /dev/shm; test ! -e /www").split() == [
        "shop",
        "up",
    ]
    assert "shipping" in cluster.pyswarm("service", "top", "--container", "shipper", "shop_web", on="m1")
    host.run(
        "sh",
        "-c",
        "echo copied > /tmp/note-$$; pyswarm service cp --container proxy /tmp/note-$$ shop_web:/note; rm /tmp/note-$$",
    )
    assert (execute(cluster, "proxy", "cat /note"), execute(cluster, "app", "ls /note || true")) == ("copied", "")
    assert "not running" in cluster.refused("service", "exec", "--container", "migrate", "shop_web", "true", on="m1")
    names = {row["Names"] for row in records(cluster.pyswarm("ps", "--format", "json", on="m1"))}
    assert names == {f"shop_web.1.{task.id}{suffix}" for suffix in ("", "-proxy", "-shipper")}
    for reference in ("shop_web.1", task.id[:12]):
        assert cluster.pyswarm("container", "exec", reference, "cat", "/www/index.html", on="m1") == "shop\n"


def test_a_sidecars_readiness_counts_and_a_prune_spares_the_companions(cluster: Cluster) -> None:
    execute(cluster, "app", "mv /www/index.html /www/away")
    cluster.until(lambda: shows(cluster, "shop_web", "not ready: sidecar shipper: HTTP status 404"), "the failure")
    cluster.pyswarm("container", "prune", "-f", on="m1")
    assert len(cluster.pyswarm("ps", "-aq", on="m1").split()) == 5
    execute(cluster, "app", "mv /www/away /www/index.html")
    cluster.until(lambda: not shows(cluster, "shop_web", "not ready"), "the task to be ready")


def test_sidecars_are_restarted_in_place_also_after_the_runtime_is_killed(cluster: Cluster) -> None:
    (task,) = cluster.running("shop_web")
    kill(cluster, "pyswarm-runtime")
    cluster.until(lambda: execute(cluster, "app", "echo up") == "up", "the runtime to answer")
    followed = cluster.lab.host("m1").run("bash", "-c", FOLLOW_ACROSS_A_RESTART).stdout
    assert followed.split() == ["shipping", "shipping"]
    assert len(logs(cluster, "shop_web", "--container", "shipper")) == 2
    execute(cluster, "app", "rm /dev/shm/up")
    cluster.until(lambda: execute(cluster, "app", "ls /dev/shm") == "up", "the unhealthy sidecar's restart")
    assert data(cluster, "stops") == ["shipper", "proxy"]
    assert "sidecar proxy is unhealthy" in cluster.log("m1", "pyswarm-worker")
    cluster.until(lambda: not shows(cluster, "shop_web", "not ready"), "the task to be ready")
    assert [each.id for each in cluster.replicas("shop_web")] == [task.id]


def test_sidecars_stop_last_and_nothing_is_left(cluster: Cluster) -> None:
    execute(cluster, "app", "rm /data/stops")
    cluster.pyswarm("stack", "rm", "shop")
    assert_nothing_is_left(cluster)
    assert data(cluster, "stops") == ["app", "hook", "shipper", "proxy"]


def test_a_failed_step_a_job_and_a_stop_during_a_step(cluster: Cluster) -> None:
    deploy(cluster, "jobs", JOBS)
    cluster.until(lambda: shows(cluster, "jobs_broken", "init container migrate exited with code 3"), "the failure")
    assert logs(cluster, "jobs_broken") == [("migrate", "no such table")]
    cluster.until(lambda: "Complete" in cluster.replicas("jobs_job")[0].current, "the job to complete")
    cluster.until(lambda: shows(cluster, "jobs_stuck", "running init container forever"), "the endless step")
    started = time.monotonic()
    cluster.pyswarm("stack", "rm", "jobs")
    assert_nothing_is_left(cluster)
    assert time.monotonic() - started < 30, "half of the grace period"


def test_a_power_failure_during_an_init_container_replaces_the_task(cluster: Cluster) -> None:
    deploy(cluster, "shop", SHOP)
    cluster.until(lambda: shows(cluster, "shop_web", "running init container migrate"), "the first step")
    (task,) = cluster.replicas("shop_web")
    cluster.lab.kill("m1")
    cluster.recover()
    cluster.until(lambda: len(cluster.replicas("shop_web")) == 2, "a replacement")
    (failed,) = (each for each in cluster.replicas("shop_web") if each.id == task.id)
    assert "the machine went down" in failed.error
    cluster.pyswarm("stack", "rm", "shop")
    assert_nothing_is_left(cluster)
