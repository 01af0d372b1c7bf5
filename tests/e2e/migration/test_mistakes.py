"""What a user may do by mistake while a Compose project is switched. One host, without a swarm."""

import pytest
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, NOTES_PORT, migration_lab, serving
from lib.runtime.own_node import busybox_image

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


def test_after_a_prune_back_refuses_and_the_volumes_are_held_again() -> None:
    with migration_lab(workers=0, has_swarm=False) as site:
        folder = site.deploy_project()
        site.run("m1", "pyswarm", "init", "--advertise-addr", site.manager.address)
        site.run("m1", "pyswarm", "migrate", "switch")

        site.docker("stop", "pyswarm-holds-notes_notes")
        site.docker("container", "prune", "--force")
        with pytest.raises(RuntimeError, match="notes runs in pyswarm, and cannot go back"):
            site.run("m1", "pyswarm", "migrate", "back")
        assert site.docker("ps", "--all", "--quiet", "--filter=volume=notes_notes")
        with pytest.raises(RuntimeError, match="already in use"):
            site.docker("compose", "--file", str(folder / "compose.yaml"), "up", "--detach")

        site.docker("stop", "pyswarm-holds-notes_notes")
        site.docker("container", "prune", "--force")
        site.run("m1", "pyswarm", "migrate", "switch")
        with pytest.raises(RuntimeError, match="volume is in use"):
            site.docker("volume", "rm", "notes_notes")


def test_a_refused_switch_holds_no_volume_and_finish_names_the_remaining_holders() -> None:
    with migration_lab(workers=0, has_swarm=False) as site:

        def pyswarm(*arguments: str) -> str:
            return site.run("m1", "pyswarm", *arguments).decode()

        def holders() -> list[str]:
            return site.docker("ps", "--all", "--filter=name=pyswarm-holds-", "--format={{.Names}}").split()

        site.deploy_project()
        pyswarm("init", "--advertise-addr", site.manager.address)
        pyswarm("node", "update", "--availability=drain", "self")
        with pytest.raises(RuntimeError, match="no pyswarm node can run"):
            pyswarm("migrate", "switch")
        assert "no pyswarm node can run" in pyswarm("migrate", "plan")
        assert holders() == []
        pyswarm("node", "update", "--availability=active", "self")
        with pytest.raises(RuntimeError, match="does not work even before the switch"):
            pyswarm("migrate", "switch", f"--check=http://127.0.0.1:{NOTES_PORT}/missing")
        assert (holders(), pyswarm("volume", "ls", "--quiet")) == ([], "")

        pyswarm("migrate", "switch")
        # Docker has no record of the containers' image, as after a build with containerd's image store.
        site.docker("rmi", "--force", site.docker("image", "ls", "--quiet", BUSYBOX_IMAGE).strip())
        pyswarm("migrate", "back")
        assert "no longer has the image" in pyswarm("migrate", "plan")
        site.load_image(busybox_image(), BUSYBOX_IMAGE)
        pyswarm("migrate", "switch")
        # Like the holder of an anonymous volume that Docker has replaced since a switch borrowed it.
        options = ("--name=pyswarm-holds-old", "--label=pyswarm.migrate.holder=true", "--volume=old:/data")
        site.docker("create", *options, "localhost/pyswarm-migrate", "/bin/sleep")
        assert "docker rm --force pyswarm-holds-old\n" in pyswarm("migrate", "finish", "--yes")
        assert holders() == ["pyswarm-holds-old"]


def test_back_fails_if_a_site_no_longer_answers_and_finish_waits_for_a_slow_one() -> None:
    with migration_lab(workers=0, has_swarm=False) as site:
        page = "rm -f /tmp/index.html; [ -e /data/broken ] || echo page > /tmp/index.html"
        command = serving("/tmp", f"{page}; [ ! -e /data/slow ] || sleep 15")
        options = ("--name=app", "--publish=8090:80", "--volume=data:/data", "--restart=always")
        site.docker("run", "--detach", *options, BUSYBOX_IMAGE, *command)
        site.run("m1", "pyswarm", "init", "--advertise-addr", site.manager.address)
        site.run("m1", "pyswarm", "migrate", "switch")
        site.run("m1", "pyswarm", "exec", "app", "touch", "/data/broken")

        with pytest.raises(RuntimeError, match="port 8090 on local: HTTP 200 before, HTTP 404 now") as raised:
            site.run("m1", "pyswarm", "migrate", "back", "--timeout=2")

        assert "app is back in Docker, but" in str(raised.value)
        assert site.docker("ps", "--all", "--format={{.Names}} {{.State}}") == "app running\n"
        site.docker("exec", "app", "rm", "/data/broken")
        site.run("m1", "pyswarm", "migrate", "switch", "app")
        site.run("m1", "pyswarm", "exec", "app", "touch", "/data/slow")

        site.run("m1", "pyswarm", "migrate", "finish")

        assert site.run("m1", "busybox", "wget", "-qO-", "127.0.0.1:8090") == b"page\n"
