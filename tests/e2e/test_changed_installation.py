"""A node's files change under its running daemons, as in a `git pull`."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs import release
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import new_lab
from lib.routes.route_lab import RouteLab

from pyswarm.proto.version import VERSION

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(300)]

NEWER = "99.0.0"


@pytest.fixture
def sources(tmp_path: Path) -> Path:
    copy_sources(tmp_path / "sources")
    return tmp_path / "sources"


@pytest.fixture
def cluster(sources: Path, tmp_path: Path) -> Iterator[Cluster]:
    """One manager, whose daemons were started from `sources`."""
    with new_lab(managers=1, workers=0) as lab:
        release.install(release.importable(sources, tmp_path / "importable"), lab.host("m1"))
        lab.start_network()
        lab.form_cluster()
        yield Cluster(lab)


def copy_sources(folder: Path) -> None:
    for package in release.PACKAGES:
        shutil.copytree(release.REPOSITORY / package, folder / package)


def change_every_module(sources: Path) -> None:
    """Move or delete the innermost packages, and overwrite the other modules in place. The version stays."""
    for number, package in enumerate(sorted(sources.glob("*/*/*/__init__.py"))):
        if number % 2:
            shutil.rmtree(package.parent)
        else:
            package.parent.rename(f"{package.parent}_moved")
    for module in sources.rglob("*.py"):
        if module.name != "_version.py":
            module.write_text("raise ImportError('this module is of another version')\n")


def test_daemons_keep_their_version_until_the_advised_restart(cluster: Cluster, sources: Path) -> None:
    host = cluster.lab.host("m1")
    copies = host.state / "var/lib/pyswarm/code"

    def output_of(*words: str) -> str:
        done = host.run("pyswarm", *words, check=False)
        return " ".join((done.stdout + done.stderr).split())

    def wait_for_notice(text: str) -> None:
        for command in (("doctor",), ("node", "ls")):
            cluster.until(lambda command=command: text in output_of(*command), f"{command} to say {text!r}", 60)

    def version_and_conditions() -> list[tuple[str, str]]:
        return [(node["EngineVersion"], node["Conditions"]) for node in cluster.nodes()]

    assert "RestartRequired" not in output_of("doctor")
    daemons = {name: daemon_pid(host, f"pyswarm-{name}") for name in ("manager", "worker", "runtime")}
    change_every_module(sources)

    # First uses, with the spawner, the DNS server, the Docker API server and the alert sender as new processes.
    routes = RouteLab(cluster)
    image = cluster.web_image("1")
    cluster.pyswarm("service", "create", "-d", "--init", "--name", "web", "--publish", "web.test:80/https", image)
    routes.wait_for(routes.client(), "https://web.test/")
    socket = str(host.state / "run/pyswarm/docker.sock")
    assert VERSION in host.run("curl", "-fsS", "--unix-socket", socket, "http://localhost/version").stdout
    cluster.pyswarm("notify", "add", "closed", "http://127.0.0.1:9")
    assert "refused" in output_of("notify", "test", "closed")
    assert {name: daemon_pid(host, f"pyswarm-{name}") for name in daemons} == daemons

    host.run("kill", "-9", str(daemons["worker"]))
    wait_for_notice(f"the daemons run {VERSION}, but the files in")
    assert version_and_conditions() == [(VERSION, "RestartRequired")]

    shutil.rmtree(sources)
    copy_sources(sources)
    (sources / "proto/_version.py").write_text(f'BUILT = "{NEWER}"\n')
    wait_for_notice(f"the daemons run {VERSION}, but {NEWER} is installed")

    containers, old_copies = cluster.containers(host), set(copies.iterdir())
    (command,) = re.findall(r"`(kill \d+)`", output_of("node", "ls"))
    host.run(*command.split())  # the lab starts pyswarmd again
    cluster.until(lambda: version_and_conditions() == [(NEWER, "")], "the new version")
    cluster.until(lambda: "RestartRequired" not in output_of("doctor"), "doctor's notice to go")
    cluster.until(lambda: old_copies.isdisjoint(copies.iterdir()), "the old code to be removed")
    assert cluster.containers(host) == containers
    routes.wait_for(routes.client(), "https://web.test/")
