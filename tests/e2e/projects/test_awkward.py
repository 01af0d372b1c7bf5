"""`up` reports success only if the awkward application works."""

import json
import os
import re
import time
from typing import Any

import pytest
from lib.applications.awkward_app import IMAGE, PORT, SETTINGS, awkward_stack
from lib.applications.postgres import DATA
from lib.images.debian_image import USER_ID, debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]


@pytest.fixture(scope="session")
def image(project_cluster: Cluster) -> str:
    return push_to_lab(project_cluster.lab, debian_image(IMAGE), "awkward:1")


@pytest.fixture
def stack(developer: Developer, image: str) -> dict[str, Any]:
    developer.write({"key.txt": "key", "settings/settings.ini": "[shop]\n"})
    os.chown(developer.folder / "settings", USER_ID, USER_ID)
    stack = awkward_stack(image, key_file=developer.folder / "key.txt", ports=[f"8001:{PORT}"])
    stack["services"]["web"]["volumes"] = [f"./settings:{SETTINGS}"]
    return stack


def up(developer: Developer, stack: dict[str, Any], *options: str) -> tuple[int, str]:
    """Return the exit status and the output."""
    developer.write({"compose.yaml": json.dumps(stack)})
    result = developer.run("up", *options)
    return result.returncode, result.stdout + result.stderr


def page(developer: Developer, path: str = "/") -> str:
    """Return the status and the body."""
    url = developer.url(8001, path)
    response = developer.laptop.run("curl", "-s", "-m5", "--noproxy", "*", "-w", "\n%{http_code}", url).stdout
    body, _, status = response.rpartition("\n")
    return f"{status} {body}".strip()


def test_a_version_that_crashes_late_is_undone(developer: Developer, stack: dict[str, Any]) -> None:
    status, output = up(developer, stack)
    assert (status, "warning" in output.lower(), page(developer)) == (0, False, "200 v1 key")
    assert up(developer, stack)[1].startswith(f"Stack {developer.name} is unchanged.\nhttp")

    for fault, last_line in (("import", "| ModuleNotFoundError"), ("worker", "| Worker failed to boot")):
        stack["services"]["web"]["environment"] = {"VERSION": "v2", "FAULT": fault}
        status, output = up(developer, stack)
        assert (status, page(developer)) == (1, "200 v1 key")
        assert last_line in output
        assert "run their previous version" in output


def test_the_database_beside_the_settings_outlives_edits_failed_updates_and_down(
    developer: Developer, stack: dict[str, Any]
) -> None:
    web = stack["services"]["web"]
    assert (up(developer, stack)[0], page(developer, "/starts")) == (0, "200 v1 [shop]")

    web["environment"] = {"VERSION": "v2"}
    developer.write({"settings/settings.ini": "[edited]\n"})
    assert (up(developer, stack)[0], page(developer, "/starts")) == (0, "200 v1 v2 [edited]")

    web["environment"] = {"VERSION": "v3", "FAULT": "import"}
    developer.write({"settings/settings.ini": "[broken]\n"})
    assert up(developer, stack)[0] == 1
    assert re.fullmatch(r"200 v1 v2 (v3 )+v2 \[edited\]", page(developer, "/starts"))

    developer.ok("down")
    web["environment"] = {"VERSION": "v4"}
    developer.write({"settings/settings.ini": "[repaired]\n"})
    assert up(developer, stack)[0] == 0
    assert re.fullmatch(r"200 v1 v2 (v3 )+v2 v4 \[repaired\]", page(developer, "/starts"))


def test_a_late_crash_is_undone_although_up_did_not_wait(developer: Developer, stack: dict[str, Any]) -> None:
    assert up(developer, stack)[0] == 0
    stack["services"]["web"]["environment"] = {"VERSION": "v2", "FAULT": "import"}
    assert up(developer, stack, "--no-wait")[0] == 0
    assert "run their previous version" in developer.fails("stack", "wait", developer.name)
    assert page(developer) == "200 v1 key"


def test_a_database_with_a_new_volume_is_migrated(developer: Developer, stack: dict[str, Any]) -> None:
    assert up(developer, stack)[0] == 0
    assert page(developer, "/rows") == "200"
    stack["volumes"] = {"other": {}}
    stack["services"]["db"]["volumes"] = [f"other:{DATA}"]
    status, output = up(developer, stack)
    assert (status, page(developer, "/rows")) == (0, "200")
    assert re.search(r"restart +service \S+_migrate +\S+_db has other data", output)
    assert "is unchanged" in up(developer, stack)[1]


