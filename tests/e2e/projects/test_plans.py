"""The plan of `up` for a project whose images are not yet built."""

import json

import pytest
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive


def test_a_service_with_shipped_files_is_planned_with_a_digest_and_no_warning(developer: Developer) -> None:
    compose = f"services:\n  web: {{image: '{BUSYBOX}', volumes: ['./app:/app', /app/node_modules]}}\n"
    developer.write({"compose.yaml": compose, "app/main.js": "x"})
    plan = json.loads(developer.ok("up", "--dry-run", "--format=json"))
    assert plan["services"][0]["spec"]["task_template"]["container_spec"]["image"].startswith(f"{BUSYBOX}@sha256:")
    assert plan["warnings"] == []
