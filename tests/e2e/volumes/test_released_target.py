"""Today's code with a backup target that release 0.3.0 wrote.

The release is built from the git history.
"""

import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from lib.labs import release
from lib.labs.cluster import REGISTRY, Cluster
from lib.labs.startup import new_lab
from lib.volumes.backup_node import weaken_key

from pyswarm.common.restic.repository import repository_password
from pyswarm.deploy.lab.lab import Lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

RELEASE = "f4c4e27c"
DRIVERS = ("local", "cluster")
"""Each has a service and a volume of its name."""


class Site:
    """A lab of m1 and w1, whose commands are shown with their output."""

    def __init__(self, lab: Lab, *, old: Path, new: Path) -> None:
        self.lab, self.cluster, self.old, self.new = lab, Cluster(lab), old, new
        self.target, self.key_file = lab.directory / "target", lab.directory / "key"

    def attempt(self, *words: str, on: str = "m1", is_old: bool = False) -> subprocess.CompletedProcess[str]:
        command_line: Sequence[str] = release.command_line(self.old) if is_old else ("pyswarm",)
        done = self.lab.host(on).run(*command_line, *words, check=False, timeout_seconds=180)
        print(f"{on}$ {'old ' * is_old}pyswarm {' '.join(words)}\n{done.stdout}{done.stderr}[{done.returncode}]")
        return done

    def run(self, *words: str, on: str = "m1", is_old: bool = False) -> str:
        done = self.attempt(*words, on=on, is_old=is_old)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self) -> None:
        for host in self.lab.hosts.values():
            release.install(self.old, host)
        self.lab.start_network()
        self.lab.form_cluster()
        self.cluster.web_image("1")

    def fill_target(self, *service_options: str) -> dict[str, list[str]]:
        """With the release, back up each volume with one row and with two. Return the backups' ids, oldest first."""
        self.run("volume", "target", "create", "--key-file", str(self.key_file), "nas", str(self.target), is_old=True)
        self._speed_up("cluster")
        for name in DRIVERS:
            mount = f"source={name},target=/data" + ",volume-driver=cluster" * (name == "cluster")
            self.create_service(name, "--mount", mount, *service_options)
            for row in ("first", "second"):
                self.run("service", "exec", name, "sh", "-c", f"echo {row} >> /data/rows", is_old=True)
                self.run("volume", "backup", name, is_old=True)
                if row == "first":
                    self._speed_up(f"volumes/{name}-*")
        return {name: self.run("volume", "history", "-q", name, is_old=True).split()[::-1] for name in DRIVERS}

    def create_service(self, name: str, *options: str) -> None:
        quick = ("--stop-grace-period", "100ms", "--update-monitor", "100ms", "--restart-delay", "1s")
        self.run("service", "create", "-q", "--name", name, *quick, *options, f"{REGISTRY}/web:1", is_old=True)

    def wait_for_rows(self, service: str, rows: str, *, on: str = "m1") -> None:
        read = ("service", "exec", service, "cat", "/data/rows")
        self.cluster.until(lambda: self.cluster.pyswarm(*read, on=on).split() == rows.split(), f"rows {rows}", 90)

    def backups(self, volume: str, *, on: str = "m1") -> list[str]:
        """Return the ids that the target itself has, oldest first."""
        return self.cluster.pyswarm("volume", "target", "browse", "-q", "nas", volume, on=on).split()[::-1]

    def _speed_up(self, pattern: str) -> None:
        (repository,) = self.target.glob(pattern)
        key = self.key_file.read_text().strip()
        weaken_key(repository, repository_password(key, str(repository.relative_to(self.target))))


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    return release.built(RELEASE), release.importable(release.REPOSITORY, tmp_path_factory.mktemp("new"))


@pytest.fixture
def site(versions: tuple[Path, Path]) -> Iterator[Site]:
    with new_lab(managers=1, workers=1) as lab:
        yield Site(lab, old=versions[0], new=versions[1])


def test_a_target_of_an_early_release_is_restored_browsed_protected_and_continued(site: Site) -> None:
    def run(*words: str) -> str:
        return site.run(*words, on="w1")

    site.start()
    run("leave")  # w1 never has the data, and is the only machine that remains
    release.upgrade(site.new, site.cluster, "w1")
    for kind in ("secret", "config"):
        (file := site.lab.directory / kind).write_text(f"{kind}\n")
        site.run(kind, "create", kind, str(file), is_old=True)
    released = site.fill_target("--secret", "secret", "--config", "config")
    # This backs up the cluster's state at once, where the leader would wait a few seconds.
    site.run("volume", "target", "resume", "nas", is_old=True)
    site.lab.kill("m1")

    run("restore", "--target", str(site.target), "--key-file", str(site.key_file))
    assert set(DRIVERS) <= set(run("volume", "target", "browse", "nas").split())
    for name, (first, _) in released.items():
        assert site.backups(name, on="w1") == released[name]
        assert "rows" in run("volume", "target", "browse", "nas", name, first)
        assert run("volume", "restore-file", name, first, "rows", "-") == "first\n"
    run("volume", "restore", "--all-lost", "--yes")
    for name in DRIVERS:
        site.wait_for_rows(name, "first second", on="w1")
        assert run("service", "exec", name, "cat", "/run/secrets/secret", "/config") == "secret\nconfig\n"

    released[":cluster"] = site.backups(":cluster", on="w1")
    run("volume", "target", "resume", "nas")
    for name, ids in released.items():
        run("volume", "protect", name, ids[0])
    for name in DRIVERS:
        run("service", "exec", name, "sh", "-c", "echo third >> /data/rows")
        run("volume", "backup", name)
        assert run("volume", "restore-file", name, "latest", "rows", "-") == "first\nsecond\nthird\n"
        run("volume", "verify", name)
        run("volume", "restore", "--yes", name, released[name][0])
        site.wait_for_rows(name, "first", on="w1")
    for name, ids in released.items():
        now = site.backups(name, on="w1")
        assert (now[: len(ids)], len(now) > len(ids)) == (ids, True)
        assert "protected" in run("volume", "target", "browse", "nas", name).splitlines()[-1]
