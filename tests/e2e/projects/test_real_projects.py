"""Five Compose projects with real servers, deployed unchanged by scoped operators while the registry is stopped.

The projects are in `examples`. They share a lab with two workers, and each is deployed by the first test that needs it.
"""

import json
import shutil
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest
from lib.applications.postgres import BIN
from lib.applications.project_images import BASE_IMAGES
from lib.harness.declared_programs import declare_group
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.projects.project_lab import Developer
from peers.docker_api.clients import PROGRAMS

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

EXAMPLES = Path(__file__).with_name("examples")
COMPOSE = PROGRAMS["29"].with_name("docker-compose")
RECOVERY_SECONDS = 120


@dataclass(frozen=True)
class Page:
    port: int
    path: str = "/"


@dataclass(frozen=True)
class Edit:
    """A replacement in a file of the project, and the page that shows the replaced text."""

    file: str
    old: str
    new: str
    page: Page


@dataclass(frozen=True)
class Example:
    source_edit: Edit
    mounted_edits: tuple[Edit, ...]
    form: Page
    """Stores the body of a POST request."""
    listings: tuple[Page, ...]
    """Each shows what was stored."""

    @property
    def edits(self) -> tuple[Edit, ...]:
        return (self.source_edit, *self.mounted_edits)


def query(expression: str) -> Page:
    return Page(8040, f"/api/v1/query?query={expression}")


PROJECTS = {
    "shop": Example(
        Edit("app/server.py", "shop 1.0", "shop 2.0", Page(8010, "/version")),
        (
            Edit("nginx/default.conf", "/cart", "/checkout", Page(8010, "/robots.txt")),
            Edit("static/style.css", "navy", "teal", Page(8010, "/static/style.css")),
        ),
        form=Page(8010),
        listings=(Page(8010),),
    ),
    "jobs": Example(
        Edit("src/worker.py", "worker 1.0", "worker 2.0", Page(8020, "/ping")),
        (Edit("worker.ini", "metres", "feet", Page(8020, "/ping")),),
        form=Page(8020),
        listings=(Page(8020),),
    ),
    "guestbook": Example(
        Edit("guestbook.py", "guestbook 1.0", "guestbook 2.0", Page(8030, "/version")),
        (
            Edit("templates/index.txt", "visitors", "guests", Page(8030)),
            Edit("export.sh", "note", "comment", Page(8031, "/cgi-bin/entries.csv")),
        ),
        form=Page(8030),
        listings=(Page(8030), Page(8031, "/cgi-bin/entries.csv")),
    ),
    "monitoring": Example(
        Edit("annotations/annotations.py", '"1.0"', '"2.0"', Page(8041, "/metrics")),
        (
            Edit(
                "prometheus/prometheus.yml",
                "staging",
                "production",
                query("redis_up==1%20and%20time()-timestamp(redis_up)%3C5"),
            ),
        ),
        form=Page(8041),
        listings=(query("last_over_time(annotation%5B1h%5D)"),),
    ),
    "portal": Example(
        Edit("web/portal.py", "portal 1.0", "portal 2.0", Page(8050, "/version")),
        (
            Edit("public/about.html", "Staff", "Team", Page(8050, "/about.html")),
            Edit("gateway.conf", "weekdays", "Sundays", Page(8050, "/support")),
        ),
        form=Page(8050, "/notices"),
        listings=(Page(8050, "/notices"),),
    ),
}


