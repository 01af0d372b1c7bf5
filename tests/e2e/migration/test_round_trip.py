"""A two-node swarm and a Compose project go through plan, switch, back, switch and finish, under load.

The tests share one lab, and each continues where the one before it ended.
"""

import io
import json
import subprocess
import tarfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from lib.docker_migration.migration import DOCKER, PYSWARM, Migration, running_migration
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, RUNS_ON_PYSWARM, SECRETS, WAIT_SECONDS, serving

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def migration() -> Iterator[Migration]:
    with running_migration() as migration:
        yield migration


def test_plan_lists_everything_and_changes_nothing(migration: Migration) -> None:
    site = migration.site
    objects, servers, start = migration.docker_objects(), migration.servers(), time.time()

    plan = migration.run("plan", "--output", "stacks")

    names = ("shop_db", "shop_web", "shop_agent", "shop_default", "shop_data on root@w1", "settings", "disk=ssd")
    for name in (*names, "notes_app", "notes_store", "notes_notes on root@m1", *SECRETS):
        assert name in plan
    assert "Cannot move" not in plan
    assert sorted(file.name for file in (site.laptop.home / "stacks").iterdir()) == ["notes.yaml", "shop.yaml"]
    assert (migration.docker_objects(), migration.servers()) == (objects, servers)
    for host in site.hosts:
        assert site.docker("events", f"--since={start}", f"--until={time.time()}", on=host.name) == ""
        assert "inactive" in host.run("pyswarm", "info").stdout


def test_the_commands_of_the_plan_form_a_cluster_beside_dockers(migration: Migration) -> None:
    migration.form_cluster()

    assert json.loads(migration.run("plan", "--format", "json"))["Commands"] == []
    assert migration.site.docker("node", "ls", "--format", "{{.Status}}").split() == ["Ready", "Ready"]
    migration.check(shop=DOCKER, notes=DOCKER)


def test_a_stack_that_does_not_become_healthy_switches_back_by_itself(migration: Migration) -> None:
    site = migration.site
    # It shares the stack's network, so it moves with the stack.
    site.docker(
        "service", "create", "--detach", "--name=only-docker", "--network=shop_default", "--endpoint-mode=dnsrr",
        "--no-resolve-image", BUSYBOX_IMAGE, *serving("/tmp", f"{RUNS_ON_PYSWARM} && exit 1"),
    )  # fmt: skip
    site.cluster.until(
        lambda: "Running" in site.docker("service", "ps", "--format={{.CurrentState}}", "only-docker"),
        "the service",
        WAIT_SECONDS,
    )

    output = migration.run("switch", "--timeout=15", "shop", status=1)

    assert "Also moving only-docker" in output
    assert "runs in Docker again" in output
    assert "1/1" in site.docker("service", "ls", "--filter=name=only-docker")
    assert site.cluster.pyswarm("service", "ls", "--quiet") == ""
    site.docker("service", "rm", "only-docker")
    migration.check(shop=DOCKER, notes=DOCKER)


def test_switch_and_back_keep_all_data_and_delete_nothing_of_dockers(
    migration: Migration, capsys: pytest.CaptureFixture[str]
) -> None:
    objects = migration.docker_objects()
    own_seconds, downtimes = migration.database_restart_seconds(), {}

    for command, system in (("switch", PYSWARM), ("back", DOCKER)):
        start = time.monotonic()
        migration.run(command)
        migration.check(shop=system, notes=system)
        downtimes[command] = migration.longest_gap_since(start)
        assert objects.keys() <= migration.docker_objects().keys()

    assert migration.docker_objects() == objects
    with capsys.disabled():
        beyond = ", ".join(f"{command} {seconds - own_seconds:.1f} s" for command, seconds in downtimes.items())
        print(f"\nDowntime beyond PostgreSQL's own stop and start of {own_seconds:.1f} s (the aim is 10 s): {beyond}")


