"""What `switch` and `finish` do about standalone containers once a group runs in pyswarm. One host."""

from collections.abc import Iterator

import pytest
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, DockerSite, migration_lab, serving

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


def pyswarm(site: DockerSite, *arguments: str) -> str:
    return site.run("m1", "pyswarm", *arguments).decode()


@pytest.fixture(scope="module")
def site() -> Iterator[DockerSite]:
    """`db` writes a volume and a path of the host. `stopped` shares the volume, and was killed in pyswarm."""
    with migration_lab(workers=0, has_swarm=False) as site:
        command = serving("/data", "[ ! -e /data/broken ] || { sleep 2; exit 3; }")
        for name in ("db", "stopped"):
            mounts = ("--volume=data:/data", "--volume=/tmp/files:/files")
            site.docker("run", "--detach", f"--name={name}", *mounts, BUSYBOX_IMAGE, *command)
        pyswarm(site, "init", "--advertise-addr", site.manager.address)
        pyswarm(site, "migrate", "switch")
        pyswarm(site, "kill", "stopped")
        yield site


@pytest.mark.parametrize("source", ["data", "/tmp/files"])
def test_switch_refuses_a_new_container_that_writes_switched_data(site: DockerSite, source: str) -> None:
    site.docker("run", "--detach", "--name=second", f"--volume={source}:/data", BUSYBOX_IMAGE, *serving("/data"))
    try:
        if source != "data":  # it is a group of its own, and a repair of the other must not take it for a partner
            assert "Nothing is left to switch" in pyswarm(site, "migrate", "switch", "db")
        with pytest.raises(RuntimeError, match=f"container second on local writes {source}, which db already uses"):
            pyswarm(site, "migrate", "switch", "second")
        assert "second" not in pyswarm(site, "ps", "--all").split()
        site.cluster.until(lambda: "SecondWriter" in pyswarm(site, "node", "ls"), "the condition")
    finally:
        site.docker("rm", "--force", "second")


def test_finish_fails_if_a_container_that_ran_does_not_survive_the_copy(site: DockerSite) -> None:
    pyswarm(site, "exec", "db", "touch", "/data/broken")
    with pytest.raises(RuntimeError, match="container db on local has exited with 3") as raised:
        pyswarm(site, "migrate", "finish")
    assert "docker update" not in str(raised.value)

    pyswarm(site, "run", "--rm", "--volume=data:/data", BUSYBOX_IMAGE, "rm", "/data/broken")
    pyswarm(site, "start", "db")
    assert "The migration is finished" in pyswarm(site, "migrate", "finish")
