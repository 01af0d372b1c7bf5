"""Without any task history, real PostgreSQL keeps its rows, its room, its restart count and its working version."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.applications.postgres import DATA, POSTGRES
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import REGISTRY, Cluster, Replica
from lib.projects.project_lab import BUSYBOX, Developer, project_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

IMAGE, NEXT_IMAGE, MISSING_IMAGE = (f"{REGISTRY}/postgres:{tag}" for tag in ("1", "2", "typo"))
QUICKLY = ("--restart-delay=1s", "--restart-max-delay=2s", "--update-monitor=1s", "--rollback-monitor=1s")
HEALTH_CHECK = ("--health-cmd=pg_isready -h /tmp", "--health-start-period=2m", "--health-start-interval=1s")
ON_M1, ON_W1 = "node.hostname==m1", "node.hostname==w1"
WAIT_SECONDS = 120

PROJECT = """
services:
  {name}:
    {source}
    volumes: ["data:/data"]
    healthcheck: {{test: "{check}", start_period: {start_period}, start_interval: 1s, interval: 1s}}
    deploy:
      restart_policy: {{delay: 1s}}
      update_config: {{monitor: 1s, failure_action: pause}}
volumes:
  data:
"""


class Database:
    """A PostgreSQL service."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.name = cluster, name

    def create(self, *options: str, volume: str = "") -> None:
        mount = f"--mount=source={volume or self.name},target={DATA}"
        run(
            self.cluster,
            "service",
            "create",
            "-d",
            "--name",
            self.name,
            mount,
            *QUICKLY,
            *HEALTH_CHECK,
            *options,
            IMAGE,
        )

    def update(self, *options: str, status: int = 0) -> str:
        return run(self.cluster, "service", "update", *options, self.name, status=status)

    def scale(self, replicas: int) -> list[Replica]:
        run(self.cluster, "service", "scale", "-d", f"{self.name}={replicas}")
        return self.tasks(replicas)

    def task(self, *, after: Replica | None = None) -> Replica:
        return self.tasks(1, after=after)[0]

    def tasks(self, count: int, *, after: Replica | None = None) -> list[Replica]:
        """Wait until `count` tasks other than `after` run, and return them in the order of their slots."""
        tasks: list[Replica] = []

        def are_running() -> bool:
            tasks[:] = [task for task in self.cluster.running(self.name) if after is None or task.id != after.id]
            return len(tasks) == count

        self.cluster.until(are_running, f"{count} tasks of {self.name} to run", WAIT_SECONDS)
        return sorted(tasks, key=lambda task: task.name)

    def wait_for_attempts(self, count: int) -> set[str]:
        """Wait until `count` more tasks have been placed, and return their nodes."""
        earlier_ids = {task.id for task in self.cluster.replicas(self.name)}
        hosts: dict[str, str] = {}

        def are_placed() -> bool:
            tasks = self.cluster.replicas(self.name)
            hosts.update({task.id: task.host for task in tasks if task.host and task.id not in earlier_ids})
            return len(hosts) >= count

        self.cluster.until(are_placed, f"{count} more tasks of {self.name}", WAIT_SECONDS)
        return set(hosts.values())

    def wait_until_stopped(self, task: Replica) -> None:
        host = self.cluster.lab.host(task.host)
        self.cluster.until(lambda: task.id not in self.cluster.containers(host), f"{task.name} to stop", WAIT_SECONDS)

    def crash(self, task: Replica) -> None:
        host = self.cluster.lab.host(task.host)
        host.run("kill", "-KILL", str(self.cluster.containers(host)[task.id]))

    def insert(self, row: int, task: Replica | None = None) -> Replica:
        task = task or self.task()
        self._psql(task, f"insert into rows values ({row})")
        return task

    def rows(self, task: Replica | None = None) -> list[int]:
        return [int(row) for row in self._psql(task or self.task(), "select id from rows order by id").split()]

    def explain(self) -> str:
        return run(self.cluster, "service", "ps", "--no-trunc", self.name) + run(
            self.cluster, "why", self.name, status=None
        )

    def _psql(self, task: Replica, statement: str) -> str:
        return self.cluster.pyswarm("exec", task.id, "psql", "-XAtq", "-h", "/tmp", "-c", statement, on=task.host)


def run(cluster: Cluster, *arguments: str, status: int | None = 0) -> str:
    """Run a command on the manager, and return both output streams."""
    done = cluster.lab.host("m1").run("pyswarm", *arguments, check=False, timeout_seconds=WAIT_SECONDS)
    print(f"$ pyswarm {' '.join(arguments)}\n{done.stdout}{done.stderr}")
    assert status in (None, done.returncode), done.stderr
    return done.stdout + done.stderr