class Deployment:
    """An example project in its operator's git repository, and the entries that it must have stored."""

    def __init__(self, developer: Developer) -> None:
        self.developer = developer
        self.example = PROJECTS[developer.name]
        self.entries: list[str] = []

    def read(self, page: Page) -> str:
        return self.developer.get(self.developer.url(page.port, page.path))

    def wait_for(self, page: Page, text: str, *, without: str | None = None) -> None:
        def is_shown() -> bool:
            body = self.read(page)
            return text in body and (without is None or without not in body)

        self.developer.cluster.until(is_shown, f"{self.developer.name} to show {text!r} at {page}", RECOVERY_SECONDS)

    def store(self, entry: str) -> None:
        url = self.developer.url(self.example.form.port, self.example.form.path)
        result = self.developer.laptop.run("curl", "-fsS", "--max-time", "10", "--noproxy", "*", "-d", entry, url)
        assert result.returncode == 0, result.stderr
        self.entries.append(entry)
        self.check_data()

    def check_data(self) -> None:
        for page in self.example.listings:
            for entry in self.entries:
                self.wait_for(page, entry)

    def check_version(self, *, is_edited: bool) -> None:
        for edit in self.example.edits:
            present, absent = (edit.new, edit.old) if is_edited else (edit.old, edit.new)
            self.wait_for(edit.page, present, without=absent)

    def edit_files(self) -> None:
        for edit in self.example.edits:
            text = (EXAMPLES / self.developer.name / edit.file).read_text()
            assert text.count(edit.old) == 1
            self.developer.write({edit.file: text.replace(edit.old, edit.new)})

    def running_tasks(self) -> set[str]:
        return set(
            self.developer.ok("stack", "ps", "-q", "--filter=desired-state=running", self.developer.name).split()
        )


Deploy = Callable[[str], Deployment]


