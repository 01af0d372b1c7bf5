"""Each of the dashboard's actions with each role, by keyboard only, against real managers over TLS."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from lib.managers.access_api import in_stack, spec_message
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.monitoring.dashboard import Dashboard, chromium, dashboard, visit, wait_for_connection
from lib.specs.builders import a_node
from lib.specs.elevated import container
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import Availability, MountType, NodeState, UpdateState
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.control_pb2_grpc import ControlStub

pytestmark = pytest.mark.exhaustive

SERVICE_ACTIONS = ("scale", "restart", "rollback", "pause", "resume")
NODE_ACTIONS = ("drain", "activate")
USERS = {
    "admin": (("--role", "admin"), {*SERVICE_ACTIONS, *NODE_ACTIONS}, ""),
    "operator": (("--role", "operator"), {*SERVICE_ACTIONS, *NODE_ACTIONS}, ""),
    "scoped": (("--role", "operator", "--stack", "shop"), set(SERVICE_ACTIONS), "limited to stacks"),
    "viewer": (("--role", "viewer"), set(), "is a viewer"),
    "read-only": (("--role", "admin"), set(), "--read-only"),
}
"""The flags of `user create`, the allowed actions, and part of the reason for the others."""

HAS_HAPPENED: dict[str, Callable[[Any], bool]] = {
    "scale": lambda service: service.spec.mode.replicated.replicas == 4,
    "restart": lambda service: service.spec_version > 2,
    "rollback": lambda service: service.spec.task_template.container_spec.image.endswith(":1"),
    "pause": lambda service: service.update_status.state is UpdateState.PAUSED,
    "resume": lambda service: service.update_status.state is UpdateState.UPDATING,
    "drain": lambda node: node.spec.availability is Availability.DRAIN,
    "activate": lambda node: node.spec.availability is Availability.ACTIVE,
}

_numbers = count()


@pytest.fixture(scope="module")
def managers() -> Iterator[UserCluster]:
    with user_cluster(managers=3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with chromium() as browser:
        yield browser


def as_root(managers: UserCluster, *words: str) -> str:
    command = [Path(sys.executable).with_name("pyswarm"), "--root", managers.leader.paths.root, *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture
def open_as(managers: UserCluster, browser: Any, tmp_path: Path) -> Iterator[Callable[[str], tuple[Page, Dashboard]]]:
    with ExitStack() as stack:

        def open_as(user: str) -> tuple[Page, Dashboard]:
            name = f"{user}{next(_numbers)}"
            credentials = as_root(managers, "user", "create", *USERS[user][0], "--credentials", name).strip()
            words = ("dashboard", "--read-only") if user == "read-only" else ("dashboard",)
            server = stack.enter_context(
                dashboard(*words, PYSWARM_CREDENTIALS=credentials, PYSWARM_CONFIG=str(tmp_path))
            )
            assert f" as {name} (" in server.greeting
            return stack.enter_context(visit(browser, server)), server

        yield open_as


def service_in_an_update(managers: UserCluster, *, stack: str = "shop", mounts: tuple[Mount, ...] = ()) -> str:
    """Return the name of a new service. There are no agents, so its update never ends."""
    name = f"{stack}_web{next(_numbers)}"
    first, second = (
        spec_message(container(mounts=mounts)(in_stack(name, image=f"registry.lab:5000/web:{tag}"))) for tag in "12"
    )
    managers.as_root(lambda channel: ControlStub(channel).CreateService(pb.CreateServiceRequest(spec=first)))
    service_id = managers.snapshot.service_by_name(name).id
    managers.do(managers._until(lambda: bool(managers.managers[0].store.view.tasks_of_service(service_id))))
    managers.as_root(lambda channel: ControlStub(channel).UpdateService(pb.UpdateServiceRequest(id=name, spec=second)))
    managers.do(managers._until(lambda: HAS_HAPPENED["resume"](managers.managers[0].store.view.service(service_id))))
    return name


def open_by_keyboard(page: Page, name: str) -> None:
    page.keyboard.press("/")
    page.keyboard.type(name)
    expect(page.locator(".results [data-row]").first).to_contain_text(name)
    page.keyboard.press("Enter")
    expect(page.locator("[data-row]:focus-within")).to_contain_text(name)
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_contain_text(name)


def press_by_keyboard(page: Page, action: str) -> None:
    expect(page.locator(f"[data-action={action}]")).to_be_visible()
    for _ in range(60):
        page.keyboard.press("Tab")
        if page.evaluate("document.activeElement.dataset.action") == action:
            return page.keyboard.press("Enter")
    raise AssertionError(f"Tab does not reach {action}")


@pytest.mark.parametrize("user", USERS)
def test_each_action_works_or_is_disabled_with_its_reason(managers: UserCluster, open_as: Any, user: str):
    (page, _), (_, allowed, reason) = open_as(user), USERS[user]
    for action in (*SERVICE_ACTIONS, *NODE_ACTIONS):
        if action in NODE_ACTIONS:
            kind, id = "node", f"host{next(_numbers)}x"
            name = id
            managers.write(Create(a_node(id, state=NodeState.DOWN, availability=Availability.PAUSE, version=0)))
        else:
            name = service_in_an_update(managers)
            kind, id = "service", managers.snapshot.service_by_name(name).id
            if action == "resume":
                as_root(managers, "service", "update", "--pause", name)
        before = managers.snapshot.get(kind, id)
        assert not HAS_HAPPENED[action](before)
        open_by_keyboard(page, name)
        if action not in allowed:
            press_by_keyboard(page, action)
            expect(page.locator("#toast")).to_contain_text(reason)
            expect(page.locator("#confirm")).to_be_hidden()
            assert managers.snapshot.get(kind, id) == before
            continue
        press_by_keyboard(page, action)
        expect(page.locator("#confirm-command")).to_contain_text(name)
        if action == "scale":
            page.keyboard.type("4")
        expect(page.locator("#confirm")).to_have_attribute("data-state", "planned")
        if action != "scale":
            page.keyboard.press("Tab")
        page.keyboard.press("Enter")
        expect(page.locator("#toast:not(.error)")).to_contain_text(name)
        assert HAS_HAPPENED[action](managers.snapshot.get(kind, id)), action


@pytest.mark.parametrize("user", ["viewer", "read-only"])
def test_enabling_a_disabled_button_changes_nothing(managers: UserCluster, open_as: Any, user: str):
    (page, _), name = open_as(user), service_in_an_update(managers)
    service = managers.snapshot.service_by_name(name)
    open_by_keyboard(page, name)
    page.locator("[data-action=restart]").evaluate(
        """(button, data) => { button.removeAttribute("aria-disabled"); Object.assign(button.dataset, data);
        button.click() }""",
        {"target": service.id, "number": 0, "command": ""},
    )
    if user == "viewer":  # anybody may plan
        page.locator("#confirm-submit").click()
    expect(page.locator("#confirm-error")).to_contain_text("viewer" if user == "viewer" else "--read-only")
    assert managers.snapshot.service(service.id) == service


def test_a_scoped_operator_sees_one_stack_and_may_only_scale_an_elevated_service(managers: UserCluster, open_as: Any):
    elevated = service_in_an_update(managers, mounts=(Mount(MountType.BIND, "/etc", "/host"),))
    other = service_in_an_update(managers, stack="blog")
    page, server = open_as("scoped")
    for path in ("/", "/services", "/events"):
        page.goto(server.origin + path)
        expect(page.locator("#app")).to_contain_text(elevated)
        assert other not in page.content()
    open_by_keyboard(page, elevated)
    expect(page.locator("[data-action][aria-disabled=true][title*='bind mount']")).to_have_count(2)
    expect(page.locator("[data-action]:not([aria-disabled])")).to_have_text(["Scale", "Restart"])


def test_the_page_follows_a_change_of_role_and_a_removal(managers: UserCluster, open_as: Any):
    (page, server), name = open_as("operator"), service_in_an_update(managers)
    user = server.greeting.split(" as ")[1].split()[0]
    open_by_keyboard(page, name)
    as_root(managers, "user", "update", "--role", "viewer", user)
    expect(page.locator("[data-action=scale]")).to_have_attribute("aria-disabled", "true")
    as_root(managers, "user", "rm", user)
    wait_for_connection(page, "stale")


def test_an_admin_sees_the_audit_log_live(managers: UserCluster, open_as: Any):
    page, server = open_as("admin")
    page.goto(f"{server.origin}/audit")
    expect(page.locator("#app")).to_contain_text("user.create")
    expect(page.locator("#app")).to_contain_text(service_in_an_update(managers))


def test_the_page_survives_a_new_leader_and_shows_a_lost_quorum(managers: UserCluster, open_as: Any):
    """The last test: it stops two managers."""
    page, server = open_as("viewer")
    page.goto(f"{server.origin}/nodes")
    managers.stop(managers.leader)
    managers.write(Create(replace(a_node("after-election", state=NodeState.DOWN), version=0)))
    expect(page.locator("#app")).to_contain_text("after-election")
    wait_for_connection(page, "live")
    managers.stop(managers.leader)
    wait_for_connection(page, "stale")
    expect(page.locator("#app")).to_contain_text("after-election")
