"""WordPress, Django and Prometheus write into folders that also hold their author's files, and lose nothing of either.

The projects are in `examples`. Each has one file with the text `release-1`, which its server shows.
"""

import json
import re
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import ClassVar

import pytest
from lib.applications import application_images
from lib.applications.project_images import BASE_IMAGES
from lib.harness.declared_programs import declare_group
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.labs.cluster import Cluster, Replica
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(1200)]

EXAMPLES = Path(__file__).with_name("examples")
PICTURE = Path("/usr/share/wordpress/wp-admin/images/w-logo-blue.png")
RECOVERY_SECONDS = 120


class Application(ABC):
    """`service` mounts the folder, which becomes `volume`."""

    example: ClassVar[str]
    service: ClassVar[str]
    volume: ClassVar[str]
    port: ClassVar[int]
    release_file: ClassVar[str]
    release_page: ClassVar[str] = "/"
    images: ClassVar[Mapping[str, Callable[[], ImageRecipe]]]

    def __init__(self, developer: Developer) -> None:
        self.developer = developer

    def check_out(self) -> None:
        folder, ignore = self.developer.folder, shutil.ignore_patterns("__pycache__")
        shutil.copytree(EXAMPLES / self.example, folder, ignore=ignore, dirs_exist_ok=True)
        subprocess.run(["sh", "-c", "git init -q && git add ."], cwd=folder, check=True)

    def install(self) -> None:
        self.wait_for_release(1)

    @abstractmethod
    def store(self, entry: str) -> None: ...

    @abstractmethod
    def has(self, entry: str) -> bool: ...

    def edit(self, release: int) -> None:
        """The file keeps its size, so that a stale compiled copy could pass for it."""
        file = self.developer.folder / self.release_file
        file.write_text(re.sub(r"release-\d", f"release-{release}", file.read_text()))

    def wait_for_release(self, release: int) -> None:
        self.until(lambda: f"release-{release}" in self.get(self.release_page), f"release {release}")

    def until(self, holds: Callable[[], bool], what: str) -> None:
        self.developer.cluster.until(holds, f"{what} of {self.example}", RECOVERY_SECONDS)

    def get(self, path: str) -> str:
        return self.developer.get(self.developer.url(self.port, path))

    def curl(self, path: str, *options: str) -> subprocess.CompletedProcess[str]:
        url = self.developer.url(self.port, path)
        return self.developer.laptop.run("curl", "-fsS", "--max-time", "60", "--noproxy", "*", *options, url)


class WordPress(Application):
    example, service, volume, port = "blog", "wordpress", "dir.wp-content", 8060
    release_file = "wp-content/themes/plain/index.php"
    images: ClassVar = {"wordpress": application_images.wordpress, "mariadb": application_images.mariadb}

    def check_out(self) -> None:
        super().check_out()
        shutil.chown(self.developer.folder / "wp-content", application_images.WWW_DATA, application_images.WWW_DATA)

    def install(self) -> None:
        self.until(lambda: "weblog_title" in self.get("/wp-admin/install.php?step=1"), "the installer")
        form = "weblog_title=Blog&user_name=ann&admin_password=pw&admin_password2=pw&admin_email=ann@blog.test"
        assert "Success!" in self.curl("/wp-admin/install.php?step=2", "-d", form).stdout
        super().install()

    def store(self, entry: str) -> None:
        cookies = ("-b", f"{self.developer.laptop.home}/cookies", "-c", f"{self.developer.laptop.home}/cookies")
        self.curl("/wp-login.php", *cookies, "-d", "log=ann&pwd=pw").check_returncode()
        nonce = self.curl("/wp-admin/admin-ajax.php?action=rest-nonce", *cookies).stdout
        upload = ("-H", f"X-WP-Nonce: {nonce}", "-F", f"file=@{PICTURE};filename={entry}.png", "--fail-with-body")
        response = self.curl("/?rest_route=/wp/v2/media", "--no-fail", *cookies, *upload)
        assert response.returncode == 0, response.stdout

    def has(self, entry: str) -> bool:
        """The page lists what MariaDB knows, and the picture comes from the folder."""
        path, download = re.search(rf"/wp-content/\S+/{entry}\.png", self.get("/")), self.developer.laptop.home / "png"
        if path is None or self.curl(path[0], "-o", str(download)).returncode:
            return False
        return download.read_bytes() == PICTURE.read_bytes()


