"""`secret rotate`, `secret prune` and the same for configs, against a whole manager in memory."""

from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(a_node("n1"))
        pyswarm.ok("secret", "create", "key", "-", input="one")
        yield live


def test_a_rotation_updates_the_services_that_use_it(pyswarm: Any, manager: LiveManager):
    pyswarm.ok("service", "create", "-d", "--name", "web", "--secret", "key", "r/web:1")
    manager.until(lambda: len(manager.running("web")) == 1)
    assert pyswarm.ok("secret", "rotate", "-d", "key", "-", input="two") == "key.2\n"
    manager.until(lambda: any(t.spec_version == 2 for t in manager.running("web")))
    web = manager.snapshot.service_by_name("web")
    assert web is not None
    (reference,) = web.spec.task_template.container_spec.secrets
    assert (reference.secret_name, reference.path) == ("key.2", "/run/secrets/key")
    output = pyswarm.ok("secret", "rotate", "key", "-", input="two")
    assert output == "key.2: the content is unchanged; no new version was created\n"
    assert "two" not in pyswarm.ok("secret", "inspect", "key.2")


def test_prune_prompts_before_removing_anything_but_old_versions(pyswarm: Any, manager: LiveManager):
    pyswarm.ok("secret", "rotate", "key", "-", input="two")
    assert pyswarm.ok("secret", "prune") == ""  # a rotation already prunes unused versions
    assert pyswarm.ok("secret", "ls", "--format", "{{.Name}}") == "key.2\n"
    assert pyswarm.run("secret", "prune", "--all", input="n\n").status != 0
    assert pyswarm.ok("secret", "prune", "--all", "--force") == "key.2\n"
    assert pyswarm.ok("secret", "ls", "-q") == ""


def test_rotating_a_missing_object_fails(pyswarm: Any, manager: LiveManager):
    assert "no such config: site" in pyswarm.run("config", "rotate", "site", "-", input="x").err
    assert "it is empty" in pyswarm.run("secret", "rotate", "key", "-", input="").err
