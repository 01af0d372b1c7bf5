"""Task volumes, fs_group and secret variables from a stack file, on a lab of one host."""

import os
from collections.abc import Iterator

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

PASSWORD = "correct-horse-battery"

STACK = """
services:
  app:
    image: IMAGE
    user: "1001"
    fs_group: 2002
    run_as_non_root: true
    expand_variables: true
    stop_signal: SIGKILL
    command: [sh, -c, "touch /data/file; /logs/scripts/hello; sleep 1000; true", "$$(URL)"]
    environment:
      MARK: ready
      PASSWORD: {secret: password}
      URL: db://$$(PASSWORD)@db
    configs: [{source: hello, target: /logs/scripts/hello, mode: 0555}]
    healthcheck:
      test: [CMD, sh, -c, 'test "$$URL" = "db://$$PASSWORD@db" -a -n "$$PASSWORD" -a -e "/memory/$$(MARK)"']
      interval: 200ms
      retries: 100
    volumes:
      - {type: task, source: logs, target: /logs}
      - {type: task, source: memory, target: /memory, task: {memory: true, size: 1m}}
      - {type: task, source: logs, target: /etc/made, volume: {subpath: made}}
      - {type: volume, source: data, target: /data, volume: {nocopy: true, subpath: a/b, create_subpath: true}}
    pre_start:
      - image: IMAGE
        per_replica: true
        inherit: false
        command: [sh, -c, "echo init > /l/made; touch /m/ready /dev/shm/init"]
        volumes:
          - {type: task, source: logs, target: /l}
          - {type: task, source: memory, target: /m, task: {memory: true, size: 1m}}
  root:
    image: IMAGE
    run_as_non_root: true
    volumes: [{type: task, source: memory, target: /memory, task: {memory: true}}]
    deploy: {restart_policy: {condition: none}}
volumes: {data: {}}
secrets: {password: {external: true}}
configs: {hello: {content: "#!/bin/sh\\necho hello > /logs/hello\\n"}}
""".replace("IMAGE", talker.IMAGE)

STATE = "cat /etc/made /logs/hello; ls /memory /dev/shm; stat -c %g /data/file; echo $URL"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=0) as lab:
        talker.push(lab)
        lab.host("m1").run("pyswarm", "secret", "create", "password", "-", input=PASSWORD)
        lab.host("m1").run("pyswarm", "stack", "deploy", "-d", "-c", "-", "shop", input=STACK)
        cluster = Cluster(lab)
        cluster.until(lambda: len(cluster.running("shop_app")) == 1, "the task to be healthy")
        yield cluster


def state_of_task(cluster: Cluster) -> list[str]:
    (task,) = cluster.running("shop_app")
    return cluster.pyswarm("exec", task.id, "sh", "-c", STATE, on="m1").split()


def task_directories(cluster: Cluster) -> list[str]:
    return os.listdir(cluster.lab.host("m1").state / "var/lib/pyswarm/runtime/task-volumes")


def test_the_task_has_its_volumes_and_variables_also_after_the_daemons_restart(cluster: Cluster) -> None:
    expected = ["init", "hello", "/dev/shm:", "init", "/memory:", "ready", "2002", f"db://{PASSWORD}@db"]
    host, tasks = cluster.lab.host("m1"), [task.id for task in cluster.running("shop_app")]
    assert state_of_task(cluster) == expected
    pids = {name: daemon_pid(host, name) for name in ("pyswarm-worker", "pyswarm-runtime")}
    host.run("kill", "-9", *map(str, pids.values()))
    cluster.until(lambda: all(daemon_pid(host, name) != pid for name, pid in pids.items()), "new daemons")
    cluster.until(lambda: state_of_task(cluster) == expected, "exec to work again")
    assert [task.id for task in cluster.running("shop_app")] == tasks
    assert cluster.pyswarm("volume", "ls", "-q").split() == ["shop_data"]


def test_the_password_is_only_on_the_secrets_tmpfs(cluster: Cluster) -> None:
    host, (task,) = cluster.lab.host("m1"), cluster.running("shop_app")
    directories = (str(host.state / name) for name in ("var", "run", "etc"))
    found = host.run("grep", "-rl", "--devices=skip", "--exclude-dir=netns", PASSWORD, *directories, check=False)
    assert found.stdout.split() == [f"{host.state}/run/pyswarm/secrets/{task.id}/variable-0"]
    for command in (("service", "inspect", "shop_app"), ("container", "inspect", task.id)):
        assert PASSWORD not in cluster.pyswarm(*command)


def test_a_root_container_fails_with_the_cause_and_leaves_no_volume(cluster: Cluster) -> None:
    cluster.until(lambda: "runs as root. Set user" in cluster.replicas("shop_root")[0].error, "the task to fail")
    running = [task.id for task in cluster.running("shop_app")]
    cluster.until(lambda: task_directories(cluster) == running, "its volume to be removed")


def test_nothing_is_left_after_a_power_failure_and_after_the_removal(cluster: Cluster) -> None:
    (before,) = task_directories(cluster)
    cluster.lab.kill("m1")
    (cluster.lab.host("m1").state / "var/lib/pyswarm/runtime/task-volumes/lost/logs/_data").mkdir(parents=True)
    cluster.recover()
    cluster.until(lambda: [task.id for task in cluster.running("shop_app")] not in ([], [before]), "a new task", 60)
    cluster.until(lambda: task_directories(cluster) == [cluster.running("shop_app")[0].id], "old volumes to go")
    cluster.pyswarm("stack", "rm", "shop")
    cluster.until(lambda: not task_directories(cluster), "the last volumes to go")
    assert "task-volumes" not in cluster.lab.host("m1").run("cat", "/proc/self/mountinfo").stdout
