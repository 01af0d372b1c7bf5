"""Relative mounts on a lab: project files roll out when edited, and data outlives edits and `down`."""

import json

import pytest
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive

COMPOSE = f"""
services:
  web:
    image: {BUSYBOX}
    user: "1234"
    init: true
    command: [httpd, -f, -p, "8080", -h, /app]
    ports: ["8040:8080"]
    volumes:
      - .:/app
      - /app/node_modules
      - ./notes:/notes
      - ./acme.json:/acme.json
      - ./private.conf:/etc/private.conf:ro
      - ./conf.d:/etc/conf.d:ro
      - /scratch
  writer:
    image: {BUSYBOX}
    user: "1234"
    init: true
    command: [sleep, "600"]
    volumes: [./data:/data, ./data/inner:/inner, ./db.json:/db.json]
"""


def test_files_roll_out_and_data_stays(developer: Developer) -> None:
    def shell(service: str, script: str) -> str:
        return developer.ok("service", "exec", f"{developer.name}_{service}", "sh", "-ec", script).strip()

    developer.write({"compose.yaml": COMPOSE, "index.html": "one", "data/first": "seed", "db.json": "rows"})
    developer.write({"private.conf": "secret", "node_modules/local.js": "", "notes/.gitkeep": ""})
    (developer.folder / "private.conf").chmod(0o600)

    refusal = developer.fails("up")
    assert "--empty-data" in refusal
    assert "anonymous volume" not in refusal
    developer.ok("up", "--upload-data")
    assert developer.get(developer.url(8040)) == "one"
    assert (
        shell("web", "cat /etc/private.conf /app/db.json; find /etc/conf.d /app/node_modules -mindepth 1")
        == "secretrows"
    )
    shell("web", "echo note > /notes/a; echo key > /acme.json")
    shell("writer", "echo written > /data/first; echo nested > /inner/a; echo more >> /db.json; hostname > /data/host")
    assert developer.get(developer.url(8040, "/data/inner/a")) == "nested\n"

    developer.write({"index.html": "two", "data/first": "local edit"})
    developer.ok("up")
    assert developer.get(developer.url(8040)) == "two"
    assert shell("writer", "hostname") == shell("writer", "cat /data/host")

    developer.ok("down")
    developer.write({"notes/index.html": "added\n"})
    developer.ok("up")
    assert shell("web", "cat /notes/* /acme.json /app/data/first /app/db.json") == "note\nadded\nkey\nwritten\nrowsmore"


SEEDED = f"""
services:
  migrate:
    image: {BUSYBOX}
    command: [sh, -c, "echo migrated >> /data/first"]
    volumes: [./data:/data]
  app:
    image: {BUSYBOX}
    init: true
    command: [sleep, "600"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    volumes: [./data:/data]
    deploy: {{update_config: {{monitor: 1s}}}}
"""


def test_uploaded_data_stays_in_no_image_once_its_volume_exists(developer: Developer) -> None:
    def content() -> list[str]:
        return developer.ok("service", "exec", f"{developer.name}_app", "cat", "/data/first").split()

    developer.write({"compose.yaml": SEEDED, "data/first": "uploaded\n"})
    assert "failed to remove" not in developer.ok("up", "--upload-data")
    tasks = developer.ok("stack", "ps", "-q", developer.name)
    assert "_seed-" not in developer.ok("image", "ls", "--cluster")
    assert "_seed-" not in developer.ok("service", "inspect", "-f", "{{json .Spec}}", f"{developer.name}_app")

    assert json.loads(developer.run("up", "--format", "json").stdout)["status"] == "unchanged"
    assert developer.ok("stack", "ps", "-q", developer.name) == tasks
    developer.ok("up", "--force-recreate", "app")
    assert content() == ["uploaded", "migrated"]
