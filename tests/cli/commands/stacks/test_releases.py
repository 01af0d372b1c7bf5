"""The commands for releases, with a real manager."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay

from pyswarm.cli.library.projects.git_commit import commit_of

pytestmark = pytest.mark.long


@pytest.fixture
def manager(pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveManager]:
    monkeypatch.chdir(tmp_path)
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(with_overlay(a_node("n1")))
        yield live


def deploy(pyswarm: Any, version: object, *flags: str, stack: str = "shop") -> Any:
    monitor = {"monitor": "10ms"}
    service = {"image": f"r/web:{version}", "deploy": {"update_config": monitor, "rollback_config": monitor}}
    Path("stack.yaml").write_text(json.dumps({"services": {"web": service}}))
    return pyswarm.run("stack", "deploy", "--resolve-image=never", "-c", "stack.yaml", *flags, stack)


def image(manager: LiveManager) -> str:
    return manager.snapshot.service_by_name("shop_web").spec.task_template.container_spec.image


def history(pyswarm: Any) -> list[str]:
    return pyswarm.ok("stack", "history", "--format", "{{.Release}} {{.Action}} {{.Status}}", "shop").splitlines()


def test_a_stack_goes_back_to_any_release_of_its_history(pyswarm: Any, manager: LiveManager) -> None:
    for version in (1, 2, 3, 3):
        assert deploy(pyswarm, version).status == 0
    assert "image: r/web:1 -> r/web:3" in pyswarm.ok("stack", "diff", "shop", "1", "3")
    assert "r/web:3 -> r/web:1" in pyswarm.ok("stack", "rollback", "--to=1", "--dry-run", "shop")
    assert image(manager) == "r/web:3"

    pyswarm.ok("stack", "rollback", "--to=1", "shop")
    assert image(manager) == "r/web:1"
    assert history(pyswarm) == ["4 * rollback to 1 succeeded", *(f"{n} deploy succeeded" for n in (3, 2, 1))]
    assert "has no release 9" in pyswarm.fails("stack", "rollback", "--to=9", "shop")
    assert "has no release 9" in pyswarm.fails("stack", "wait", "shop", "9")
    assert "no such stack" in pyswarm.fails("stack", "history", "other")


def test_a_release_under_way_is_named_and_can_be_aborted(pyswarm: Any, manager: LiveManager) -> None:
    deploy(pyswarm, 1)
    manager.stuck.add("r/web:2")
    deploy(pyswarm, 2, "--detach")
    assert "release 2 of stack shop (deploy by root) is verifying" in pyswarm.run("stack", "ps", "shop").err
    assert "is verifying" in pyswarm.ok("why", "shop")

    assert "was undone: it was aborted by root" in pyswarm.ok("stack", "abort", "shop")
    assert image(manager) == "r/web:1"
    assert "aborted by root" in pyswarm.fails("stack", "wait", "shop")
    assert "no release under way" in pyswarm.fails("stack", "abort", "shop")
    events = pyswarm.ok("events", "--since=1h", "--until=0s", "--filter=type=stack")
    assert "undone" in events


def test_the_history_shows_changes_by_hand_and_the_lock(pyswarm: Any, manager: LiveManager) -> None:
    deploy(pyswarm, 1)
    pyswarm.ok("service", "update", "-d", "--no-resolve-image", "--env-add", "POOL=50", "shop_web")
    pyswarm.ok("stack", "lock", "--reason", "an incident", "shop")
    output = pyswarm.ok("stack", "history", "shop")
    assert "shop_web: root changed env POOL at " in output
    assert "was locked by root" in output
    assert "an incident" in deploy(pyswarm, 2).err

    pyswarm.ok("stack", "unlock", "shop")
    assert "a change by hand is overwritten: shop_web: root changed env POOL" in deploy(pyswarm, 2).err
    assert "overwrote shop_web: root changed env POOL" in pyswarm.ok("stack", "history", "shop")


def test_a_promotion_deploys_the_images_of_another_stack(pyswarm: Any, manager: LiveManager) -> None:
    deploy(pyswarm, 1)
    deploy(pyswarm, 2, stack="staging")
    pyswarm.ok("stack", "promote", "staging", "shop")
    assert (image(manager), history(pyswarm)[0]) == ("r/web:2", "2 * promotion of staging 1 succeeded")
    assert "has these images already" in pyswarm.ok("stack", "promote", "staging", "shop")


def test_the_commit_is_that_of_the_files_repository(tmp_path: Path) -> None:
    def git(*words: str) -> str:
        command = ("git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words)
        return subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True).stdout.strip()

    (tmp_path / "app").mkdir()
    (tmp_path / "app/compose.yaml").write_text("1")
    git("init")
    assert commit_of(str(tmp_path / "app")) == ""

    git("add", ".")
    git("commit", "-m", "first")
    (tmp_path / "untracked").touch()
    assert commit_of(str(tmp_path / "app")) == git("rev-parse", "HEAD")
    (tmp_path / "app/compose.yaml").write_text("2")
    assert commit_of(str(tmp_path / "app")) == f"{git('rev-parse', 'HEAD')}-dirty"
