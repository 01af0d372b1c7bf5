"""A Django project with PostgreSQL, a worker and migrations is deployed while clients and leaders are killed.

The project is `examples/orders`. Its migrations and its bulk orders last until the test lets them end.
"""

import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.applications.application_images import django
from lib.applications.project_images import BASE_IMAGES
from lib.harness.declared_programs import declare_group
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(1200)]

WAIT_SECONDS = 120
WORKER_DEADLINE_SECONDS = 20

MIGRATION = """\
from django.db import migrations

from orders import journal


class Migration(migrations.Migration):
    atomic = False
    dependencies = [("orders", "{previous}")]
    operations = [
        migrations.RunSQL("ALTER TABLE orders_order ADD COLUMN since_{version} text"),
        migrations.RunPython(lambda *_: journal.work_until_allowed("migration {version}")),
    ]
"""
"""It cannot run twice: if it is killed halfway, every later attempt fails."""


class Shop:
    def __init__(self, developer: Developer) -> None:
        self.developer = developer
        self.name = developer.name
        self._last_migration = "0001_initial"
        example = Path(__file__).with_name("examples") / "orders"
        shutil.copytree(example, developer.folder, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)

    def check_out(self, version: str, *, migrates: bool = False) -> None:
        """The web server of a version that ends in `bad` crashes."""
        self.developer.write({"orders/__init__.py": f"VERSION = {version!r}\n"})
        if migrates:
            migration = MIGRATION.format(previous=self._last_migration, version=version)
            self._last_migration = f"version_{version}"
            self.developer.write({f"orders/migrations/{self._last_migration}.py": migration})

    def state(self, port: int = 8063) -> dict[str, Any]:
        state: dict[str, Any] = {}

        def has_answered() -> bool:
            state.update(json.loads(self.developer.get(self.developer.url(port, host="w1")) or "{}"))
            return bool(state)

        self.developer.cluster.until(has_answered, "the shop's answer", WAIT_SECONDS)
        return state

    def post(self, path: str, text: str) -> None:
        url = self.developer.url(8063, path, host="w1")
        self.developer.laptop.run("curl", "-fsS", "--noproxy", "*", "-d", text, url).check_returncode()

    def await_entry(self, entry: str) -> None:
        self.developer.cluster.until(lambda: entry in self.state()["journal"], repr(entry), WAIT_SECONDS)

    def versions(self) -> tuple[str, str]:
        """Return the version that takes a new order, and the one that ships it."""
        order = str(len(self.state()["orders"]))
        self.post("/orders", order)
        self.developer.cluster.until(lambda: self.state()["orders"][order], "the order's shipment", WAIT_SECONDS)
        state = self.state()
        return state["version"], state["orders"][order]

    def history(self) -> list[str]:
        return self.developer.ok("stack", "history", "--format", "{{.Release}} {{.Status}}", self.name).splitlines()

    def await_release(self, line: str) -> None:
        self.developer.cluster.until(lambda: line in self.history(), f"release {line}", WAIT_SECONDS)

    def task_ids(self, key: str) -> set[str]:
        return {replica.id for replica in self.developer.cluster.replicas(f"{self.name}_{key}")}


@pytest.fixture(scope="module")
def project_cluster() -> Iterator[Cluster]:
    """The project runs on w1, so that any manager can be killed."""
    declare_group("--projects")
    with formed_lab(managers=3, workers=1) as lab:
        push_to_lab(lab, debian_image(django()), "django:stable")
        push_to_lab(lab, debian_image(BASE_IMAGES["postgres"]), "postgres:stable")
        yield Cluster(lab)


@pytest.fixture
def shop(developer: Developer) -> Shop:
    shop = Shop(developer)
    developer.ok("up")
    assert shop.versions() == ("1", "1")
    return shop


