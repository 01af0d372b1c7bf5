"""Today's code with a backup target that the last release wrote, and with a worker that still runs that release.

The release is built from the git history.
"""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from lib.labs import release
from lib.labs.cluster import REGISTRY, Cluster, records
from lib.labs.startup import new_lab
from lib.routes.route_lab import RouteLab
from lib.volumes.backup_node import weaken_key

from pyswarm.common.restic.repository import repository_password
from pyswarm.deploy.lab.lab import Lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

RELEASE = "f4c4e27c"
DRIVERS = ("local", "cluster")
"""Each has a service and a volume of its name."""

OLDER_NODES = "these nodes run an older version of pyswarm: w1"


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

    def start(self, *released_hosts: str) -> None:
        for host in self.lab.hosts.values():
            release.install(self.old if host.name in released_hosts else self.new, host)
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

    def upgrade(self, name: str) -> None:
        release.upgrade(self.new, self.cluster, name)
        self.cluster.recover()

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


def test_a_target_of_the_last_release_is_restored_browsed_protected_and_continued(site: Site) -> None:
    def run(*words: str) -> str:
        return site.run(*words, on="w1")

    site.start("m1")
    run("leave")  # w1 never has the data, and is the only machine that remains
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


def test_new_features_work_or_ask_for_the_upgrade_on_a_worker_of_the_last_release(site: Site) -> None:
    site.start("m1", "w1")
    routes, on_w1 = RouteLab(site.cluster), ("--constraint", "node.hostname==w1")
    released = site.fill_target(*on_w1)
    site.create_service("site", *on_w1, "--publish", "site.test:80/https")
    site.upgrade("m1")

    protect = ("volume", "protect", "local", released["local"][0])
    site.cluster.until(lambda: site.attempt(*protect).returncode == 0, "format 4")
    site.run("volume", "protect", "cluster", released["cluster"][0])
    for name in DRIVERS:
        site.run("volume", "update", "--backup", "nas", "--backup-schedule=* * * * *", "--backup-keep=last=1", name)
    site.run("volume", "update", "-o", "snapshot-schedule=* * * * *", "-o", "snapshot-keep=last=1", "cluster")
    pools = ("volume", "ls", "--pools", "--format", "json")
    site.cluster.until(lambda: bool(site.cluster.pyswarm(*pools)), "the restarted leader to get a report")
    (pool,) = records(site.run(*pools))
    assert (pool["Node"], pool["Status"], pool["Volumes"]) == ("w1", "ok", 1)

    _check_routed_updates(site, routes)
    _check_schedules(site, released)
    _check_vanished_volume(site, released["local"])

    site.upgrade("w1")
    site.cluster.until(lambda: OLDER_NODES not in site.cluster.pyswarm("doctor"), "w1 to describe itself again")
    assert site.attempt("service", "update", "-d", "--env-add", "A=1", "site").stderr == ""


def _check_routed_updates(site: Site, routes: RouteLab) -> None:
    client = routes.client()
    routes.wait_for(client, "https://site.test/version")
    site.run("service", "update", "-q", "--image", site.cluster.web_image("2"), "site")
    assert routes.wait_for(client, "https://site.test/version").body.strip() == "2"

    on_loopback = ("--no-healthcheck", "--entrypoint", "busybox httpd -f -p 127.0.0.1:80", "--args", "")
    done = site.attempt("service", "update", "-q", *on_loopback, "site")
    site.cluster.until(lambda: client.get("https://site.test/version").status == 503, "the site to be down")
    assert "the agent of node w1 is too old to check" in done.stderr


def _check_schedules(site: Site, released: dict[str, list[str]]) -> None:
    """The release's own rule would delete every backup but the scheduled one, also the protected one."""

    def scheduled_snapshots() -> list[str]:
        rows = records(site.cluster.pyswarm("volume", "history", "--no-trunc", "--format", "json", "cluster"))
        return [row["ID"] for row in rows if row["Details"] == "scheduled"]

    site.cluster.until(lambda: bool(scheduled_snapshots()), "a scheduled snapshot", 90)
    first = scheduled_snapshots()[0]
    site.cluster.until(lambda: first not in scheduled_snapshots(), "the scheduled snapshot to expire", 90)
    site.run("volume", "update", "-o", "snapshot-schedule=off", "cluster")
    for name, ids in released.items():
        # The second scheduled backup shows that the first has ended, with whatever it deletes.
        site.cluster.until(lambda n=name: len(site.backups(n)) >= 4, "two scheduled backups", 90)
        site.run("volume", "update", "--backup", "off", name)
        assert site.backups(name)[:2] == ids
        assert "protected" in site.run("volume", "history", name)

    site.run("service", "exec", "cluster", "rm", "/data/rows")
    site.run("volume", "restore", "--yes", "cluster", scheduled_snapshots()[0])
    site.wait_for_rows("cluster", "first second")


def _check_vanished_volume(site: Site, released: list[str]) -> None:
    """The release's agent starts the task empty. The user has been told so, and the good backups stay."""
    assert OLDER_NODES in site.attempt("doctor").stdout
    site.lab.kill("w1")
    shutil.rmtree(site.lab.host("w1").state / "var/lib/pyswarm/runtime/volumes/local")
    site.cluster.recover()
    site.cluster.until(lambda: site.cluster.pyswarm("service", "exec", "local", "ls", "/data") == "", "an empty start")
    site.run("volume", "backup", "local")
    assert site.backups("local")[:2] == released
    site.run("volume", "restore", "--yes", "local", released[1])
    site.wait_for_rows("local", "first second")