def check_out(name: str, folder: Path) -> None:
    """Make `folder` a git repository of the example, and set it up as its author would."""
    shutil.copytree(EXAMPLES / name, folder, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
    if (folder / ".env.example").exists():
        shutil.copy(folder / ".env.example", folder / ".env")
    if (folder / "seed.sql").exists():
        (folder / "data").mkdir()
        with closing(sqlite3.connect(folder / "data" / f"{name}.db")) as database:
            database.executescript((folder / "seed.sql").read_text())
    subprocess.run(["git", "init", "-q"], cwd=folder, check=True)
    subprocess.run(["git", "add", "."], cwd=folder, check=True)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A cluster that stores the base images, and whose registry is stopped."""
    declare_group("--projects")
    with formed_lab(managers=1, workers=2) as lab:
        cluster = Cluster(lab)
        for name, recipe in BASE_IMAGES.items():
            image = push_to_lab(lab, debian_image(recipe), f"{name}:stable")
            cluster.pyswarm("image", "pull", image, on="m1")
            cluster.pyswarm("image", "push", "--cluster", image, on="m1", timeout_seconds=120)
        assert lab.registry is not None
        lab.registry.kill()
        yield cluster


@pytest.fixture(scope="module")
def deploy(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Deploy:
    @cache
    def deploy_once(name: str) -> Deployment:
        developer = Developer(cluster, tmp_path_factory.mktemp(name), name)
        check_out(name, developer.folder)
        result = developer.run("up")
        assert result.returncode == 0, result.stderr
        warnings = [line.split(":")[1] for line in result.stderr.splitlines() if "warning" in line.lower()]
        expected = {
            # Its worker has two replicas, and listens on no port.
            "jobs": [" service jobs_worker could not be checked"],
            # Its `container_name` is outside the developer's scope.
            "monitoring": [" docker-compose.yaml"],
        }
        assert warnings == expected.get(name, []), result.stderr
        deployment = Deployment(developer)
        deployment.check_version(is_edited=False)
        deployment.store("first-deploy")
        return deployment

    return deploy_once


@pytest.mark.parametrize("name", PROJECTS)
def test_compose_accepts_the_project(name: str, tmp_path: Path) -> None:
    check_out(name, tmp_path / name)
    environment = {"HOME": str(tmp_path)}
    output = subprocess.check_output([COMPOSE, "config", "--format=json"], cwd=tmp_path / name, env=environment)
    assert len(json.loads(output)["services"]) >= 2
    assert not [file for file in (EXAMPLES / name).rglob("*.y*ml") if "pyswarm" in file.read_text()]


@pytest.mark.parametrize("name", PROJECTS)
def test_a_project_is_edited_redeployed_and_rolled_back(deploy: Deploy, name: str) -> None:
    deployment = deploy(name)
    developer, tasks = deployment.developer, deployment.running_tasks()
    assert "is unchanged" in developer.ok("up")
    assert deployment.running_tasks() == tasks

    deployment.edit_files()
    developer.ok("up")
    deployment.check_version(is_edited=True)
    deployment.store("second-deploy")

    developer.ok("stack", "rollback", "-q", name)
    deployment.check_version(is_edited=False)
    deployment.store("rolled-back")


def test_postgres_ran_its_init_script_and_listens_only_on_loopback(cluster: Cluster, deploy: Deploy) -> None:
    developer, host = deploy("shop").developer, cluster.lab.host("w1")
    server = "port=8011 user=shop password=change-me connect_timeout=5"
    rows = host.run(f"{BIN}/psql", "-XAt", f"host=127.0.0.1 {server}", "-c", "select * from products, migrations")
    assert rows.stdout == "teapot|001-orders.sql\n"
    for node in cluster.lab.hosts.values():
        assert developer.laptop.run(f"{BIN}/pg_isready", "-h", node.address, "-p", "8011").returncode == 2


def test_the_plan_names_anonymous_volumes_and_those_of_images(deploy: Deploy) -> None:
    plan = json.loads(deploy("jobs").developer.ok("up", "--dry-run", "--format=json"))
    data = [(row["service"], row["target"], row["is_new"]) for row in plan["mounts"] if row["kind"] == "data"]
    assert sorted(data) == [("redis", "/data", False), ("worker", "/var/spool/jobs", False)]


def test_the_build_had_its_secret_and_a_profile_starts_on_request(deploy: Deploy) -> None:
    deployment = deploy("portal")
    developer = deployment.developer
    deployment.wait_for(Page(8050, "/version"), "trial")
    assert "portal_console" not in developer.ok("stack", "services", "portal")
    developer.write({"store/password.txt": "not-deployed-yet\n"})
    assert "secret" not in developer.ok("up", "console")
    developer.write({"store/password.txt": (EXAMPLES / "portal/store/password.txt").read_text()})
    assert "NOAUTH" in developer.ok("service", "exec", "portal_console", "redis-cli", "-h", "store", "ping")
    deployment.check_version(is_edited=False)


def test_a_shared_data_directory_is_backed_up_restored_and_moved(cluster: Cluster, deploy: Deploy) -> None:
    def hosts() -> list[str]:
        return [task.host for service in ("site", "export") for task in cluster.running(f"guestbook_{service}")]

    deployment, volume = deploy("guestbook"), "guestbook_dir.data"
    deployment.entries.append("Lovely place")  # from the seed
    target = cluster.lab.directory / "backups"
    target.mkdir()
    # The first backup of the cluster includes all its images.
    cluster.pyswarm("volume", "target", "create", f"--key-file={target}.key", "nas", str(target), timeout_seconds=600)
    deployment.store("before-backup")
    cluster.pyswarm("volume", "backup", volume, timeout_seconds=120)
    deployment.store("after-backup")

    cluster.pyswarm("volume", "restore", "--yes", volume, timeout_seconds=120)
    lost_entry = deployment.entries.pop()
    for page in deployment.example.listings:
        deployment.wait_for(page, "before-backup", without=lost_entry)
    deployment.store("restored")

    destination = "w2" if hosts() == ["w1", "w1"] else "w1"
    cluster.pyswarm("volume", "move", volume, "--to", destination, timeout_seconds=120)
    cluster.until(lambda: hosts() == [destination] * 2, "both services to follow their data", RECOVERY_SECONDS)
    deployment.check_data()
    deployment.store("moved")


def test_all_projects_come_back_with_their_data_after_a_power_cut(cluster: Cluster, deploy: Deploy) -> None:
    deployments = [deploy(name) for name in PROJECTS]
    for deployment in deployments:
        deployment.store("before-the-cut")
    migrations = cluster.pyswarm("service", "ps", "-q", "shop_migrate")

    for host in cluster.lab.hosts:
        cluster.lab.kill(host)
    for host in reversed(cluster.lab.hosts):  # the workers start without their manager
        cluster.lab.boot(host)

    for deployment in deployments:
        deployment.check_data()
        deployment.check_version(is_edited=False)
        deployment.store("after-the-cut")
    assert cluster.pyswarm("service", "ps", "-q", "shop_migrate") == migrations

    shop = deploy("shop")
    shop.edit_files()
    shop.developer.ok("up")
    shop.check_version(is_edited=True)
    shop.check_data()
    assert cluster.lab.registry is not None
    assert not cluster.lab.registry.is_running
