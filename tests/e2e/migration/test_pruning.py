"""A cron job prunes Docker while a stack and a Compose project are switched. One host."""

import json
import time

import pytest
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, WAIT_SECONDS, WEB_IMAGE, migration_lab, serving

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

STACK = {
    "version": "3.8",
    "services": {
        "web": {"image": WEB_IMAGE, "command": serving("/cache"), "deploy": {"endpoint_mode": "dnsrr"}},
        "agent": {
            "image": BUSYBOX_IMAGE,
            "command": serving("/state"),
            "volumes": ["state:/state"],
            "deploy": {"endpoint_mode": "dnsrr", "mode": "global"},
        },
    },
    "volumes": {"state": {}},
}


def test_the_data_survives_a_system_prune_and_the_stack_can_still_go_back_or_finish() -> None:
    with migration_lab(workers=0) as site:

        def pyswarm(*arguments: str) -> str:
            return site.run("m1", "pyswarm", *arguments).decode()

        def holders() -> list[str]:
            return sorted(site.docker("ps", "--filter=name=pyswarm-holds-", "--format={{.Names}}").split())

        def prune() -> None:
            site.docker("system", "prune", "--all", "--force", "--volumes")
            if "--all" in site.docker("volume", "prune", "--help"):
                site.docker("volume", "prune", "--all", "--force")

        def running_tasks() -> list[str]:
            return sorted(pyswarm("stack", "ps", "--quiet", "--filter=desired-state=running", "shop").split())

        def web_container() -> str:
            return site.docker("ps", "--quiet", "--filter=name=^shop_web").strip()

        site.docker("secret", "rm", *site.docker("secret", "ls", "--quiet").split())
        site.deploy_stack(STACK)
        site.deploy_project()
        site.docker("exec", web_container(), "sh", "-c", "echo saved > /cache/file")
        for command in json.loads(pyswarm("migrate", "plan", "--format=json", "-o", f"{site.folder}/out"))["Commands"]:
            site.run("m1", *command["Arguments"])
        pyswarm("migrate", "switch")
        names, volumes = holders(), site.docker("volume", "ls", "--quiet")
        assert len(names) == 3

        site.docker("network", "prune", "--force")
        with pytest.raises(RuntimeError, match="network notes_default on local was removed or pruned"):
            pyswarm("migrate", "back", "notes")

        start = time.monotonic()
        site.docker("stop", "--time=60", names[0])
        assert time.monotonic() - start < 30
        site.docker("rm", "--force", names[1])
        pyswarm("migrate", "switch")
        assert holders() == names

        site.restart_dockerd(site.manager)
        site.cluster.until(lambda: "Ready" in site.docker("node", "ls"), "Docker's swarm", WAIT_SECONDS)
        prune()
        assert (holders(), site.docker("volume", "ls", "--quiet")) == (names, volumes)
        assert site.docker("image", "ls", "--quiet", WEB_IMAGE) == ""

        with pytest.raises(RuntimeError, match="notes runs in pyswarm, and cannot go back"):
            pyswarm("migrate", "back")
        pyswarm("migrate", "back", "shop")
        assert site.docker("exec", web_container(), "cat", "/cache/file") == "saved\n"
        assert holders() == ["pyswarm-holds-notes_notes"]

        pyswarm("migrate", "switch")
        prune()
        pyswarm("migrate", "finish", "--yes", f"--archive={site.folder}/swarm.backup")
        guards = site.docker("ps", "--all", "--quiet", "--filter=label=pyswarm.migrate.guards")
        assert site.docker("ps", "--all", "--quiet") == guards
        assert pyswarm("exec", "shop_web.1", "cat", "/cache/file") == "saved\n"

        tasks = running_tasks()
        assert len(tasks) == 2
        assert pyswarm("service", "ps", "shop_agent").count("shop_agent") <= 2, "it restarts only for the copy"
        for service in ("shop_web", "shop_agent"):
            pyswarm("service", "rollback", service)
        assert running_tasks() == tasks