def test_workers_that_never_listen_are_watched_together_and_reported_as_unchecked(developer: Developer) -> None:
    worker = {"image": BUSYBOX, "command": "sleep 999", "stop_grace_period": "0s"}
    stack = {"services": dict.fromkeys(("mail", "thumbnails", "reports"), worker)}
    began = time.monotonic()
    status, output = up(developer, stack)
    assert 30 < time.monotonic() - began < 60
    assert (status, output.count("could not be checked")) == (0, 3)
    assert up(developer, stack) == (0, f"Stack {developer.name} is unchanged.\n")

    stack["services"]["mail"] = worker | {"environment": {"VERSION": "2"}}
    began = time.monotonic()
    status, output = up(developer, stack)
    assert 5 < time.monotonic() - began < 25
    assert (status, "could not be checked" in output) == (0, False)
    assert up(developer, stack) == (0, f"Stack {developer.name} is unchanged.\n")


def test_up_fails_while_an_unchanged_service_is_in_a_crash_loop(developer: Developer) -> None:
    quick = {"update_config": {"monitor": "1s"}, "restart_policy": {"delay": "1s"}}
    service = {"image": BUSYBOX, "command": "httpd -f", "stop_grace_period": "0s", "deploy": quick}
    stack = {"services": {"web": service, "worker": service | {"command": "timeout 4 httpd -f", "init": True}}}
    assert up(developer, stack)[0] == 0
    developer.cluster.until(lambda: "crash loop" in developer.ok("why", f"{developer.name}_worker"), "a crash loop")
    status, output = up(developer, stack)
    assert (status, f"service {developer.name}_worker failed" in output) == (1, True)
    status, output = up(developer, stack, "web")
    assert (status, "is up" in output) == (0, False)
    assert re.search(r"service \S+_worker is in a crash loop", output)


def test_up_does_not_wait_for_the_restart_delay_of_a_crash_loop(developer: Developer) -> None:
    def project(version: str, *, db: str = "sleep 1000") -> dict[str, Any]:
        service = {"image": BUSYBOX, "stop_grace_period": "0s", "deploy": {"update_config": {"monitor": "2s"}}}
        web = {
            "command": ["sh", "-c", "httpd; sleep 7; nc db 80 < /dev/null && exec sleep 1000"],
            "environment": {"V": version},
            "deploy": {"restart_policy": {"delay": "4s"}},
        }
        return {"services": {"db": service | {"command": db}, "web": service | web}}

    def up_in_crash_loop(stack: dict[str, Any]) -> int:
        developer.cluster.until(is_backing_off, "a long restart delay", timeout_seconds=120)
        return up(developer, stack)[0]

    def task_ids(*states: str) -> list[str]:
        rows = developer.ok("service", "ps", "--format={{.ID}} {{.CurrentState}}", f"{developer.name}_web")
        return [id for id, state, *_ in map(str.split, rows.splitlines()) if state in states]

    def is_backing_off() -> bool:
        text = developer.cluster.pyswarm("why", f"{developer.name}_web")
        return "crash loop since" in text and "waiting for the restart delay" in text

    developer.write({"compose.yaml": json.dumps(project("1"))})
    developer.ok("up", "--no-wait")
    developer.cluster.until(lambda: len(task_ids("Failed")) >= 4, "the fourth crash", timeout_seconds=180)
    crashed = task_ids("Failed")
    developer.cluster.until(lambda: bool(task_ids("Ready")), "the next task")
    (waiting,) = task_ids("Ready")
    assert up_in_crash_loop(project("1")) == 1
    assert set(task_ids("Failed")) - {*crashed, waiting}
    assert waiting not in task_ids("Failed", "Running"), "it was replaced before its delay had passed"
    assert up_in_crash_loop(project("2")) == 1
    assert up_in_crash_loop(project("2", db="httpd -f")) == 0
    developer.write({"compose.yaml": json.dumps(project("2", db="httpd -f")).replace("nc db 80", "nc db 81")})
    developer.ok("up", "--no-wait")
    assert "run their previous version" in developer.fails("stack", "wait", developer.name)