class Django(Application):
    example, service, volume, port = "notes", "web", "dir", 8061
    release_file = "notes/urls.py"
    images: ClassVar = {"django": application_images.django}

    def store(self, entry: str) -> None:
        self.curl("/", "-d", entry).check_returncode()

    def has(self, entry: str) -> bool:
        return entry in self.get("/").splitlines()


class Prometheus(Application):
    """It runs as `nobody` and scrapes itself. An entry is the time of one sample."""

    example, service, volume, port = "metrics", "prometheus", "dir.prometheus", 8062
    release_file, release_page = "prometheus/prometheus.yml", "/api/v1/status/config"
    images: ClassVar = {"prometheus": lambda: BASE_IMAGES["prometheus"]}

    def __init__(self, developer: Developer) -> None:
        super().__init__(developer)
        self._samples: dict[str, float] = {}

    def store(self, entry: str) -> None:
        began = time.time()
        self.until(lambda: self._last_sample_at(time.time()) > began, "a new sample")
        self._samples[entry] = self._last_sample_at(time.time())

    def has(self, entry: str) -> bool:
        return self._last_sample_at(self._samples[entry] + 0.01) == self._samples[entry]

    def _last_sample_at(self, seconds: float) -> float:
        response = self.get(f"/api/v1/query?query=timestamp(up)&time={seconds}")
        results = json.loads(response)["data"]["result"] if response else []
        return float(results[0]["value"][1]) if results else 0.0


@pytest.fixture(scope="module")
def backup_target(project_cluster: Cluster) -> str:
    declare_group("--projects")
    directory = project_cluster.lab.directory / "application-backups"
    directory.mkdir()
    project_cluster.pyswarm("volume", "target", "create", f"--key-file={directory}.key", "apps", str(directory))
    return "apps"


@pytest.mark.parametrize("kind", [WordPress, Django, Prometheus])
def test_an_application_keeps_its_writes_and_gets_its_edits(
    cluster: Cluster, developer: Developer, backup_target: str, kind: type[Application]
) -> None:
    for name, recipe in kind.images.items():
        push_to_lab(cluster.lab, debian_image(recipe()), f"{name}:stable")
    application, entries = kind(developer), list[str]()
    service, volume = f"{developer.name}_{kind.service}", f"{developer.name}_{kind.volume}"

    def check(event: str, *, release: int) -> None:
        """Check what runs and what was stored after `event`, and that the application can still write."""
        print(f"after: {event}")
        application.wait_for_release(release)
        application.until(lambda: all(map(application.has, entries)), f"the entries {entries} after {event}")
        application.store(event)
        entries.append(event)
        assert application.has(event)

    def task() -> Replica:
        def has_one() -> bool:
            tasks[:] = cluster.running(service)
            return len(tasks) == 1

        tasks: list[Replica] = []
        application.until(has_one, "a task")
        return tasks[0]

    application.check_out()
    developer.ok("up")
    application.install()
    check("first-deploy", release=1)
    assert "is unchanged" in developer.ok("up")

    crashed, host = task(), cluster.lab.host(task().host)
    host.run("kill", "-9", str(cluster.containers(host)[crashed.id]))
    application.until(lambda: task().id != crashed.id, "a new task")
    check("crash", release=1)

    application.edit(2)
    developer.ok("up")
    check("edit", release=2)

    developer.ok("stack", "rollback", "-q", developer.name)
    check("rollback", release=1)

    try:
        cluster.pyswarm("node", "update", "--availability=drain", host.name)
        application.until(lambda: not cluster.containers(host), "the end of the drain")
        assert cluster.running(service) == []
    finally:
        cluster.pyswarm("node", "update", "--availability=active", host.name)
    check("drain", release=1)

    developer.ok("down")
    developer.ok("up")
    check("down", release=2)

    destination = next(name for name in cluster.lab.hosts if name != host.name)
    cluster.pyswarm("volume", "move", volume, "--to", destination, timeout_seconds=180)
    application.until(lambda: task().host == destination, "the move")
    check("move", release=2)
    application.edit(3)
    developer.ok("up")
    check("edit-after-move", release=3)

    cluster.pyswarm("volume", "backup", "--target", backup_target, volume, timeout_seconds=180)
    application.edit(4)
    developer.ok("up")
    check("edit-after-backup", release=4)
    cluster.pyswarm("volume", "restore", "--yes", volume, timeout_seconds=180)
    after_backup = entries.pop()
    check("restore", release=4)
    assert not application.has(after_backup)

    application.edit(5)
    developer.ok("up")
    check("edit-after-restore", release=5)
    developer.ok("down", "--volumes", "--yes")
