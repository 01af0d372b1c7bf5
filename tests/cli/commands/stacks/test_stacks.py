"""`pyswarm stack …`: from Compose files to running services, and nothing half-made when a file is wrong."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from lib.fakes.live_manager import live_manager
from lib.specs.builders import a_node, a_service, a_task, with_overlay

from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2 as pb

WEB = """\
services:
  web:
    image: ${REGISTRY:-registry:5000}/web:1
    deploy: {update_config: {monitor: 0s}}
  db:
    image: db
    build: .
    deploy: {update_config: {monitor: 0s}}
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "web.yaml"
    path.write_text(WEB)
    return path


def test_deploy_follows_every_service(pyswarm: Any, control: Any, file: Path) -> None:
    control.add(with_overlay(a_node("n1")))

    def run(name: str) -> Any:
        return lambda c: c.add(a_task(f"t-{name}", service=f"service-{name}", node="n1", state=TaskState.RUNNING))

    control.on_write = [run("s_web"), run("s_db")]
    result = pyswarm.run("stack", "deploy", "--resolve-image", "never", "-c", str(file), "s", REGISTRY="r:5")
    assert result.status == 0, result
    assert result.err == (
        f"Warning: {file}:7:5: services.db.build is ignored: images are pulled from a registry: "
        "build and push it first\n"
    )
    assert result.out == (
        "Creating service s_web\n"
        "Creating service s_db\n"
        "s_web: 0/1 running\n"
        "s_db: 0/1 running\n"
        "s_web: 1/1 running\n"
        "verify: Service s_web converged\n"
        "s_db: 1/1 running\n"
        "verify: Service s_db converged\n"
    )
    request = control.last_request(pb.ApplyStackRequest)
    assert [s.task_template.container_spec.image for s in request.services] == ["r:5/web:1", "db"]
    assert not request.prune


def test_a_second_deploy_reports_what_is_unchanged(pyswarm: Any, control: Any, file: Path) -> None:
    words = ["stack", "deploy", "-d", "--prune", "-c", str(file), "s"]
    pyswarm.ok(*words)
    assert pyswarm.ok(*words) == "Service s_web is unchanged\nService s_db is unchanged\n"
    assert control.last_request(pb.ApplyStackRequest).prune


def test_relative_bind_mounts_become_absolute_paths(pyswarm: Any, control: Any, file: Path) -> None:
    file.write_text("services: {web: {image: a, volumes: ['./html:/html']}}")
    pyswarm.ok("stack", "deploy", "--resolve-image", "never", "-d", "-c", str(file), "s")
    (mount,) = control.last_request(pb.ApplyStackRequest).services[0].task_template.container_spec.mounts
    assert mount.source == str(file.parent / "html")


def test_with_registry_auth_without_a_login_deploys_with_a_warning(pyswarm: Any, control: Any, file: Path) -> None:
    result = pyswarm.run(
        "stack", "deploy", "--with-registry-auth", "-d", "-c", str(file), "s", DOCKER_CONFIG=str(file.parent)
    )
    assert result.status == 0, result
    assert "--with-registry-auth found no login for docker.io, registry:5000" in result.err


def test_a_file_may_come_from_standard_input(pyswarm: Any, control: Any) -> None:
    assert pyswarm.ok("stack", "deploy", "-d", "-c", "-", "s", input=WEB) == (
        "Creating service s_web\nCreating service s_db\n"
    )


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"services:\n  web:\n   image: [\n", "web.yaml:4:1: malformed YAML on line 4"),
        (b"services:\n  web:\n    imagee: a\n", "web.yaml:3:5: unknown key services.web.imagee\nDid you mean image?"),
        (b"services:\n  web:\n    image: \xff\n", "web.yaml:3: the file is not UTF-8 text"),
        (b"services: {web: {image: 'A B'}}", "white space"),
    ],
)
def test_an_invalid_file_is_rejected_before_any_request(
    pyswarm: Any, control: Any, tmp_path: Path, content: bytes, message: str
) -> None:
    path = tmp_path / "web.yaml"
    path.write_bytes(content)
    assert message in pyswarm.fails("stack", "deploy", "-c", str(path), "s")
    assert control.requests == []


def test_a_missing_file_is_reported(pyswarm: Any, control: Any) -> None:
    assert pyswarm.fails("stack", "deploy", "-c", "/nowhere.yaml", "s") == (
        "Error: /nowhere.yaml: No such file or directory\n"
    )


@pytest.fixture
def deployed(control: Any) -> Any:
    labels = {STACK_LABEL: "shop"}
    web, db = a_service("shop_web", labels=labels, replicas=2), a_service("shop_db", labels=labels)
    control.add(a_node("n1"), web, db, a_service("alone"), a_service("b_x", labels={STACK_LABEL: "b"}))
    control.add(a_task("t1", service=web, node="n1"), a_task("t2", service=db, node="n1"))
    return control


