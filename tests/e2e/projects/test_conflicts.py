"""When a project's author and its program have changed the same file, `up` asks first, and no version is lost."""

import os
import pty
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.labs.task_commands import Running
from lib.projects.folder_project import FolderProject, folder_service
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

FIRST = {"a.conf": "first", "b.conf": "first", "other.conf": "first"}


def write(developer: Developer, files: dict[str, str]) -> None:
    developer.write({f"config/{name}": f"{text}\n" for name, text in files.items()})


@pytest.fixture
def project(developer: Developer) -> FolderProject:
    """Both sides have changed `a.conf` and `b.conf`, and only the author `other.conf`."""
    project = FolderProject(developer, {"web": folder_service("./config:/config")}, {})
    write(developer, FIRST)
    developer.ok("up")
    project.execute("cd /config; echo program > a.conf; echo program > b.conf")
    write(developer, dict.fromkeys(FIRST, "author"))
    return project


@contextmanager
def up_on_terminal(developer: Developer) -> Iterator[Running]:
    master, slave = pty.openpty()
    command = developer.cluster.lab.switch.command("pyswarm", "up", "--quiet")
    streams = {"stdin": slave, "stdout": slave, "stderr": slave}
    with subprocess.Popen(command, env=developer.laptop.environment, cwd=developer.folder, **streams) as process:
        try:
            yield Running(process, master)
        finally:
            process.kill()
            os.close(master)
            os.close(slave)


def test_without_a_terminal_nothing_changes(developer: Developer, project: FolderProject) -> None:
    before = project.tasks(), project.files("/config")
    assert "config/a.conf" in developer.run("up", "--dry-run").stderr
    for flags in ((), ("--no-wait",)):
        error = developer.fails("up", *flags)
        assert all(word in error for word in ("config/a.conf", "config/b.conf", "--prefer-local", "--prefer-cluster"))
        assert "other.conf" not in error
    assert "cannot be combined" in developer.fails("up", "--prefer-local", "--prefer-cluster")
    assert (project.tasks(), project.files("/config"), project.kept()) == (*before, [])

    developer.ok("up", "--yes")
    assert project.files("/config") == dict.fromkeys(FIRST, "author")
    assert project.kept() == [{"a.conf": "program", "b.conf": "program"}]


def test_a_terminal_is_asked_about_each_file(developer: Developer, project: FolderProject) -> None:
    before = project.tasks(), project.files("/config")
    with up_on_terminal(developer) as up:
        up.expect(r"a\.conf\. Use which version")
        up.type("local\n")
        up.expect(r"b\.conf\. Use which version")
        up.type("\x04")
        assert up.status() != 0
    assert (project.tasks(), project.files("/config")) == before

    with up_on_terminal(developer) as up:
        up.expect(r"a\.conf\. Use which version")
        up.type("local\n")
        up.expect(r"b\.conf\. Use which version")
        up.type("cluster\n")
        up.expect("is up")
        assert up.status() == 0
    assert project.files("/config") == {"a.conf": "author", "b.conf": "program", "other.conf": "author"}
    assert project.kept() == [{"a.conf": "program"}]


def test_the_choice_of_the_local_version_is_remembered(developer: Developer, project: FolderProject) -> None:
    developer.ok("up", "--prefer-local")
    assert project.files("/config") == dict.fromkeys(FIRST, "author")
    assert project.kept() == [{"a.conf": "program", "b.conf": "program"}]

    project.execute("echo rewritten > /config/a.conf")
    project.crash()
    assert "is unchanged" in developer.ok("up")
    assert project.files("/config")["a.conf"] == "rewritten"

    developer.ok("down")
    write(developer, {"a.conf": "third"})
    developer.ok("up")
    assert project.files("/config")["a.conf"] == "third"
    assert {"a.conf": "rewritten"} in project.kept()

    project.execute("echo program > /config/other.conf")
    write(developer, {"other.conf": "third"})
    assert "config/other.conf" in developer.fails("up")


def test_the_choice_of_the_programs_version_is_remembered(developer: Developer, project: FolderProject) -> None:
    developer.ok("up", "--prefer-cluster")
    expected = {"a.conf": "program", "b.conf": "program", "other.conf": "author"}
    assert project.files("/config") == expected
    assert (developer.folder / "config/a.conf").read_text() == "author\n"

    write(developer, {"a.conf": "third"})
    result = developer.run("up")
    assert (result.returncode, "config/a.conf" in result.stderr) == (0, True)
    project.crash()
    assert project.files("/config") == expected

    write(developer, {"a.conf": "fourth"})
    developer.ok("up", "--prefer-local")
    assert project.files("/config") == expected | {"a.conf": "fourth"}
    assert project.kept() == [{"a.conf": "program"}]


def test_a_rollback_wins_and_keeps_and_reports_the_programs_version(developer: Developer) -> None:
    project = FolderProject(developer, {"web": folder_service("./config:/config")}, {})
    write(developer, FIRST)
    developer.ok("up")
    write(developer, {"a.conf": "second", "added.conf": "second"})
    developer.ok("up")
    project.execute("cd /config; for name in a.conf b.conf added.conf own; do echo program > $name; done")

    result = developer.run("stack", "rollback", "-q", developer.name)
    assert project.files("/config") == FIRST | {"b.conf": "program", "own": "program"}
    assert project.kept() == [{"a.conf": "program", "added.conf": "program"}]
    assert (result.returncode, "pyswarm data " in result.stderr) == (0, True)


def test_a_deletion_on_one_side_and_an_edit_on_the_other_are_a_conflict(developer: Developer) -> None:
    project = FolderProject(developer, {"web": folder_service("./config:/config")}, {})
    write(developer, FIRST)
    developer.ok("up")
    project.execute("cd /config; echo program > a.conf; rm b.conf; echo program > new.conf; echo same > other.conf")
    (developer.folder / "config/a.conf").unlink()
    write(developer, {"b.conf": "author", "new.conf": "author", "other.conf": "same"})

    error = developer.fails("up")
    assert [name for name in (*FIRST, "new.conf") if f"config/{name}" not in error] == ["other.conf"]
    developer.ok("up", "--prefer-local")
    assert project.files("/config") == {"b.conf": "author", "new.conf": "author", "other.conf": "same"}
    assert project.kept() == [{"a.conf": "program", "new.conf": "program"}]


def test_a_file_that_the_program_writes_as_it_stops_is_kept_and_reported(developer: Developer) -> None:
    script = "trap 'echo at-exit > /config/a.conf; exit 0' TERM; httpd -f & wait"
    web = folder_service("./config:/config", script=script) | {"stop_grace_period": "10s"}
    project = FolderProject(developer, {"web": web}, {})
    write(developer, FIRST)
    developer.ok("up")
    write(developer, {"a.conf": "author"})

    result = developer.run("up")
    assert project.files("/config") == FIRST | {"a.conf": "author"}
    assert project.kept() == [{"a.conf": "at-exit"}]
    assert (result.returncode, "pyswarm data " in result.stderr) == (0, True)
