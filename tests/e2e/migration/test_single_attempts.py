"""A standalone container without a restart policy, which exits if its slow database is not up. One host."""

import pytest
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, migration_lab, serving

pytestmark = [pytest.mark.journey("migration"), pytest.mark.timeout(600)]


def test_it_goes_back_after_its_database_and_a_writer_with_a_new_name_is_reported() -> None:
    with migration_lab(workers=0, has_swarm=False) as site:

        def pyswarm(*arguments: str) -> str:
            return site.run("m1", "pyswarm", *arguments).decode()

        site.docker("network", "create", "private")
        database = serving("/data", "sleep 3; echo row > /data/index.html")
        options = ("--network=private", "--volume=data:/data", BUSYBOX_IMAGE)
        site.docker("run", "--detach", "--name=db", "--restart=always", *options, *database)
        site.docker("create", "--name=app", *options, *serving("/tmp", "echo run >> /data/runs; wget -O- db || exit 1"))
        pyswarm("init", "--advertise-addr", site.manager.address)
        pyswarm("migrate", "switch")
        pyswarm("start", "app")

        site.docker("run", "--name=job", "--volume=data:/data", BUSYBOX_IMAGE, "true")
        site.cluster.until(lambda: "SecondWriter" in pyswarm("node", "ls"), "the condition")
        site.docker("rm", "job")
        pyswarm("migrate", "back")

        assert site.docker("exec", "app", "cat", "/data/runs").split() == ["run", "run"]
        site.cluster.until(lambda: "SecondWriter" not in pyswarm("node", "ls"), "the condition to clear")