def test_of_two_switches_at_once_only_one_acts(migration: Migration) -> None:
    with ThreadPoolExecutor() as threads:
        results = list(threads.map(lambda _: migration.attempt("switch"), range(2)))

    assert sorted(output.count("Stopping in Docker") for _, output in results) == [0, 2], results
    migration.check(shop=PYSWARM, notes=PYSWARM)


def test_an_unused_secret_is_copied_too(migration: Migration) -> None:
    site = migration.site
    image = json.loads(site.cluster.pyswarm("service", "inspect", "shop_agent"))[0]["Spec"]["TaskTemplate"]
    options = ("--name=reader", "--secret=unused", "--constraint=node.hostname==m1", image["ContainerSpec"]["Image"])

    site.cluster.pyswarm("service", "create", *options, *serving("/tmp"))

    assert (migration.servers()["m1", "/tmp", PYSWARM].root / "run/secrets/unused").read_bytes() == SECRETS["unused"]
    site.cluster.pyswarm("service", "rm", "reader")


def test_pruning_volumes_and_restarting_dockerd_change_nothing_while_switched(migration: Migration) -> None:
    site = migration.site
    for host in site.hosts:
        has_all_flag = "--all" in site.docker("volume", "prune", "--help")
        site.docker("volume", "prune", "--force", *(["--all"] if has_all_flag else []), on=host.name)
        site.restart_dockerd(host)
    site.cluster.until(
        lambda: site.docker("node", "ls", "--format={{.Status}}").split() == ["Ready", "Ready"], "Docker", WAIT_SECONDS
    )

    migration.check(shop=PYSWARM, notes=PYSWARM)


def test_deploying_the_stack_files_restarts_nothing(migration: Migration) -> None:
    migration.run("plan", "--output", "stacks", "--overwrite")

    migration.check_stack_files_restart_nothing()


def test_finish_asks_first_and_then_no_longer_needs_docker(migration: Migration) -> None:
    site = migration.site
    objects = migration.docker_objects()

    assert "--yes" in migration.run("finish", status=1)

    assert objects.keys() <= migration.docker_objects().keys()
    assert "out of date" in migration.run("back", "--force", status=1)
    migration.check(shop=PYSWARM, notes=PYSWARM)

    output = migration.run("finish", "--yes", "--archive=swarm.backup", "--key-file=swarm.key")

    migration.check_finished(output)
    migration.check_stack_files_restart_nothing()
    decrypt = site.lab.switch.command("pyswarm", "migrate", "decrypt", "--key-file=swarm.key", "swarm.backup")
    archive = subprocess.check_output(decrypt, env=site.laptop.environment, cwd=site.laptop.home)
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        assert "swarm/certificates/swarm-node.key" in tar.getnames()
    assert archive[:64] not in (site.laptop.home / "swarm.backup").read_bytes()


def test_the_cluster_returns_to_the_default_ports(migration: Migration) -> None:
    site = migration.site
    for host in site.hosts:
        host.run("pyswarm", "node", "update", "--advertise-addr", ":2377", "--raft-port", "7946", "self")
    site.cluster.until(
        lambda: bool(site.manager.run("pyswarm", "node", "update", "--close-former-ports", "self")), "the manager"
    )

    def manager_ports() -> set[str]:
        sockets = site.manager.run("ss", "--no-header", "--listening", "--tcp", "--numeric").stdout.splitlines()
        return {line.split()[3].rpartition(":")[2] for line in sockets} & {"2377", "3377"}

    site.cluster.until(lambda: manager_ports() == {"2377"}, "the default port", WAIT_SECONDS)
    site.cluster.pyswarm("service", "update", "--force", "shop_db", timeout_seconds=WAIT_SECONDS)
    migration.check(shop=PYSWARM, notes=PYSWARM)


def test_no_secret_is_in_a_log_a_command_line_or_a_file(migration: Migration) -> None:
    migration.check_no_secret_leaked()
