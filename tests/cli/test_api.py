"""The options and failures of the Python client. tests/e2e/test_python_guide.py follows its main paths."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay

from pyswarm.cli.api import Client, connect
from pyswarm.cli.api.arguments import naming_arguments
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.storage import stack_volumes
from pyswarm.cli.library.projects import previews
from pyswarm.cli.library.services.changes import plan_scale
from pyswarm.cli.library.up.written_files import Writes
from pyswarm.cli.records import StackResult
from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.common.backup.backup_file import BackupReader, parse_key
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    NoLeader,
    NotFound,
    Option,
    OutcomeUnknown,
    OutOfSequence,
    Remedy,
    SwarmError,
    SwarmWarning,
    Unavailable,
)
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.releases import Phase
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import SecretSpec, ServiceSpec
from pyswarm.proto.model.states import Availability, RestartCondition
from pyswarm.proto.v1 import node_storage_pb2

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:failed to look up the platforms")]

IMAGE = f"localhost/web@sha256:{'0' * 64}"


@pytest.fixture
def manager(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveManager]:
    monkeypatch.setenv("PYSWARM_ROOT", str(pyswarm.paths.root))
    without_volumes = SimpleNamespace(
        ListStackVolumes=AsyncMock(return_value=node_storage_pb2.ListStackVolumesResponse()),
        GetImageVolumes=AsyncMock(return_value=node_storage_pb2.GetImageVolumesResponse(volumes={})),
    )
    monkeypatch.setattr(stack_volumes, "_stub", lambda _client: without_volumes)
    monkeypatch.setattr(previews, "_current_user", AsyncMock(return_value=None))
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
    monkeypatch.setattr("pyswarm.cli.library.services.jobs._wait_for_job", AsyncMock(return_value="done"))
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
    monkeypatch.setattr("pyswarm.cli.api.stacks.submit_stack", AsyncMock(return_value=StackResult((), (), 0)))
    monkeypatch.setattr("pyswarm.cli.api.stacks.routed_services", AsyncMock(return_value={"s_a"}))
    monkeypatch.setattr("pyswarm.cli.api.stacks._ROUTE_WAIT_SECONDS", 0)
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


async def test_a_remedy_names_the_methods_argument_and_not_the_flag(client: Client) -> None:
    with pytest.raises(FailedPrecondition, match=r"remove it with force=True\."):
        await client.remove_node("n1")

    with pytest.raises(InvalidArgument, match=r'Activate one with profiles=\["NAME"\] or'):
        await client.plan({"name": "s", "services": {"web": {"image": IMAGE, "profiles": ["debug"]}}})
    with pytest.raises(InvalidArgument, match=r'in a file: env_files=\[".env"\]'):
        await client.plan({"name": "s", "services": {"web": {"image": "${NO_SUCH_VARIABLE:?}"}}})


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        (Option("--remove-orphans"), "remove_orphans=True"),
        (Option("--dry-run"), "plan()"),
        (Option("--wait-timeout", "SECONDS"), "up(timeout=SECONDS)"),
        (Option("--yes"), "overwrite_hand_changes=True"),
        (Option("--skip", "Kustomization"), 'skip=["Kustomization"]'),
        (Option("--name", "OTHER"), 'name="OTHER"'),
        (Option("--name"), "name"),
        (Option("--env-file", "a b.env"), 'env_files=["a b.env"]'),
    ],
)
def test_options_become_arguments_and_the_text_around_them_stays(option: Option, expected: str) -> None:
    with pytest.raises(InvalidArgument) as failure, naming_arguments():
        raise InvalidArgument("failed", remedy=Remedy("Run `pyswarm up --name x`, or add ", option))
    assert failure.value.remedy == f"Run `pyswarm up --name x`, or add {expected}"


async def test_several_compose_files_are_merged_and_taken_down(client: Client, tmp_path: Path) -> None:
    base, override = tmp_path / "compose.yaml", tmp_path / "production.yaml"
    base.write_text(f"name: shop\nservices: {{web: {{image: '{IMAGE}'}}, db: {{image: '{IMAGE}'}}}}")
    override.write_text("services: {web: {deploy: {replicas: 3}}}")

    await client.up(base, override, wait=False)
    assert (await client.service("shop_web")).spec.mode.replicated.replicas == 3
    with pytest.raises(InvalidArgument, match="is a folder, and cannot be merged"):
        await client.plan(tmp_path, override)

    assert (await client.down(base, override, services=["db"])).services == ["shop_db"]
    assert (await client.down(name="shop")).services == ["shop_web"]
    assert await client.services() == []


async def test_down_takes_neither_an_empty_name_nor_a_string_as_consent(client: Client) -> None:
    with pytest.raises(InvalidArgument, match="name must not be empty"):
        await client.down(name="", volumes=True)
    with pytest.raises(TypeError, match="volumes must be True or False"):
        await client.down(name="shop", volumes="false")


async def test_down_refuses_to_discard_written_files_unasked(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    await client.up(project_of(IMAGE), wait=False)
    monkeypatch.setattr(
        "pyswarm.cli.library.up.down.describe_writes", AsyncMock(return_value=Writes(["web.1 wrote /a"]))
    )

    with pytest.raises(FailedPrecondition, match=r"web.1 wrote /a\n.*discard_writes=True"):
        await client.down(name="s")
    assert len(await client.services()) == 1

    await client.down(name="s", discard_writes=True)
    assert await client.services() == []


def project_of(image: str) -> dict[str, Any]:
    quick = {"update_config": {"monitor": "0s"}, "rollback_config": {"monitor": "0s"}}
    return {"name": "s", "services": {"web": {"image": image, "deploy": quick}}}


async def test_a_release_is_compared_aborted_and_awaited(client: Client, manager: LiveManager) -> None:
    stuck = IMAGE.replace("web", "stuck")
    manager.stuck.add(stuck)
    await client.up(project_of(IMAGE), wait=False)
    assert (await client.wait_for_release("s")).number == 1

    await client.up(project_of(stuck), wait=False)
    assert [(each.name, each.action) for each in await client.diff("s", 1, 2)] == [("s_web", "changed")]

    assert (await client.abort_release("s")).phase == Phase.UNDONE
    with pytest.raises(FailedPrecondition, match="release 2 of stack s"):
        await client.wait_for_release("s")
    with pytest.raises(NotFound, match="has no release 9"):
        await client.wait_for_release("s", 9)


@pytest.mark.filterwarnings("ignore:service .* could not be checked")
async def test_a_copy_is_isolated_except_for_what_is_allowed(client: Client, manager: LiveManager) -> None:
    await client.up(project_of(IMAGE))
    await client.up(project_of(IMAGE), name="closed", data_from="s")
    await client.up(project_of(IMAGE), name="open", data_from="s", allow=["outbound"])

    copies = {copy.id: (copy.source, copy.allowed) for copy in manager.snapshot.all(StackCopy)}
    assert copies == {"closed": ("s", ()), "open": ("s", ("outbound",))}
    is_internal = {network.spec.name: network.spec.internal for network in manager.snapshot.all(Network)}
    assert (is_internal["closed_default"], is_internal["open_default"]) == (True, False)


@pytest.mark.filterwarnings("ignore:service .* could not be checked")
async def test_a_rehearsal_returns_its_times_or_raises_and_leaves_the_stack_alone(
    client: Client, manager: LiveManager
) -> None:
    await client.up(project_of(IMAGE))
    result = await client.up(project_of(IMAGE.replace("web", "new")), rehearse=True)
    assert (result.status, result.rehearsal is not None) == ("rehearsed", True)

    stuck = IMAGE.replace("web", "stuck")
    manager.stuck.add(stuck)
    with pytest.raises(FailedPrecondition, match="the rehearsal failed") as failure:
        await client.up(project_of(stuck), rehearse=True, timeout=1)
    assert "Stack s was not changed" in failure.value.remedy
    assert [row.spec.task_template.container_spec.image for row in await client.services()] == [IMAGE]
    assert (len((await client.history("s")).releases), manager.snapshot.count("copy")) == (1, 0)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"data_from": ""}, "must not be empty"),
        ({"data_from": "missing"}, "missing"),
        ({"data_from": "s", "allow": ["everything"]}, "everything"),
        ({"data_from": "s", "name": "s"}, "name"),
        ({"data_from": "s", "rehearse": True}, "Leave out data_from."),
        ({"rehearse": True, "wait": False}, "Leave out wait=False."),
        ({"allow": ["outbound"]}, "Add data_from or rehearse=True."),
    ],
)
async def test_a_wrong_request_for_a_copy_is_refused_in_the_words_of_python(
    client: Client, arguments: dict[str, Any], text: str
) -> None:
    await client.up(project_of(IMAGE), wait=False)
    with pytest.raises(SwarmError) as refusal:
        await client.up(project_of(IMAGE), **{"name": "copy", **arguments})
    message = f"{refusal.value.message} {refusal.value.remedy}"
    assert (text in message, " --" in message) == (True, False), message
    assert [row.spec.name for row in await client.services()] == ["s_web"]


async def test_a_locked_stack_refuses_deploys_with_the_reason(client: Client) -> None:
    await client.up(project_of(IMAGE), wait=False)
    await client.lock_stack("s", "incident 7")
    with pytest.raises(FailedPrecondition, match="incident 7"):
        await client.up(project_of(IMAGE.replace("web", "new")), wait=False)

    await client.unlock_stack("s")
    assert (await client.history("s")).lock is None


async def test_a_prediction_is_a_value_and_its_warnings_come_with_the_change(
    client: Client, manager: LiveManager, capsys: pytest.CaptureFixture[str]
) -> None:
    await client.up(project_of(IMAGE))

    plan = await client.plan_drain("n1")
    assert plan.is_risky
    assert "Not all of them can move" in plan.effect
    assert (await client.node("n1")).spec.availability is Availability.ACTIVE

    with pytest.warns(SwarmWarning, match="service s_web stays down") as caught:
        await client.drain_node("n1", wait=False)
    assert [each.message.message for each in caught] == [warning.message for warning in plan.warnings]
    assert capsys.readouterr() == ("", "")


async def test_a_service_is_rolled_back_and_an_outdated_plan_changes_nothing(client: Client) -> None:
    await client.up(project_of(IMAGE))
    outdated = await plan_scale(client, "s_web", 5)
    await client.scale("s_web", 2, wait=False)

    with pytest.raises(OutOfSequence):
        await outdated.apply(client)
    await client.rollback_service("s_web", wait=False)
    assert (await client.service("s_web")).spec.mode.replicated.replicas == 1


async def test_the_cluster_state_is_backed_up_with_a_new_key(client: Client, tmp_path: Path) -> None:
    file, key_file = tmp_path / "backup", tmp_path / "key"
    await client.backup_cluster(file, key_file=key_file)
    BackupReader(file, parse_key(key_file.read_text())).__exit__()

    with pytest.raises(InvalidArgument, match="is the key file"):
        await client.backup_cluster(key_file, key_file=key_file)


async def test_a_rotation_and_a_removal_wait_for_the_tasks(
    client: Client, manager: LiveManager, tmp_path: Path
) -> None:
    service = project_of(IMAGE)["services"]["web"] | {"configs": ["motd"]}
    await client.create_config("motd", "old")
    await client.up({"name": "s", "services": {"web": service}, "configs": {"motd": {"external": True}}})
    (before,) = manager.running("s_web")

    await client.rotate_payload("config", "motd", "new", wait=True)
    (after,) = manager.running("s_web")
    assert after.id != before.id

    await client.remove_stack("s", wait=True)
    assert all(task.state.is_terminal for task in (await client.tasks()).tasks)


async def test_a_removal_does_not_wait_by_default(
    client: Client, manager: LiveManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    await client.up(project_of(IMAGE), wait=False)
    await asyncio.to_thread(manager.until, lambda: bool(manager.running("s_web")))
    monkeypatch.setattr(manager, "_next_state", lambda task, _image: task.state)

    await client.remove_stack("s")
    assert not list(manager.snapshot.services())
    assert [task.state.is_terminal for task in manager.snapshot.tasks()] == [False]


def test_service_restart_replaces_the_tasks_and_leaves_the_spec(pyswarm: Any, manager: LiveManager) -> None:
    pyswarm.ok("service", "create", "--name", "web", "--update-monitor", "0s", "--no-resolve-image", IMAGE)
    (before,), spec = manager.running("web"), pyswarm.ok("service", "inspect", "-f", "{{json .Spec}}", "web")

    assert pyswarm.ok("service", "restart", "-q", "web") == "web\n"
    (after,) = manager.running("web")
    assert after.id != before.id
    assert pyswarm.ok("service", "inspect", "-f", "{{json .Spec}}", "web") == spec


async def test_the_remedies_for_manifests_name_the_argument_that_skips(client: Client, tmp_path: Path) -> None:
    file = tmp_path / "app.yaml"
    file.write_text("---\n".join(f"apiVersion: a/v1\nkind: Own{n}\nmetadata: {{name: x}}\n" for n in range(12)))
    with pytest.raises(InvalidArgument) as failure:
        await client.deploy("s", file)
    assert 'leave it out with skip=["Own11"].' in failure.value.remedy
    assert "--skip" not in failure.value.remedy


async def test_a_release_that_is_too_slow_names_the_argument_for_more_time(client: Client) -> None:
    nowhere = {"placement": {"constraints": ["node.labels.disk==tape"]}}
    with pytest.raises(FailedPrecondition, match=r"needs more time, raise the timeout of up\(\)\."):
        await client.up({"name": "s", "services": {"web": {"image": IMAGE, "deploy": nowhere}}}, timeout=0.1)
    assert "raise --wait-timeout." in (await client.history("s")).releases[-1].failure.remedy