def test_ls_counts_services(pyswarm: Any, deployed: Any) -> None:
    assert pyswarm.ok("stack", "ls") == "NAME      SERVICES\nb         1\nshop      2\n"
    assert pyswarm.ok("stack", "ls", "-q") == "b\nshop\n"
    rows = [json.loads(line) for line in pyswarm.ok("stack", "ls", "--format", "json").splitlines()]
    assert [row["Name"] for row in rows] == ["b", "shop"]


def test_services_and_ps_list_only_the_given_stack(pyswarm: Any, deployed: Any) -> None:
    assert pyswarm.ok("stack", "services", "-q", "shop") == "shop_db\nshop_web\n"
    assert (
        pyswarm.ok("stack", "services", "--format", "{{.Name}} {{.Replicas}}", "shop") == "shop_db 1/1\nshop_web 1/2\n"
    )
    assert pyswarm.ok("stack", "ps", "--format", "{{.Name}}", "shop") == "shop_db.1\nshop_web.1\n"


@pytest.mark.parametrize("words", [["ps", "nope"], ["services", "nope"]])
def test_a_missing_stack_is_reported(pyswarm: Any, deployed: Any, words: list[str]) -> None:
    assert pyswarm.fails("stack", *words) == (
        "Error: nothing found in stack: nope\nRun `pyswarm stack ls` to list the stacks.\n"
    )


def test_removing_a_missing_stack_succeeds(pyswarm: Any, deployed: Any) -> None:
    result = pyswarm.run("stack", "rm", "nope", "shop")
    assert (result.status, result.err) == (0, "Nothing found in stack: nope\n")
    assert result.out == "Removing service shop_web\nRemoving service shop_db\n"


def test_variables_can_be_read_from_an_env_file(pyswarm: Any, file: Path, tmp_path: Path) -> None:
    values = tmp_path / ".env"
    values.write_text("HOST='r'\nREGISTRY=${HOST}:5  # where the images are\n")
    shown = ("stack", "config", "-c", str(file), "--env-file", str(values))
    assert "image: r:5/web:1\n" in pyswarm.ok(*shown)
    assert "image: other/web:1\n" in pyswarm.run(*shown, REGISTRY="other").out
    values.write_text("REGISTRY")
    assert "image: registry:5000/web:1\n" in pyswarm.ok(*shown)


def test_config_prints_the_merged_files(pyswarm: Any, file: Path, tmp_path: Path) -> None:
    other = tmp_path / "more.yaml"
    other.write_text('services: {web: {ports: ["22:22"], command: "echo $$HOME"}, db: {build: null}}\n')
    together = ("stack", "config", "-c", str(file), "-c", str(other))
    result = pyswarm.run(*together, REGISTRY="r:5")
    assert result.status == 0
    assert result.out == (
        "services:\n"
        "  web:\n"
        "    image: r:5/web:1\n"
        "    deploy:\n"
        "      update_config:\n"
        "        monitor: 0s\n"
        "    ports:\n"
        "    - '22:22'\n"
        "    command: echo $$HOME\n"
        "  db:\n"
        "    image: db\n"
        "    deploy:\n"
        "      update_config:\n"
        "        monitor: 0s\n"
    )
    assert "image: ${REGISTRY:-registry:5000}/web:1\n" in pyswarm.ok(*together, "--skip-interpolation")
    other.write_text("services: {web: {prots: []}}\n")
    assert f"{other}:1:18: " in pyswarm.fails(*together)


def test_rm_removes_every_service_of_the_stack(pyswarm: Any, deployed: Any) -> None:
    assert pyswarm.ok("stack", "rm", "shop") == "Removing service shop_web\nRemoving service shop_db\n"
    assert set(deployed.services) == {"alone", "b_x"}


def test_a_repeated_rm_waits_for_the_tasks_that_are_still_stopping(pyswarm: Any, tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text("services: {web: {image: r/web:1}}")
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(with_overlay(a_node("n1")))
        pyswarm.ok("stack", "deploy", "-d", "--resolve-image", "never", "-c", str(file), "shop")
        live.until(lambda: bool(live.running("shop_web")))
        live._step = AsyncMock()  # the node no longer stops its tasks

        for _ in range(2):
            assert "stopped waiting after" in pyswarm.run("stack", "rm", "--wait-timeout", "0.2", "shop").err
        assert pyswarm.run("stack", "rm", "--wait", "other").status == 0


def test_rm_removes_what_is_left_of_a_stack_without_services(pyswarm: Any, tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text("services:\n  web:\n    image: r/web:1\n    configs: [motd]\nconfigs:\n  motd: {content: hello}\n")
    with live_manager(pyswarm.paths.manager_socket) as live:
        pyswarm.ok("stack", "deploy", "-d", "--resolve-image", "never", "-c", str(file), "shop")
        pyswarm.ok("service", "rm", "shop_web")
        assert pyswarm.ok("stack", "rm", "shop") == "Removing config shop_motd\nRemoving network shop_default\n"
        assert list(live.snapshot.configs()) == []
        assert pyswarm.run("stack", "rm", "shop").err == "Nothing found in stack: shop\n"