def create_sleeper(cluster: Cluster, *options: str) -> None:
    run(cluster, "service", "create", "-d", "--name=sleeper", "--stop-signal=KILL", *options, BUSYBOX, "sleep", "1d")


def write_project(
    developer: Developer, source: str, *, name: str = "db", check: str = "pg_isready -h /tmp", start_period: str = "2m"
) -> None:
    developer.write({"compose.yaml": PROJECT.format(name=name, source=source, check=check, start_period=start_period)})


def memory_of(cluster: Cluster, host: str) -> int:
    (node,) = json.loads(cluster.pyswarm("node", "inspect", host))
    return node["Description"]["Resources"]["MemoryBytes"]


def hosts_with(cluster: Cluster, volume: str) -> set[str]:
    return {host.name for host in cluster.up() if (host.state / "var/lib/pyswarm/runtime/volumes" / volume).exists()}


@pytest.fixture(scope="module")
def postgres_cluster() -> Iterator[Cluster]:
    with project_lab() as cluster:
        for name in ("postgres:1", "postgres:2"):
            push_to_lab(cluster.lab, debian_image(POSTGRES), name)
        cluster.pyswarm("update", "--task-history-limit=0", "--dispatcher-heartbeat=30s")
        yield cluster


@pytest.fixture
def cluster(postgres_cluster: Cluster) -> Iterator[Cluster]:
    """The nodes m1 and w1. Volumes outlast a test, so each test names its service differently."""
    yield postgres_cluster
    if services := postgres_cluster.pyswarm("service", "ls", "-q").split():
        run(postgres_cluster, "service", "ps", "--no-trunc", *services)
        postgres_cluster.pyswarm("service", "rm", *services)


# -- data


def test_a_rollback_returns_to_the_rows_after_a_crash_loop_on_another_volume_and_node(cluster: Cluster):
    database = Database(cluster, "rollback")
    database.create("--constraint", ON_W1)
    database.insert(1)
    database.update("--constraint-rm", ON_W1)
    create_sleeper(cluster, "--replicas=2", "--constraint", ON_W1)

    elsewhere = (f"--mount-add=source=other,target={DATA}", "--constraint-add", ON_M1)
    database.update(*elsewhere, "--env-add=PGDATA=/proc/unwritable", status=1)
    assert database.wait_for_attempts(3) == {"m1"}
    assert "w1" not in {task.host for task in cluster.replicas(database.name)}
    run(cluster, "service", "rollback", database.name)

    assert database.rows() == [1]
    assert hosts_with(cluster, database.name) == {"w1"}


def test_a_service_that_is_created_again_gets_the_copy_that_was_written_last(cluster: Cluster):
    database = Database(cluster, "recreated")
    database.create("--replicas=2", "--replicas-max-per-node=1")
    first, second = database.tasks(2)
    database.insert(1, first)

    # A scale-down removes the slot that does not run.
    run(cluster, "node", "update", "--availability=drain", first.host)
    database.wait_until_stopped(first)
    database.scale(1)
    run(cluster, "node", "update", "--availability=active", first.host)
    database.insert(2, second)

    run(cluster, "service", "rm", database.name)
    database.wait_until_stopped(second)
    database.create()

    assert database.rows() == [2]


def test_a_database_that_fails_its_first_health_checks_leaves_one_copy(cluster: Cluster, tmp_path: Path):
    developer, database = Developer(cluster, tmp_path / "home", "unhealthy"), Database(cluster, "unhealthy_db")
    writes_and_fails = (
        "until psql -h /tmp -c 'insert into rows values (1) on conflict do nothing'; do sleep 1; done; false"
    )
    write_project(developer, f"image: {IMAGE}", check=writes_and_fails, start_period="0s")
    developer.fails("up", "-d")
    (home,) = hosts_with(cluster, "unhealthy_data")

    create_sleeper(cluster, "--replicas=2", f"--constraint=node.hostname=={home}")
    assert database.wait_for_attempts(2) == {home}
    write_project(developer, f"image: {IMAGE}")
    developer.ok("up", "-d")
    assert database.rows() == [1]
    assert hosts_with(cluster, "unhealthy_data") == {home}

    developer.ok("down", "--volumes", "--yes")
    assert hosts_with(cluster, "unhealthy_data") == set()


def test_a_built_database_that_was_renamed_is_refused_beside_its_predecessor(cluster: Cluster, tmp_path: Path):
    developer = Developer(cluster, tmp_path / "home", "renamed")
    developer.write({"Dockerfile": f"FROM {IMAGE}\nENV BUILT=1\n"})
    write_project(developer, "build: .")
    developer.ok("up", "-d")
    Database(cluster, "renamed_db").insert(1)

    write_project(developer, "build: .", name="postgres")
    assert "would run the same program on its data in renamed_data" in developer.fails("up", "-d")
    developer.ok("up", "-d", "--remove-orphans")

    assert Database(cluster, "renamed_postgres").rows() == [1]
    assert "overlaps" not in cluster.pyswarm("service", "exec", "renamed_postgres", "ls", DATA)


