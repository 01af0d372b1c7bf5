"""Images, secrets and volumes when things go wrong. Both hosts are managers of Docker's swarm.

The tests share one lab, and each continues where the one before it ended.
"""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.docker_migration.migration import PYSWARM, Migration
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, WAIT_SECONDS, migration_lab, serving
from lib.runtime.own_node import busybox_image

from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

STORE_IMAGE = f"{REGISTRY}/store:latest"
STACK = {
    "version": "3.8",
    "services": {
        "store": {
            "image": STORE_IMAGE,
            "command": serving("/data", "echo $$BUILD >> /data/starts"),
            "volumes": ["data:/data"],
            "deploy": {"endpoint_mode": "dnsrr", "placement": {"constraints": ["node.hostname==w1"]}},
        },
        "agent": {
            "image": BUSYBOX_IMAGE,
            "command": serving("/state", "echo agent >> /state/starts"),
            "volumes": ["state:/state"],
            "deploy": {"endpoint_mode": "dnsrr", "mode": "global", "update_config": {"order": "start-first"}},
        },
    },
    "volumes": {"data": {}, "state": {}},
}


@pytest.fixture(scope="module")
def migration() -> Iterator[Migration]:
    with migration_lab() as site:
        site.docker("node", "promote", "w1")
        site.load_image(busybox_image(Env=["PATH=/bin", "BUILD=running"]), STORE_IMAGE, on="w1")
        site.deploy_stack(STACK, "app")
        site.load_image(busybox_image(Env=["PATH=/bin", "BUILD=newer"]), STORE_IMAGE, on="w1")
        migration = Migration(site)
        migration.form_cluster()
        yield migration


@contextmanager
def wrapped(migration: Migration, program: str, script: str) -> Iterator[None]:
    """Let the hosts run a shell script before a program."""
    wrapper = migration.site.folder / "bin" / program
    wrapper.write_text(f'#!/bin/sh\n{script}\nexec {shutil.which(program)} "$@"\n')
    wrapper.chmod(0o755)
    try:
        yield
    finally:
        wrapper.unlink()


def starts(migration: Migration) -> list[str]:
    """Wait until pyswarm runs everything, and return the log of starts in the store's volume."""
    expected = {("w1", "/data", PYSWARM), ("m1", "/state", PYSWARM), ("w1", "/state", PYSWARM)}
    migration.site.cluster.until(lambda: set(migration.servers()) == expected, "the servers", WAIT_SECONDS)
    return (migration.servers()["w1", "/data", PYSWARM].root / "data/starts").read_text().split()


def test_a_volume_of_pyswarms_own_is_not_taken_over(migration: Migration) -> None:
    worker = migration.site.database_host
    worker.run("pyswarm", "volume", "create", "app_data")

    assert "already has a volume app_data" in migration.run("switch", status=1)

    assert "pyswarm-migrate" not in migration.site.docker("service", "ls")
    worker.run("pyswarm", "volume", "rm", "app_data")


def test_the_image_that_ran_is_used_although_its_tag_has_moved(migration: Migration) -> None:
    migration.run("switch")

    assert starts(migration) == ["running", "running"]
    service = json.loads(migration.site.cluster.pyswarm("service", "inspect", "app_store"))[0]
    image = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]
    assert migration.site.manager.run("pyswarm", "run", "--rm", image, "sh", "-c", "echo $BUILD").stdout == "running\n"


def test_finish_stops_nothing_without_enough_space(migration: Migration) -> None:
    servers = migration.servers()

    with wrapped(migration, "df", "echo 1000; exit"):
        assert "Add or free disk space" in migration.run("finish", status=1)

    assert migration.servers() == servers


def test_after_a_failed_copy_the_services_run_and_back_works(migration: Migration) -> None:
    before = starts(migration)

    with wrapped(migration, "cp", "echo 'cp: No space left on device' >&2; exit 1"):
        assert "No space left" in migration.run("finish", status=1)

    assert starts(migration)[: len(before)] == before
    migration.run("back")
    for host in migration.site.hosts:
        assert host.run("pyswarm", "volume", "ls", "--quiet").stdout == ""
        assert "pyswarm" not in migration.site.docker("ps", "--all", on=host.name)
    migration.run("switch")


def test_finish_continues_after_its_copy_was_killed(migration: Migration) -> None:
    before = starts(migration)
    with wrapped(migration, "cp", "kill -KILL $PPID; exit 1"):
        migration.run("finish", status=1)

    assert "--yes" in migration.run("finish", status=1)

    assert starts(migration)[: len(before)] == before
    inspected = migration.site.database_host.run("pyswarm", "volume", "inspect", "app_data").stdout
    assert not json.loads(inspected)[0]["Options"]


def test_back_refuses_even_after_dockers_copies_are_deleted(migration: Migration) -> None:
    site = migration.site
    for host in site.hosts:
        site.docker("rm", "--force", *site.docker("ps", "--all", "--quiet", on=host.name).split(), on=host.name)
        site.docker("volume", "rm", *site.docker("volume", "ls", "--quiet", on=host.name).split(), on=host.name)

    assert "out of date" in migration.run("back", "--force", status=1)


def test_two_managers_leave_the_swarm(migration: Migration) -> None:
    before = starts(migration)

    migration.run("finish", "--yes")

    for host in migration.site.hosts:
        assert migration.site.docker("info", "--format={{.Swarm.LocalNodeState}}", on=host.name) == "inactive\n"
    assert "finished" in migration.run("finish")
    assert starts(migration) == before
