"""The service commands on a service with sidecars, task volumes and secrets in variables."""

from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.control import FakeControl, serving
from lib.fakes.relay import FakeRelay, exited, opened, serving_relay
from lib.specs.builders import a_node, a_revision, a_service, a_task
from lib.specs.elevated import container
from lib.specs.workload_spec import PASSWORD, WORKLOAD
from msgspec.structs import replace

from pyswarm.cli.commands.services.logs import line_prefix
from pyswarm.cli.flags.service_spec import changed_spec
from pyswarm.cli.library.logs import LogOrigin
from pyswarm.cli.view.logs import LogStyle
from pyswarm.cli.view.services.service_pretty import service_pretty
from pyswarm.common.rpc.log_order import in_timestamp_order
from pyswarm.common.specs.masking import masked_spec
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.spec import SecretReference, images_of
from pyswarm.proto.model.states import StableSlots
from pyswarm.proto.v1 import runtime_pb2, runtime_pb2_grpc
from pyswarm.proto.v1.logs_pb2 import LogMessage
from pyswarm.proto.v1.types_pb2 import LogLines

OLD, NEW = "sha256:" + "a" * 64, "sha256:" + "b" * 64
SERVICE = a_service(spec=WORKLOAD)


class Registry(runtime_pb2_grpc.RuntimeServicer):
    def __init__(self) -> None:
        self.tags = {"r.test/web:1": OLD, "r.test/shipper:1": OLD}

    async def ResolveImage(self, request: runtime_pb2.ResolveImageRequest, context: Any) -> Any:
        if request.reference not in self.tags:
            raise NotFound(f"{request.reference} was not found")
        return runtime_pb2.ResolveImageResponse(digest=self.tags[request.reference])

    async def DescribeRemoteImage(self, request: runtime_pb2.ResolveImageRequest, context: Any) -> Any:
        return runtime_pb2.RemoteImage(platforms=["linux/amd64"])


@pytest.fixture
def registry(pyswarm: Any) -> Iterator[Registry]:
    fake = Registry()
    with serving(pyswarm.paths.runtime_socket, lambda s: runtime_pb2_grpc.add_RuntimeServicer_to_server(fake, s)):
        yield fake


@pytest.mark.long
def test_the_images_of_companions_are_pinned(
    pyswarm: Any, control: FakeControl, registry: Registry, tmp_path: Any
) -> None:
    def deployed(*flags: str) -> tuple[tuple[str, ...], str]:
        result = pyswarm.run("stack", "deploy", "-d", "-c", str(file), *flags, "s")
        (service,) = control.services.values()
        return images_of(service.spec.task_template), result.err

    file = tmp_path / "stack.yaml"
    file.write_text("services: {web: {image: 'r.test/web:1', sidecars: {shipper: {image: 'r.test/shipper:1'}}}}")
    assert deployed()[0] == (f"r.test/web:1@{OLD}", f"r.test/shipper:1@{OLD}")
    registry.tags["r.test/shipper:1"] = NEW
    assert deployed("--resolve-image", "changed")[0][1] == f"r.test/shipper:1@{OLD}"
    assert deployed()[0] == (f"r.test/web:1@{OLD}", f"r.test/shipper:1@{NEW}")
    del registry.tags["r.test/shipper:1"]
    images, warnings = deployed()
    assert images[1] == f"r.test/shipper:1@{NEW}"
    assert "s_web/shipper keeps its current image" in warnings


