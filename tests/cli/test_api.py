"""The options and failures of the Python client. tests/e2e/test_python_guide.py follows its main paths."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay

from pyswarm.cli.api import Client, connect
from pyswarm.cli.api.remedies import UP_FLAGS, naming_arguments
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.records import StackResult
from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    NoLeader,
    OutcomeUnknown,
    SwarmWarning,
    Unavailable,
)
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import SecretSpec, ServiceSpec
from pyswarm.proto.model.states import RestartCondition

pytestmark = pytest.mark.long

IMAGE = f"localhost/web@sha256:{'0' * 64}"


@pytest.fixture
def manager(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveManager]:
    monkeypatch.setenv("PYSWARM_ROOT", str(pyswarm.paths.root))
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(with_overlay(a_node("n1")))
        yield live


@pytest.fixture
async def client(manager: LiveManager) -> AsyncIterator[Client]:
    async with connect("default") as connected:
        yield connected


async def test_an_empty_context_name_selects_no_cluster(manager: LiveManager) -> None:
    with pytest.raises(InvalidArgument, match="must not be empty"):
        await connect("").__aenter__()


async def test_a_stack_is_merged_scaled_and_pruned_without_waiting(
    client: Client, manager: LiveManager, tmp_path: Path
) -> None:
    manager.stuck.add(IMAGE)
    for name in "ab":
        (tmp_path / name).write_text(f"services: {{{name}: {{image: '{IMAGE}'}}}}")
    await client.deploy("s", tmp_path / "a", tmp_path / "b", wait=False)
    await client.deploy("s", tmp_path / "a", wait=False)
    await client.scale("s_b", 3, wait=False)
    with pytest.raises(InvalidArgument):
        await client.scale("s_b", -1)
    assert {row.spec.name: row.desired for row in await client.services()} == {"s_a": 1, "s_b": 3}

    await client.deploy("s", tmp_path / "a", prune=True, wait=False)
    assert [row.spec.name for row in await client.services()] == ["s_a"]


async def test_a_job_is_removed_when_its_wait_is_cancelled(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def watch(**_: object) -> AsyncIterator[None]:
        timeout.reschedule(0)
        await asyncio.Event().wait()
        yield

    monkeypatch.setattr(client, "watch", watch)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as timeout:
            await client.run_job(IMAGE)
    assert await client.services() == []


async def test_a_job_remains_if_its_output_cannot_be_read(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "logs", Mock(side_effect=Unavailable("no leader")))
    await client.create_secret(SecretSpec("key", data=b"x"))
    await client.apply_stack("s", [], networks=[NetworkSpec(name="back", driver="overlay")], prune=False)
    with pytest.raises(Unavailable) as failure:
        await client.run_job(IMAGE, "true", entrypoint="sh -c", networks=["back"], secrets=["key"])

    (row,) = await client.services()
    assert f"service ps {row.spec.name}" in failure.value.remedy
    assert row.spec.task_template.restart_policy.condition is RestartCondition.NONE
    assert [use.network_name for use in row.spec.task_template.networks] == ["back"]
    container = row.spec.task_template.container_spec
    assert (container.command, container.args, container.secrets[0].secret_name) == (("sh", "-c"), ("true",), "key")


async def test_a_job_is_removed_when_its_creation_is_cancelled(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def create_and_cancel(spec: ServiceSpec, **_: object) -> object:
        service = await Client.create_service(client, spec)
        timeout.reschedule(0)
        await client.nodes()  # delays the response
        return service

    monkeypatch.setattr(client, "create_service", create_and_cancel)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as timeout:
            await client.run_job(IMAGE)
    assert await client.services() == []


async def test_an_unconfirmed_job_is_named(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "create_service", AsyncMock(side_effect=OutcomeUnknown("lost")))
    with pytest.raises(OutcomeUnknown, match="service ps job-"):
        await client.run_job(IMAGE)


async def test_a_failed_removal_is_repeated_and_does_not_hide_the_output(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "_wait_for_job", AsyncMock(return_value="done"))
    monkeypatch.setattr(client, "remove_service", AsyncMock(side_effect=[OutcomeUnknown("lost"), NoLeader("none")]))
    with pytest.warns(SwarmWarning, match="failed to remove job job-.*: none") as caught:
        assert await client.run_job(IMAGE) == "done"
    (row,) = await client.services()
    assert caught[-1].message.remedy == f"Run `pyswarm service rm {row.spec.name}`."


async def test_a_job_fails_if_its_stack_is_removed(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def watch(**_: object) -> AsyncIterator[object]:
        yield await client.remove_stack("s")
        await asyncio.Event().wait()

    monkeypatch.setattr(client, "watch", watch)
    with pytest.raises(FailedPrecondition, match=r"job s_job-\w+ was removed before"):
        await client.run_job(IMAGE, stack="s")


async def test_deploy_does_not_pass_over_a_dot_env(client: Client, tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("KEY=private\n")
    (tmp_path / "s.yaml").write_text(f"services: {{a: {{image: '{IMAGE}', environment: ['K=${{KEY:-changeme}}']}}}}")
    with pytest.raises(InvalidArgument) as failure:
        await client.deploy("shop", tmp_path / "s.yaml")
    assert f'env_files=["{tmp_path}/.env"]' in failure.value.remedy

    await client.deploy("shop", tmp_path / "s.yaml", env_files=[tmp_path / ".env"], wait=False)
    assert (await client.service("shop_a")).spec.task_template.container_spec.env == ("K=private",)


async def test_a_wrong_type_is_refused_with_an_example(client: Client) -> None:
    for option, value in {"networks": "back", "secrets": "key", "env": {"UNSET": None}}.items():
        with pytest.raises(TypeError, match=f"write {option}="):
            await client.run_job(IMAGE, **{option: value})
    with pytest.raises(TypeError, match="not list: write run_job"):
        await client.run_job(IMAGE, ["echo", "hello"])
    with pytest.raises(TypeError, match="stack="):
        await client.services("shop")
    assert await client.services() == []


async def test_a_wrong_mapping_or_number_is_refused_with_an_example(client: Client) -> None:
    with pytest.raises(TypeError, match="not list: write env="):
        await client.exec("web", "env", env=["A=1"])
    with pytest.raises(TypeError, match="not int: write options="):
        await client.create_volume("data", options={"limit-bytes": 10**9})
    with pytest.raises(TypeError, match="not int: write labels="):
        await client.create_network("back", labels={"tier": 1})
    with pytest.raises(TypeError, match="not bool: write label_node"):
        await client.label_node("n1", {"gpu": True})
    with pytest.raises(TypeError, match=r"not \w*Path: to store a file"):
        await client.create_secret("key", Path("key.pem"))
    with pytest.raises(TypeError, match="not str: write scale"):
        await client.scale("web", "3")


async def test_a_string_is_not_taken_as_consent(client: Client) -> None:
    project = {"name": "s", "services": {"web": {"image": IMAGE}}}
    for option in ("remove_orphans", "upload_data", "prefer_local", "discard_writes"):
        with pytest.raises(TypeError, match=f"{option} must be True or False, not str"):
            await client.up(project, wait=False, **{option: "false"})
    with pytest.raises(TypeError, match="prune must be True or False"):
        await client.deploy("s", "stack.yaml", prune="false")
    assert await client.services() == []


async def test_a_deploy_fails_if_its_route_is_not_served(
    client: Client, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    overview = RouteOverview((RouteReport(Route("shop.test"), "", "s_a", is_pending=True),), proxy_problem="no image")
    monkeypatch.setattr(RoutesClient, "routes", AsyncMock(return_value=overview))
    monkeypatch.setattr("pyswarm.cli.api.client.submit_stack", AsyncMock(return_value=StackResult((), (), 0)))
    monkeypatch.setattr("pyswarm.cli.api.client.routed_services", AsyncMock(return_value={"s_a"}))
    monkeypatch.setattr("pyswarm.cli.api.client._ROUTE_WAIT_SECONDS", 0)
    (tmp_path / "a").write_text(f"services: {{a: {{image: '{IMAGE}'}}}}")
    await client.deploy("s", tmp_path / "a", wait=False)
    with pytest.raises(FailedPrecondition, match=r"does not serve .*shop\.test.*no image"):
        await client.deploy("s", tmp_path / "a")


async def test_a_client_that_is_used_after_its_block_says_so(manager: LiveManager) -> None:
    async with connect("default") as client:
        await client.nodes()

    project = {"name": "s", "services": {"web": {"image": IMAGE}}}
    for call in (client.nodes, client.networks, lambda: anext(client.service_logs("web")), lambda: client.up(project)):
        with pytest.raises(FailedPrecondition, match="the client is closed"):
            await call()


async def test_a_payload_is_rotated_to_a_string(client: Client) -> None:
    await client.create_config("motd", "old")
    await client.rotate_payload("config", "motd", "new")
    assert b"new" in [config.spec.data for config in await client.configs()]


async def test_a_remedy_names_the_methods_argument_and_not_the_flag(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(FailedPrecondition, match=r"remove it with force=True\."):
        await client.remove_node("n1")

    refusal = FailedPrecondition("no active service", remedy="Activate one with --profile NAME.")
    monkeypatch.setattr("pyswarm.cli.api.projects.attempt_up", AsyncMock(side_effect=refusal))
    with pytest.raises(FailedPrecondition, match=r'Activate one with profiles=\["NAME"\]\.'):
        await client.plan({"name": "s", "services": {"web": {"image": IMAGE}}})


@pytest.mark.parametrize(
    ("remedy", "expected"),
    [
        ("If it only needs more time, raise --wait-timeout.", "If it only needs more time, raise timeout."),
        ("Add `--remove-orphans`; with `--dry-run`, it shows", "Add `remove_orphans=True`; with `plan()`, it shows"),
        ("Deploy beside it with `--name OTHER`.", 'Deploy beside it with `name="OTHER"`.'),
        ("Set it in a file: --env-file .env.", 'Set it in a file: env_files=[".env"].'),
        ("Choose another with --name, or", "Choose another with name, or"),
        ("`--take-over` replaces them.", "`pyswarm up --take-over` replaces them."),
        ("Run `pyswarm up --dry-run`, or --name-x.", "Run `pyswarm up --dry-run`, or --name-x."),
    ],
)
def test_flags_become_arguments_except_in_commands(remedy: str, expected: str) -> None:
    with pytest.raises(InvalidArgument) as failure, naming_arguments(UP_FLAGS):
        raise InvalidArgument("failed", remedy=remedy)
    assert failure.value.remedy == expected
