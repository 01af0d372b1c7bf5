"""What programs write into private copies outlives their tasks, and operators can fetch it from any machine."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from lib.applications.awkward_app import IMAGE, PORT, SETTINGS, awkward_stack
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, daemon_pid
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

WRITER = "hostname > /config/db; httpd -h /config; until [ -e /tmp/crash ]; do sleep 0.2; done; rm /tmp/crash; exit 1"


def private_copy(source: str, target: str) -> dict[str, str]:
    return {"type": "bind", "source": source, "target": target, "x-pyswarm": "files"}


def up(developer: Developer, version: str, *, node: str = "w1") -> str:
    """Deploy a service that writes its task's id into a private copy, and return the warnings."""
    web = {
        "image": BUSYBOX,
        "command": ["sh", "-c", WRITER],
        "restart": "always",
        "volumes": [private_copy("./config", "/config")],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "1s"}, "placement": {"constraints": [f"node.hostname=={node}"]}},
    }
    developer.write({"compose.yaml": json.dumps({"services": {"web": web}}), "config/settings": version})
    result = developer.run("up")
    assert result.returncode == 0
    return result.stderr


def running_task(developer: Developer) -> str:
    name = f"{developer.name}_web"
    developer.cluster.until(lambda: bool(developer.cluster.running(name)), "a running task")
    return developer.cluster.pyswarm("service", "exec", name, "cat", "/config/db").strip()


def kept(developer: Developer) -> list[dict[str, Any]]:
    """Return the sets with a program's files."""
    command = ("volume", "kept", "ls", "--filter=reason=conflict", "--filter=reason=discarded", "--format", "json")
    return [json.loads(line) for line in developer.ok(*command).splitlines()]


def fetch(developer: Developer, output: str) -> Path:
    """Follow the last command that `output` advises, and return the directory with the files."""
    *_, words = re.findall(r"pyswarm (data restore \w+)$", output, re.MULTILINE)
    developer.ok(*words.split())
    return developer.folder / f"kept-{words.split()[-1]}"


def wait_until_kept(developer: Developer, task: str) -> None:
    template = ("volume", "kept", "ls", "--format", "{{.TaskID}}")
    developer.cluster.until(lambda: task in developer.cluster.pyswarm(*template), f"the files of task {task}")


def test_every_command_that_ends_a_task_names_its_files(cluster: Cluster, developer: Developer) -> None:
    name = f"{developer.name}_web"
    assert "kept" not in up(developer, "one")
    task = running_task(developer)
    assert (fetch(developer, up(developer, "two")) / "db").read_text().strip() == task
    for command in (("stack", "rollback", developer.name), ("service", "rollback", name), ("down", "--volumes")):
        task = running_task(developer)
        result = developer.run(*command)
        assert result.returncode == 0
        assert (fetch(developer, result.stderr) / "db").read_text().strip() == task

    sets = kept(developer)
    assert [(each["Reason"], each["Files"], each["Node"]) for each in sets] == [("discarded", "db", "w1")] * 4
    assert "not empty" in developer.fails("volume", "kept", "cp", sets[0]["ID"], ".")
    assert "Kept Files" in cluster.pyswarm("system", "df", "--nodes")
    cluster.until(lambda: "wrote db in its private copy /config" in developer.ok("alerts"), "the alert")
    assert "--yes" in developer.fails("volume", "kept", "rm", sets[0]["ID"])
    developer.ok("volume", "kept", "rm", "--yes", *(each["ID"] for each in sets))
    assert kept(developer) == []
    cluster.until(lambda: name not in developer.ok("alerts"), "the end of the alert")


def test_viewers_and_other_stacks_get_no_content(cluster: Cluster, developer: Developer, tmp_path: Path) -> None:
    up(developer, "one")
    developer.ok("down")
    (files,) = kept(developer)
    other = Developer(cluster, tmp_path / "other", f"other{developer.name}")
    assert kept(other) == []
    assert developer.name not in other.ok("alerts")
    assert "no such saved files" in other.fails("volume", "kept", "cp", files["ID"])

    viewer = ("user", "create", f"viewer-{developer.name}", "--role=viewer", f"--stack={developer.name}")
    other.laptop.environment["PYSWARM_CREDENTIALS"] = cluster.pyswarm(*viewer, "--credentials").strip()
    assert [each["ID"] for each in kept(other)] == [files["ID"]]
    assert "operator" in other.fails("volume", "kept", "cp", files["ID"])
    assert "operator" in other.fails("volume", "kept", "rm", "--yes", files["ID"])
    assert (list(other.folder.iterdir()), len(kept(developer))) == ([], 1)


