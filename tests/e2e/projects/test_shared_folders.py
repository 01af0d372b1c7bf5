"""A folder keeps its deployed files when services are left out of a deploy, or when a part of it becomes data."""

import json

import pytest
from lib.projects.folder_project import FolderProject, folder_service
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]


def test_no_recreate_does_not_bring_back_the_files_of_a_service_that_was_left_out(developer: Developer) -> None:
    services = {name: folder_service("./app:/app") for name in ("web", "worker")}
    project = FolderProject(developer, services, {"app/main.py": "first\n"})
    developer.ok("up")
    developer.write({"app/main.py": "second\n"})
    developer.ok("up", "web")
    tasks = project.tasks()

    developer.ok("up", "--no-recreate")

    assert (project.tasks(), project.files("/app")) == (tasks, {"main.py": "second"})


def test_an_override_that_makes_a_part_data_deletes_nothing(developer: Developer) -> None:
    services = {"web": folder_service("./app:/app")}
    project = FolderProject(developer, services, {"app/main.py": "x\n", "app/spool/a": "x\n", "app/spool/b": "x\n"})
    developer.ok("up")
    project.execute("echo program > /app/spool/a")
    developer.write({"compose.yaml": json.dumps({"services": services, "x-pyswarm": {"./app/spool": "data"}})})

    developer.ok("up")

    assert project.files("/app") == {"main.py": "x", "spool/a": "program", "spool/b": "x"}
    assert "is unchanged" in developer.ok("up")
