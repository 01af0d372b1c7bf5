"""The steps of `up` that call the managers, with scripted responses."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from lib.complexity.growth import steps_of
from msgspec.structs import replace

from pyswarm.cli.commands.following import TerminalProgress
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import Translation, translate_project
from pyswarm.cli.library.projects.selection import named_services
from pyswarm.cli.library.stacks.request import StackRequest
from pyswarm.cli.library.up import pinning, planning
from pyswarm.cli.library.waits import routes as deployed
from pyswarm.cli.view.services.routes import RouteOverview, RouteReport
from pyswarm.common.clients.image_pinning import ALWAYS, CHANGED
from pyswarm.common.specs.start_dependencies import with_dependencies
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.routes import CertificateStatus, Route, RouteOptions
from pyswarm.proto.model.spec import EndpointSpec, SecretSpec

JOINED = """\
name: shop
services:
  vpn: {image: registry.test/vpn}
  client: {image: registry.test/client, network_mode: "service:vpn", pull_policy: always, depends_on: [db]}
  log.agent: {image: registry.test/agent, network_mode: "service:client"}
  db: {image: registry.test/db}
  web: {image: registry.test/web}
"""


@pytest.fixture
def joined(tmp_path: Path) -> Translation:
    (tmp_path / "compose.yaml").write_text(JOINED)
    return translate_project(load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),))), DeployedMounts())


@pytest.mark.parametrize("key", ["vpn", "client", "log.agent"])
def test_naming_a_joined_service_selects_its_owner_and_the_dependencies(joined: Translation, key: str):
    specs = joined.stack.services
    named = named_services("shop", specs, [key], owners=running_services(joined.mounts.project))
    assert (named, with_dependencies(specs, named)) == ({"shop_vpn"}, {"shop_vpn", "shop_db"})


@pytest.mark.parametrize(("pull", "expected"), [("", ALWAYS), ("missing", CHANGED)])
async def test_a_joined_services_pull_policy_applies_to_its_owner_unless_a_flag_overrides_it(
    joined: Translation, monkeypatch: pytest.MonkeyPatch, pull: str, expected: str
):
    lookups = {}

    async def pin(_settings: Any, _client: Any, specs: Any, _rows: Any, *, when: str, **_options: Any) -> Any:
        lookups.update({spec.name: when for spec in specs})
        return specs

    monkeypatch.setattr(pinning, "pin_stack_images", pin)
    monkeypatch.setattr(pinning, "available_logins", responding({}))
    monkeypatch.setattr(pinning, "look_up_volumes", responding(({}, {})))
    await pinning.ProjectImages(None, None, joined.mounts.project, (), pull=pull, built=()).pin(joined.stack.services)
    assert lookups == {"shop_vpn": expected, "shop_db": CHANGED, "shop_web": CHANGED}


def test_pinning_takes_steps_in_proportion_to_the_services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async def pin(_settings: Any, _client: Any, specs: Any, _rows: Any, **_options: Any) -> Any:
        return specs

    def steps(count: int) -> int:
        services = "".join(f"  app{number}: {{image: registry.test/app}}\n" for number in range(count))
        (tmp_path / "compose.yaml").write_text(f"name: shop\nservices:\n{services}")
        project = load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),)))
        specs = translate_project(project, DeployedMounts()).stack.services
        images = pinning.ProjectImages(None, None, project, (), pull="", built=())
        return steps_of(lambda: asyncio.run(images.pin(specs)))

    monkeypatch.setattr(pinning, "pin_stack_images", pin)
    monkeypatch.setattr(pinning, "available_logins", responding({}, {}))
    monkeypatch.setattr(pinning, "look_up_volumes", responding(({}, {}), ({}, {})))
    assert steps(50) < 13 * steps(5)


def test_the_secrets_of_routes_are_deployed_with_their_service(joined: Translation):
    route = Route("shop.example", certificate="pem", options=RouteOptions(basic_auth="users"))
    spec = replace(joined.stack.services[0], endpoint_spec=EndpointSpec(routes=(route,)))
    secrets = [SecretSpec(name) for name in ("pem", "unused", "users")]
    request = StackRequest("shop", joined.stack, secrets, [], "replace", is_from_manifests=False)
    assert [secret.name for secret in planning._with_used_payloads(request, [spec]).secrets] == ["pem", "users"]


def responding(*responses: Any) -> Any:
    """Return an async function that returns or raises each response in turn."""
    remaining = list(responses)

    async def call(*_arguments: Any, **_options: Any) -> Any:
        if isinstance(response := remaining.pop(0), Exception):
            raise response
        return response

    return call


def overview(*, is_pending: bool, **fields: Any) -> RouteOverview:
    """The public certificate is never issued, and another stack's route is never served."""
    own = RouteReport(Route("shop.example", protocol="https"), "", "web", CertificateStatus("acme"), "", is_pending)
    return RouteOverview((own, RouteReport(Route("blog.example"), "", "blog", is_pending=True)), **fields)


async def wait_for_routes(monkeypatch: pytest.MonkeyPatch, *overviews: RouteOverview, timeout_seconds: float) -> Any:
    """Return the result, and the pauses in seconds."""
    pauses = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(deployed, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(deployed, "RoutesClient", lambda _channel: SimpleNamespace(routes=responding(*overviews)))
    client = SimpleNamespace(channel=None)
    return await deployed.wait_until_served(client, {"web"}, NO_PROGRESS, timeout_seconds=timeout_seconds), pauses


async def test_up_waits_for_the_proxys_reload_but_only_notes_a_public_certificate(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    overviews = overview(is_pending=True), overview(is_pending=False)
    result, pauses = await wait_for_routes(monkeypatch, *overviews, timeout_seconds=60)
    assert pauses == [deployed.POLL_SECONDS]
    deployed.report_routes(result, TerminalProgress())
    assert "certificate: being issued" in capsys.readouterr().out


async def test_up_fails_with_the_cause_if_the_proxy_does_not_serve_a_route(monkeypatch: pytest.MonkeyPatch):
    broken = overview(is_pending=True, proxy_problem="no such image", proxy_remedy="Change it.")
    with pytest.raises(FailedPrecondition, match=r"does not serve https://shop\.example after 0 s: no such image"):
        await wait_for_routes(monkeypatch, broken, timeout_seconds=0)