# -- the last working version


def test_a_global_database_survives_a_reboot_after_an_update_to_a_missing_image(cluster: Cluster):
    database = Database(cluster, "global")
    database.create("--mode=global", "--constraint", ON_W1)
    task = database.insert(1)
    database.update("--image", MISSING_IMAGE, "--no-resolve-image", status=1)

    cluster.lab.kill("w1")
    cluster.recover()

    assert database.rows(database.task(after=task)) == [1]
    assert "(last working version)" in database.explain()


def test_a_project_starts_again_after_an_update_to_a_missing_image(cluster: Cluster, tmp_path: Path):
    developer, database = Developer(cluster, tmp_path / "home", "typo"), Database(cluster, "typo_db")
    write_project(developer, f"image: {IMAGE}")
    developer.ok("up", "-d")
    task = database.insert(1)
    database.update("--image", MISSING_IMAGE, "--no-resolve-image", status=1)

    developer.ok("compose", "stop")
    developer.ok("compose", "start")
    assert database.rows(database.task(after=task)) == [1]


def test_a_database_scales_up_after_an_update_to_a_missing_image(cluster: Cluster):
    database = Database(cluster, "scaled")
    database.create(volume="scaled{{.Task.Slot}}")
    database.insert(1)
    database.update("--image", MISSING_IMAGE, "--no-resolve-image", status=1)

    assert [database.rows(task) for task in database.scale(2)] == [[1], []]
    assert "its last working version is" in database.explain()


def test_only_the_canary_runs_the_new_version_after_a_scale_up(cluster: Cluster):
    database = Database(cluster, "canary")
    database.create("--replicas=2", volume="canary{{.Task.Slot}}")
    for row, task in enumerate(database.tasks(2)):
        database.insert(row, task)
    database.update("-d", "--image", NEXT_IMAGE, "--update-canary=1", "--update-monitor=1h")
    cluster.until(
        lambda: NEXT_IMAGE in {task.image for task in cluster.running(database.name)}, "the canary", WAIT_SECONDS
    )

    tasks = database.scale(5)

    assert sorted(task.image for task in tasks) == [IMAGE] * 4 + [NEXT_IMAGE]
    assert [database.rows(task) for task in tasks[:2]] == [[0], [1]]
    assert "its last working version is" in database.explain()


# -- restarts


def test_crashes_use_up_the_restart_attempts_and_drains_do_not(cluster: Cluster):
    database = Database(cluster, "attempts")
    database.create("--restart-max-attempts=3")
    task = database.insert(1)

    for _ in range(4):
        run(cluster, "node", "update", "--availability=drain", task.host)
        database.wait_until_stopped(task)
        run(cluster, "node", "update", "--availability=active", task.host)
        task = database.task(after=task)
    for _ in range(3):
        database.crash(task)
        task = database.task(after=task)
    assert database.rows(task) == [1]
    cluster.until(lambda: len(cluster.replicas(database.name)) == 1, "the history to be deleted")

    database.crash(task)
    cluster.until(lambda: {task.desired for task in cluster.replicas(database.name)} == {"Shutdown"}, "the slot to end")
    assert "3 restarts were tried" in database.explain()


# -- room


def test_a_crashed_database_keeps_its_memory_from_a_waiting_task(cluster: Cluster):
    most_of_w1 = ("--constraint", ON_W1, f"--reserve-memory={memory_of(cluster, 'w1') * 2 // 3}")
    database = Database(cluster, "full")
    database.create(*most_of_w1)
    task = database.insert(1)
    create_sleeper(cluster, *most_of_w1)
    cluster.until(lambda: any("insufficient" in task.error for task in cluster.replicas("sleeper")), "a waiting task")

    database.crash(task)
    assert database.rows(database.task(after=task)) == [1]
    database.update("--force")
    assert database.rows() == [1]
    assert not cluster.running("sleeper")

    database.scale(0)
    cluster.until(lambda: bool(cluster.running("sleeper")), "the waiting task to get the memory")


def test_a_database_keeps_running_if_its_update_fits_nowhere(cluster: Cluster):
    database = Database(cluster, "oversized")
    database.create()
    task = database.insert(1)

    output = database.update(f"--reserve-memory={2 * memory_of(cluster, task.host)}", status=1)

    assert "insufficient resources" in output
    assert "memory" in database.explain()
    assert database.rows(task) == [1]
