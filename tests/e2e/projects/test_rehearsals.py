"""Rehearsals with real PostgreSQL: a bad migration is caught, and no database but the copy is touched."""

import json
from typing import Any

import pytest
from lib.applications.project_images import BASE_IMAGES
from lib.harness.declared_programs import declare_group
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

PGDATA = "/var/lib/postgresql/data"
LOGIN = {"PGHOST": "db", "PGUSER": "shop", "PGPASSWORD": "only-for-tests", "PGCONNECT_TIMEOUT": "3"}
QUICKLY = {"update_config": {"monitor": "3s"}, "placement": {"constraints": ["node.role==worker"]}}

CREATE = "CREATE TABLE IF NOT EXISTS users (id serial, email text)"
DROP = "ALTER TABLE users DROP COLUMN email"
WRITE_FOR_EVER = "while psql -qc \"INSERT INTO users (email) VALUES ('a@example.com')\"; do sleep 0.1; done; exit 1"


class Shop:
    """A database, a migration, and a server that writes a column all the time, and exits if it cannot."""

    def __init__(self, developer: Developer, image: str) -> None:
        self.developer = developer
        self.name = developer.name
        self.db: dict[str, Any] = {
            "image": image,
            "environment": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "only-for-tests", "POSTGRES_DB": "shop"},
            "volumes": [f"data:{PGDATA}", "./initdb:/docker-entrypoint-initdb.d:ro"],
            "healthcheck": {"test": "pg_isready -h 127.0.0.1 -U shop", "interval": "1s", "retries": 60},
            "deploy": QUICKLY,
        }
        client = {"image": image, "environment": LOGIN, "x-keep-image-volumes": False, "deploy": QUICKLY}
        self.migrate = {**client, "depends_on": {"db": {"condition": "service_healthy"}}}
        self.web = {
            **client,
            "entrypoint": ["sh", "-c", WRITE_FOR_EVER],
            "restart": "always",
            "stop_grace_period": "0s",
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        }
        self.project: dict[str, Any] = {
            "services": {"db": self.db, "migrate": self.migrate, "web": self.web},
            "volumes": {"data": {}},
        }

    def check_out(self, migration: str) -> None:
        self.migrate["entrypoint"] = ["psql", "-c", migration]
        self.developer.write({"compose.yaml": json.dumps(self.project), "initdb/empty.sql": ""})

    def become_admin(self) -> None:
        credentials = self.cluster.pyswarm("user", "create", f"admin-{self.name}", "--role=admin", "--credentials")
        self.developer.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()

    @property
    def cluster(self) -> Cluster:
        return self.developer.cluster

    def emails(self, db: str = "") -> int:
        query = ("psql", "-U", "shop", "-Atc", "SELECT count(email) FROM users")
        return int(self.cluster.pyswarm("service", "exec", db or f"{self.name}_db", *query))

    def server_tasks(self) -> list[str]:
        return [task.id for task in self.cluster.replicas(f"{self.name}_web")]

    def leftovers(self) -> list[str]:
        listings = (("service", "ls"), ("network", "ls"), ("volume", "ls", "--nodes"), ("data", "ls"))
        lines = (line for words in listings for line in self.cluster.pyswarm(*words).splitlines())
        return [line for line in lines if f"{self.name}-rehearsal" in line]


@pytest.fixture(scope="module")
def postgres(project_cluster: Cluster) -> str:
    declare_group("--projects")
    return push_to_lab(project_cluster.lab, debian_image(BASE_IMAGES["postgres"]), "postgres:stable")


@pytest.fixture
def shop(developer: Developer, postgres: str) -> Shop:
    return Shop(developer, postgres)


def test_a_dropped_column_is_caught_while_the_stack_serves_and_a_killed_client_leaves_no_copy(shop: Shop) -> None:
    developer = shop.developer
    shop.check_out(CREATE)
    developer.ok("up")
    tasks, emails = shop.server_tasks(), shop.emails()

    shop.check_out(DROP)
    error = developer.fails("up", "--rehearse")
    assert 'column "email" of relation "users" does not exist' in error
    assert f"Stack {shop.name} was not changed" in error
    assert shop.leftovers() == []

    # This one fails without the stack's rows.
    shop.check_out("SELECT pg_sleep(2), 1 / count(*) FROM users; ALTER TABLE users ADD COLUMN name text")
    (step,) = json.loads(developer.ok("up", "--rehearse", "--format=json"))["rehearsal"]["steps"]
    assert (step["service"], step["seconds"] > 1) == ("migrate", True)

    with developer.start("up", "--rehearse") as client:
        shop.cluster.until(lambda: "rehearsal_db" in shop.cluster.pyswarm("service", "ls"), "the rehearsal")
        client.kill()
    shop.cluster.until(lambda: not shop.leftovers(), "the managers to remove the copy", 120)

    assert shop.server_tasks() == tasks  # a failed write would have ended its task
    assert shop.emails() > emails

    shop.check_out(DROP)
    developer.run("up")  # the server is unchanged, and may fail only after the release
    (point,) = (line for line in developer.ok("data", "ls", shop.name).splitlines() if "restore point" in line)
    developer.ok("data", "restore", "--yes", point.split()[0])
    assert shop.emails() > emails
    developer.ok("data", "ls", shop.name)


def test_a_database_in_a_host_folder_stays_untouched(shop: Shop) -> None:
    shop.become_admin()
    shop.db["volumes"][0] = f"/srv/{shop.name}:{PGDATA}"
    shop.check_out(CREATE)
    shop.developer.ok("up")
    tasks = shop.server_tasks()

    shop.check_out(f"{CREATE}; {DROP}")
    assert f"the host path /srv/{shop.name}, which cannot be copied" in shop.developer.fails("up", "--rehearse")
    assert 'column "email"' in shop.developer.fails("up", "--rehearse", "--allow=empty-storage")
    assert (shop.emails() > 0, shop.server_tasks(), shop.leftovers()) == (True, tasks, [])


def test_a_database_on_an_external_network_stays_untouched(shop: Shop) -> None:
    shop.become_admin()
    network, other = f"{shop.name}-backbone", f"{shop.name}-other"
    shop.cluster.pyswarm("network", "create", "--driver=overlay", network)
    shop.project["networks"] = {"default": {"name": network, "external": True}}
    shop.project["name"], shop.project["services"] = other, {"db": shop.db}
    shop.check_out("")
    shop.developer.ok("up")

    del shop.migrate["depends_on"]
    shop.project["name"], shop.project["services"] = shop.name, {"migrate": shop.migrate, "web": shop.web}
    shop.check_out(CREATE)
    shop.developer.ok("up")
    tasks = shop.server_tasks()

    shop.check_out(DROP)
    error = shop.developer.fails("up", "--rehearse")
    assert f"nothing on the network {network} can be reached" in error
    assert 'could not translate host name "db"' in error
    assert (shop.emails(f"{other}_db") > 0, shop.server_tasks(), shop.leftovers()) == (True, tasks, [])
