"""`down --volumes` retains a project's folders, and the command that it prints brings them back for an operator."""

import json
import re

import pytest
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


def deploy(developer: Developer, *, node: str) -> None:
    web = {
        "image": BUSYBOX,
        "command": "httpd -f",
        "volumes": ["./uploads:/uploads", "cache:/cache"],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "1s"}, "placement": {"constraints": [f"node.hostname=={node}"]}},
    }
    developer.write({"compose.yaml": json.dumps({"services": {"web": web}, "volumes": {"cache": {}}})})
    developer.ok("up")


def files(developer: Developer) -> list[str]:
    return developer.ok("compose", "exec", "-T", "web", "find", "/uploads", "/cache", "-type", "f").split()


def take_down(developer: Developer, *options: str) -> list[str]:
    """Return the arguments of the printed way back."""
    (command,) = re.findall(r"To bring it back: pyswarm (.*)", developer.ok("down", "--volumes", *options))
    return command.split()


def test_a_folder_comes_back_before_the_next_up_and_after_one_on_another_node(developer: Developer) -> None:
    deploy(developer, node="w1")
    developer.ok("compose", "exec", "-T", "web", "touch", "/uploads/photo", "/cache/page")
    developer.ok(*take_down(developer))
    deploy(developer, node="w1")
    assert files(developer) == ["/uploads/photo"]

    developer.ok("down")
    way_back = take_down(developer, "--name", developer.name)
    deploy(developer, node="m1")
    assert files(developer) == []
    restore = developer.run(*way_back)
    assert restore.returncode == 0
    developer.ok("up")
    assert files(developer) == ["/uploads/photo"]

    (discard,) = re.findall(r"To delete it: pyswarm (.*)", restore.stderr)
    developer.ok(*discard.split(), "--yes")
    as_other = ("volume", "restore", f"{developer.name}_dir.uploads", way_back[-1], f"--as={developer.name}_dir.other")
    assert "only an admin" in developer.fails(*as_other)