def test_files_outlive_a_crash_an_agent_and_a_node(cluster: Cluster, developer: Developer) -> None:
    name, w1 = f"{developer.name}_web", cluster.lab.host("w1")
    up(developer, "one")
    task = running_task(developer)
    developer.ok("service", "exec", name, "touch", "/config/upload", "/tmp/crash")
    cluster.until(lambda: [each for each in cluster.running(name) if not each.id.startswith(task)], "the next task")
    assert "upload" in developer.ok("service", "exec", name, "ls", "/config")
    assert kept(developer) == [], "the next task has the files"

    cluster.pyswarm("update", "--task-history-limit", "0")
    try:
        task = running_task(developer)
        w1.run("kill", "-KILL", str(daemon_pid(w1, "pyswarm-worker")))
        developer.ok("service", "rm", name)
        wait_until_kept(developer, task)

        up(developer, "two")
        task = running_task(developer)
        w1.kill()
        up(developer, "three", node="m1")
        assert "w1" in developer.fails("volume", "kept", "ls")
        cluster.recover()
        wait_until_kept(developer, task)
    finally:
        cluster.pyswarm("update", "--task-history-limit", "5")
    assert len(kept(developer)) == 2


def test_the_awkward_applications_database_is_kept_when_a_deploy_is_undone(developer: Developer) -> None:
    image = push_to_lab(developer.cluster.lab, debian_image(IMAGE), "awkward:1")
    developer.write({"key.txt": "key", "settings/settings.ini": "[shop]\n"})
    stack = awkward_stack(image, key_file=developer.folder / "key.txt", ports=[f"8001:{PORT}"])
    stack["services"]["web"]["volumes"] = [private_copy("./settings", SETTINGS)]
    (developer.folder / "settings").chmod(0o777)
    developer.write({"compose.yaml": json.dumps(stack)})
    developer.ok("up")
    stack["services"]["web"]["environment"] = {"VERSION": "v2", "FAULT": "import"}
    developer.write({"compose.yaml": json.dumps(stack)})
    directory = fetch(developer, developer.fails("up"))
    assert [(path.name, path.read_bytes()[:6]) for path in directory.iterdir()] == [("sessions.db", b"SQLite")]


def up_with_folder(developer: Developer, files: dict[str, str], *options: str) -> str:
    """Deploy a service whose folder is a volume, and return the warnings."""
    web = {"image": BUSYBOX, "command": "httpd -f", "volumes": ["./config:/config"], "stop_grace_period": "0s"}
    web_with_monitor = {**web, "deploy": {"update_config": {"monitor": "1s"}}}
    developer.write({"compose.yaml": json.dumps({"services": {"web": web_with_monitor}}), **files})
    result = developer.run("up", *options)
    assert result.returncode == 0
    return result.stderr


def test_a_conflicts_loser_is_kept_and_a_moved_folder_is_still_merged(cluster: Cluster, developer: Developer) -> None:
    name = f"{developer.name}_web"
    up_with_folder(developer, {"config/settings": "one"})
    developer.ok("service", "exec", name, "sh", "-c", "echo program > /config/settings")
    warnings = up_with_folder(developer, {"config/settings": "two"}, "--prefer-local")
    assert (fetch(developer, warnings) / "settings").read_text() == "program\n"

    (replica,) = cluster.running(name)
    destination = "m1" if replica.host == "w1" else "w1"
    cluster.pyswarm("volume", "move", f"{developer.name}_dir.config", "--to", destination)
    cluster.until(lambda: [each.host for each in cluster.running(name)] == [destination], "the moved task")
    assert "Warning" not in up_with_folder(developer, {"config/settings": "three"})
    assert developer.ok("service", "exec", name, "cat", "/config/settings") == "three"
    assert [each["Reason"] for each in kept(developer)] == ["conflict"]