@pytest.mark.parametrize(
    "flags",
    [
        "--replicas 3 --force --image r.test/web:2 --args a --user 1 --limit-memory 1g --reserve-cpu 1 --gpus 1",
        "--env-add A=b --mount-add source=vv,target=/v --secret-add password --secret-rm key --config-add c",
        "--network-add name=net,alias=db --health-retries 2 --ready-tcp 80 --cap-add CHOWN --dns-add 10.0.0.1",
        "--constraint-add node.role==worker --publish-add 80:80 --log-driver none --sysctl-add net.core.somaxconn=9",
    ],
)
def test_update_flags_keep_what_they_cannot_express(pyswarm: Any, control: FakeControl, flags: str) -> None:
    control.add(SERVICE)
    pyswarm.ok("service", "update", "-d", "--no-resolve-image", *flags.split(), "web")
    spec = control.services["web"].spec
    before, after = WORKLOAD.task_template, spec.task_template
    main = after.container_spec
    assert after != before
    assert (after.companions, after.main_container, after.fs_group) == (before.companions, "app", "7")
    assert replace(after.networks[0], aliases=()) == before.networks[0]
    assert (main.mounts[:2], main.env[:2]) == (before.container_spec.mounts, before.container_spec.env)
    assert all((PASSWORD in main.secrets, main.healthcheck.headers, main.expand_variables, main.run_as_non_root))
    assert spec.stable_slots is StableSlots.ORDERED


@pytest.mark.parametrize("flags", [{"env_rm": ("PASSWORD",)}, {"secret_rm": ("password",)}])
def test_a_secret_variable_is_removed_by_either_name(flags: dict[str, Any]) -> None:
    files: tuple[SecretReference, ...] = WORKLOAD.task_template.container_spec.secrets[1:]
    assert changed_spec(WORKLOAD, flags, {}) == container(secrets=files)(WORKLOAD)


def test_stable_slots_can_be_turned_off(pyswarm: Any, control: FakeControl) -> None:
    control.add(SERVICE)
    pyswarm.ok("service", "update", "-d", "--stable-slots", "none", "web")
    assert control.services["web"].spec == replace(WORKLOAD, stable_slots=StableSlots.UNSET)


def test_inspect_shows_every_container_and_the_dashboard_hides_their_values() -> None:
    text = " ".join(service_pretty(SERVICE, now=0).split())
    for part in (
        "Stable Slots: ordered FS Group: 7 Main Container: app",
        "Secrets: $PASSWORD password /run/secrets/key key",
        "/logs from task volume logs (in memory)",
        "Init Container migrate: Image: registry.lab:5000/shipper:1 Secrets: $PASSWORD password",
        "Sidecar shipper: Image: registry.lab:5000/shipper:1 Env: TOKEN=hunter2",
        "ready tasks as ready each task as db-{{.Task.Ordinal}} maps 80->8080",
    ):
        assert part in text
    assert "hunter2" not in service_pretty(replace(SERVICE, spec=masked_spec(SERVICE.spec)), now=0)


async def test_log_lines_are_ordered_across_containers_and_keep_their_name() -> None:
    async def arriving() -> Any:
        for name, times in (("app", (3, 4)), ("migrate", (1, 2))):
            yield LogMessage(task_id="t1", container=name, pieces=[LogLines(timestamp=at) for at in times])

    containers = [each.container async for each in in_timestamp_order(arriving()) for _ in each.pieces]
    task = {"task_id": "t1", "task_name": "web.1", "node_name": "w1"}
    origins = [line_prefix(LogOrigin(container=name, **task), LogStyle(), "|") for name in containers]
    assert origins == ["web.1/migrate.t1@w1    | "] * 2 + ["web.1/app.t1@w1    | "] * 2


@pytest.mark.long
def test_container_reaches_the_managers(pyswarm: Any) -> None:
    async def script(request: Any, inputs: Any) -> Any:
        yield opened()
        yield exited(0)

    managers, relay = FakeControl(), FakeRelay()
    managers.add(a_node("w1"), SERVICE, a_revision(SERVICE), a_task("t1", node="w1"))
    relay.script = script
    with serving_relay(pyswarm.paths.manager_socket, managers, relay):
        for command in ("exec web.1 ls", "exec --all web ls", "attach --no-stdin web.1", "cp web.1:/a -"):
            verb, *rest = command.split()
            relay.requests.clear()
            pyswarm.run("service", verb, "--container", "shipper", *rest)
            assert {request.container for request in relay.requests} == {"shipper"}
        error = pyswarm.fails("service", "exec", "--all", "--container", "typo", "web", "ls")
    assert error == "Error: service web has no container typo\nGive --container one of: app, migrate, shipper.\n"
