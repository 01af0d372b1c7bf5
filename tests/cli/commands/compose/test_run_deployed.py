"""`compose run` without the project's files, against a whole manager in memory."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import TASK_FEATURES
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.spec import ServiceSpec

pytestmark = pytest.mark.long

STACK = """\
services:
  web:
    image: registry.test/web:1
    command: serve
    environment: [A=1, B=2]
    ports: ["8000:80"]
    secrets: [token]
    volumes: [data:/data]
volumes: {data: {}}
secrets: {token: {file: token}}
"""
RUN = ("compose", "-p", "shop", "run", "-d", "--name=job")


@pytest.fixture
def manager(pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveManager]:
    for name in ("project", "elsewhere"):
        (tmp_path / name).mkdir()
    (tmp_path / "project/stack.yaml").write_text(STACK)
    (tmp_path / "project/token").write_text("s3cret")
    monkeypatch.chdir(tmp_path / "elsewhere")
    with live_manager(pyswarm.paths.manager_socket) as live:
        for number in (1, 2, 3):
            node = with_overlay(a_node(f"n{number}"), number)
            live.add(
                replace(node, description=replace(node.description, features=TASK_FEATURES, allowance=Allowance()))
            )
        pyswarm.ok("stack", "deploy", "-d", "--resolve-image=never", "-c", "../project/stack.yaml", "shop")
        live.until(lambda: bool(live.running("shop_web")))
        yield live


def spec_of(manager: LiveManager, name: str) -> ServiceSpec:
    return manager.snapshot.service_by_name(name).spec


def test_the_job_is_the_deployed_service_with_the_command_and_runs_at_its_data(pyswarm: Any, manager: LiveManager):
    history = manager.snapshot.stack("shop").history
    assert pyswarm.ok(*RUN, "-e", "B=3", "-u", "app", "web", "migrate", "--all") == "shop_job\n"

    job, web = (spec_of(manager, name).task_template.container_spec for name in ("shop_job", "shop_web"))
    assert (job.args, job.env, job.user) == (("migrate", "--all"), ("A=1", "B=3"), "app")
    assert (job.image, job.secrets, job.mounts) == (web.image, web.secrets, web.mounts)
    assert not spec_of(manager, "shop_job").endpoint_spec.ports
    (task,) = manager.snapshot.tasks_of_service(manager.snapshot.service_by_name("shop_job").id)
    assert task.node_id == manager.running("shop_web")[0].node_id
    assert len(manager.snapshot.stack("shop").history) == len(history)


def test_another_projects_file_is_ignored_on_request(pyswarm: Any, manager: LiveManager):
    Path("compose.yaml").write_text("services: {other: {image: registry.test/other}}")
    assert "no such service" in pyswarm.fails(*RUN, "web")
    pyswarm.ok(*RUN, "--deployed", "--entrypoint=", "shop_web", "sh")
    container = spec_of(manager, "shop_job").task_template.container_spec
    assert (container.command, container.args) == (("sh",), ())


@pytest.mark.usefixtures("manager")
def test_mistakes_have_a_remedy(pyswarm: Any):
    assert "web" in pyswarm.fails(*RUN, "wbe")
    assert "stack ls" in pyswarm.fails("compose", "-p", "shpo", "run", "web")
    assert "--build needs the project's files" in pyswarm.run(*RUN, "--build", "web").err
    assert "compose -p NAME run" in pyswarm.fails("compose", "run", "web")