def test_a_release_outlives_its_client_and_its_leader(cluster: Cluster, developer: Developer, shop: Shop) -> None:
    def cancel_during_migration(version: str) -> None:
        shop.check_out(version, migrates=True)
        with developer.start("up") as job:
            try:
                shop.await_entry(f"migration {version} begun")
            finally:
                job.kill()

    database = shop.task_ids("db")
    cancel_during_migration("2")
    assert "release 2 of stack" in developer.run("stack", "ps", shop.name).stderr
    assert "is applying stage 1 of 2" in developer.ok("why", shop.name)
    cluster.lab.kill(cluster.leader())
    shop.post("/journal", "migration 2 may end")
    developer.ok("stack", "wait", shop.name)
    assert shop.versions() == ("2", "2")
    cluster.recover()

    # A second deploy waits for the migration, and its client watches it through a change of leader.
    cancel_during_migration("3")
    shop.check_out("4bad")
    with developer.start("up") as job:
        try:
            shop.await_release("4 waiting")
            shop.post("/journal", "migration 3 may end")
            shop.await_release("3 superseded")
            cluster.lab.kill(cluster.leader())
            _, error = job.communicate(timeout=2 * WAIT_SECONDS)
        finally:
            job.kill()
    assert job.returncode == 1, error
    assert "run their previous version" in error
    assert shop.versions() == ("2", "2")
    assert shop.history() == ["4 undone", "3 superseded", "2 * succeeded", "1 succeeded"]

    migrations = [f"migration {number} {event}" for number in (2, 3) for event in ("begun", "may end", "done")]
    assert shop.state()["journal"] == migrations
    assert (shop.task_ids("db"), len(shop.state()["orders"])) == (database, 3)


def test_going_back_keeps_repairs_and_runs_no_migration(developer: Developer, shop: Shop) -> None:
    web = f"{shop.name}_web"
    shop.post("/journal", "migration 2 may end")
    shop.check_out("2", migrates=True)
    developer.write({"key.txt": "wrong"})
    developer.ok("up")
    assert shop.state()["key"] == "wrong"

    # Neither a restart nor a scale uses up the rollback.
    developer.ok("service", "update", "-q", "--force", web)
    developer.ok("service", "scale", f"{web}=2")
    steps = shop.task_ids("migrate")
    developer.ok("stack", "rollback", shop.name)
    assert (shop.versions(), shop.state()["key"], shop.task_ids("migrate")) == (("1", "1"), "first", steps)

    developer.ok("service", "update", "-q", "--env-add", "POOL=50", web)
    shop.check_out("3bad")
    assert f"dev-{shop.name} changed env POOL" in developer.fails("up")
    assert "run their previous version" in developer.fails("up", "--yes")
    assert (shop.versions(), shop.state()["pool"], shop.state()["key"]) == (("1", "1"), "50", "first")

    # The image of release 2 has outlasted two later ones, and the project's folder is not needed.
    (developer.folder / "compose.yaml").unlink()
    developer.ok("stack", "rollback", "--to=2", shop.name)
    assert (shop.versions(), shop.state()["pool"], shop.state()["key"]) == (("2", "2"), "5", "wrong")


def test_a_promotion_waits_for_a_busy_worker_beyond_its_deadline(developer: Developer, shop: Shop) -> None:
    staging = f"{shop.name}-staging"
    shop.check_out("2")
    developer.write({".env": "PORT=8064\n"})
    developer.ok("up", "--name", staging)

    shop.post("/orders", "bulk")
    shop.await_entry("bulk order begun")
    developer.ok("stack", "promote", "--detach", staging, shop.name)
    shop.await_release("2 * verifying")
    time.sleep(WORKER_DEADLINE_SECONDS + 10)  # the deadline must not end the release
    assert shop.history()[0] == "2 * verifying"

    shop.post("/journal", "bulk order may end")
    developer.ok("stack", "wait", shop.name)
    assert (shop.versions(), shop.state()["orders"]["bulk"]) == (("2", "2"), "1")

    developer.ok("stack", "rm", staging)
    developer.ok("stack", "rollback", shop.name)
    assert shop.versions() == ("1", "1")
