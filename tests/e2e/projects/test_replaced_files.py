"""Single files and read-only folders: what a deploy replaces is named in the plan, and outlives its image."""

import re

import pytest
from lib.projects.folder_project import FolderProject, folder_service
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]


def test_untracked_files_come_back_by_the_printed_commands_after_their_images_are_gone(developer: Developer) -> None:
    web = folder_service("./ro.env:/app/ro.env:ro", "./rw.env:/app/rw.env", "./conf:/app/conf:ro")
    production = dict.fromkeys(("ro.env", "rw.env", "conf/key.pem", "conf/same.conf"), "production")
    project = FolderProject(developer, {"web": web}, production)
    developer.ok("up")
    developer.write({"ro.env": "laptop", "rw.env": "laptop"})
    (developer.folder / "conf/key.pem").unlink()

    result = developer.run("up")

    assert (result.returncode, "Warning" in result.stderr) == (0, False)
    rows = set(re.findall(r"(\w+) +files in \S+ +(.*) \(", result.stdout))
    assert rows == {("replace", "ro.env"), ("replace", "rw.env"), ("delete", "conf/key.pem")}
    assert developer.run("stack", "rollback", "-q", developer.name).stderr.count("data restore") == 3
    assert project.files("/app") == production
    developer.ok("down", "--rmi", "local")
    for command in re.findall(r"pyswarm (data restore \w+)", result.stderr):
        developer.ok(*command.split())
    fetched = {file.name: file.read_text() for file in developer.folder.glob("kept-*/*")}
    assert fetched == {name.removeprefix("conf/"): text for name, text in production.items()}


def test_an_earlier_image_that_up_deploys_again_is_no_rollback(developer: Developer) -> None:
    services = dict.fromkeys(("web", "worker"), folder_service("./conf:/conf"))
    project = FolderProject(developer, services, {".gitignore": ".env\n", "conf/app.conf": "1"})
    developer.ok("up")
    developer.write({"conf/.env": "production"})
    developer.ok("up", "web")
    (developer.folder / "conf/.env").unlink()
    developer.ok("up")
    assert project.files("/conf") == {".env": "production", "app.conf": "1"}


def test_the_previous_version_starts_without_a_folders_first_files(developer: Developer) -> None:
    command = ["sh", "-c", "! grep -r broken /conf && exec httpd -f -p 8080"]
    web = folder_service("./conf:/conf") | {"user": "33:33", "command": command}
    project = FolderProject(developer, {"web": web}, {})
    developer.ok("up")
    project.execute("printf program > /conf/app.conf")
    step = web | {"command": ["false"], "restart": "no"}
    waiting = web | {"depends_on": {"step": {"condition": "service_completed_successfully"}}}
    for services in ({"web": web}, {"web": waiting, "step": step}):
        FolderProject(developer, services, {"conf/app.conf": "broken"})
        output = developer.fails("up", "--prefer-local")
        assert "run their previous version" in output
        assert "were not changed back" not in output
        assert project.files("/conf") == {"app.conf": "program"}

    FolderProject(developer, {"web": web}, {"conf/app.conf": "1", "conf/new.conf": "1"})
    developer.ok("up")
    project.execute("echo program > /conf/new.conf")  # the files belong to the container's user
    assert "new.conf" in developer.run("service", "rollback", "-q", f"{developer.name}_web").stderr
    assert project.files("/conf") == {"app.conf": "program"}
