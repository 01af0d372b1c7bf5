"""A night on call, in a browser on a laptop: a project with long names on three managers, of which the leader fails.

The tests share one lab and run in order. Each saves a picture of what it has checked in its temporary directory.
"""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.laptop import in_laptops_network
from lib.labs.startup import formed_lab
from lib.monitoring.dashboard import chromium, dashboard, layout_faults, visit, wait_for_connection
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image
from playwright.sync_api import Page, expect

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

STACK = "customer-facing-storefront"
WEB, DATABASE = f"{STACK}_checkout-and-payment-gateway-api", f"{STACK}_db"
BUSY = 'seq 3000; printf "%05000d needle-$$V\\n" 0; n=0; while :; do n=$$((n+1)); echo "$$V count $$n"; sleep 0.1; done'
ROLES = {
    "admin": ("--role=admin",),
    "operator": ("--role=operator",),
    "scoped": ("--role=operator", f"--stack={STACK}"),
    "viewer": ("--role=viewer",),
}

Opener = Callable[[str, str], AbstractContextManager[Page]]
_numbers = count()


def write(developer: Developer, version: str, *, migration_seconds: int = 0) -> None:
    def placed(host: str) -> dict[str, Any]:
        deploy = {"placement": {"constraints": [f"node.hostname=={host}"]}, "update_config": {"monitor": "1s"}}
        return {"image": BUSYBOX, "stop_grace_period": "0s", "deploy": deploy}

    services = {
        "migrate": {**placed("w1"), "command": ["sleep", str(migration_seconds)]},
        "db": {**placed("w1"), "command": ["sleep", "9999"], "volumes": ["data:/data"]},
        WEB.removeprefix(f"{STACK}_"): {
            **placed("w1"),
            "command": ["sh", "-c", BUSY],
            "environment": {"V": version},
            "volumes": ["./site:/site:ro"],
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        },
    }
    project = {"services": services, "volumes": {"data": {}}}
    developer.write({"compose.yaml": json.dumps(project), "site/index.html": version})


@pytest.fixture(scope="module")
def developer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Developer]:
    with formed_lab(managers=3, workers=1) as lab:
        push_to_lab(lab, busybox_image(), "busybox:1")
        developer = Developer(Cluster(lab), tmp_path_factory.mktemp("home"), STACK)
        for version in ("one", "two", "three"):
            write(developer, version)
            developer.ok("up")
        yield developer


@pytest.fixture(scope="module")
def open_as(developer: Developer) -> Iterator[Opener]:
    cluster = developer.cluster

    @contextmanager
    def open_as(role: str, path: str) -> Iterator[Page]:
        credentials = cluster.pyswarm("user", "create", f"{role}{next(_numbers)}", *ROLES[role], "--credentials")
        variables = {"PYSWARM_CREDENTIALS": credentials.strip(), "PYSWARM_CONFIG": str(developer.laptop.home)}
        with dashboard("dashboard", **variables) as server, visit(browser, server, path) as page:
            yield page

    with in_laptops_network(cluster.lab), chromium() as browser:
        yield open_as


def go(page: Page, path: str) -> None:
    page.goto(page.evaluate("location.origin") + path)
    wait_for_connection(page, "live")


def check_layout(page: Page, picture: Path) -> None:
    page.screenshot(path=picture, full_page=True)
    assert layout_faults(page) == []


def test_the_history_says_what_changed_and_the_logs_of_all_releases_are_searched(open_as: Opener, tmp_path: Path):
    with open_as("scoped", "/stacks") as page:
        expect(page.locator("[data-row]")).to_contain_text("3 · Succeeded")
        check_layout(page, tmp_path / "stacks.png")
        page.get_by_role("link", name=STACK, exact=True).click()
        newest = page.locator("[data-key=release-3]")
        expect(newest).to_contain_text("gateway-api variable V changed")
        check_layout(page, tmp_path / "history.png")
        expect(newest).to_contain_text("the files at /site changed")
        assert not re.search("sha256|[0-9a-f]{20}", page.locator("main").text_content() or "")

        page.keyboard.press("l")
        expect(page.locator(".logs-status")).to_contain_text("5,000 lines · older ones are not shown")
        expect(page.locator(".log-line").last).to_contain_text("three count")
        check_layout(page, tmp_path / "logs.png")
        page.get_by_role("button", name="Older").click()
        expect(page.locator(".log-line", has_text="one count").first).to_be_attached()

        page.locator(".logs-search").fill("NEEDLE")
        expect(page.locator(".log-line.hit")).to_have_text(
            [re.compile(f"0 needle-{v}$") for v in ("one", "two", "three")]
        )
        expect(page.locator(".log-line.context").first).to_have_text("2998")
        check_layout(page, tmp_path / "search.png")


def test_a_drain_says_that_the_database_stays_down(open_as: Opener, tmp_path: Path):
    with open_as("operator", "/nodes/w1") as page:
        page.get_by_role("button", name="Drain").click()
        expect(page.locator("#confirm-warnings")).to_contain_text(DATABASE)
        expect(page.locator("#confirm-effect")).to_contain_text("Not all of them can move")
        check_layout(page, tmp_path / "drain.png")


@pytest.mark.parametrize("role", ROLES)
def test_each_role_gets_the_actions_that_the_managers_allow_it(open_as: Opener, role: str):
    with open_as(role, "/nodes/w1") as page:
        assert page.get_by_role("button", name="Drain").is_enabled() == (role in ("admin", "operator"))
        go(page, f"/stacks/{STACK}")
        lock = page.get_by_role("button", name="Lock", exact=True)
        if role == "viewer":
            expect(lock).to_have_attribute("title", re.compile("is a viewer"))
            expect(page.locator("[data-action]:not([aria-disabled])")).to_have_count(0)
            return
        lock.click()
        page.keyboard.type("an incident\n")
        expect(page.locator("#notices")).to_contain_text(f"Locked by {role}")
        page.get_by_role("button", name="Unlock").click()
        page.locator("#confirm-submit").click()
        expect(page.locator("#notices")).to_be_hidden()


def test_a_release_is_watched_and_aborted_and_the_stack_is_rolled_back(
    developer: Developer, open_as: Opener, tmp_path: Path
):
    with open_as("scoped", f"/stacks/{STACK}") as page:
        write(developer, "four", migration_seconds=600)
        with developer.start("up") as job:
            expect(page.locator(".under-way")).to_contain_text(f"{STACK}_migrate", timeout=60_000)
            job.kill()
        check_layout(page, tmp_path / "under-way.png")
        page.get_by_role("button", name="Abort").click()
        page.locator("#confirm-submit").click()
        expect(page.locator("[data-key=release-4]")).to_contain_text("Undone", timeout=60_000)
        expect(page.locator(".under-way")).to_have_count(0)

        developer.ok("service", "update", "--detach", "--env-add", "DEBUG=1", WEB)
        expect(page.locator("#notices")).to_contain_text("changed env DEBUG")
        page.locator("[data-key=release-1]").get_by_role("button", name="Roll back").click()
        expect(page.locator("#confirm-details")).to_contain_text("variable V changed")
        expect(page.locator("#confirm-warnings")).to_contain_text("a change by hand would be overwritten")
        check_layout(page, tmp_path / "rollback.png")
        page.locator("#confirm-submit").click()
        expect(page.locator("[data-key=release-5]")).to_contain_text("Succeeded", timeout=60_000)
        check_layout(page, tmp_path / "rolled-back.png")
    assert developer.ok("service", "exec", WEB, "cat", "/site/index.html") == "one"


def test_logs_and_a_shell_through_the_loss_of_the_leader(developer: Developer, open_as: Opener, tmp_path: Path):
    cluster = developer.cluster
    (task,) = cluster.running(WEB)
    leader = cluster.leader()
    with open_as("operator", f"/tasks/{task.id}") as page:
        with page.context.expect_page() as opening:
            page.get_by_role("link", name="Open shell").click()
        terminal = opening.value
        wait_for_connection(terminal, "live")
        terminal.keyboard.type("sleep 4321\n")
        cluster.until(lambda: "4321" in cluster.pyswarm("service", "top", task.id), "the shell's job")
        counts = page.locator(".log-line", has_text="count")
        expect(counts.first).to_have_text("one count 1")

        cluster.lab.kill(leader)  # a context talks to the leader, so it also relays the shell
        expect(counts.nth(counts.count() + 50)).to_be_attached(timeout=90_000)
        shown = counts.all_text_contents()
        assert shown == [f"one count {number + 1}" for number in range(len(shown))]
        wait_for_connection(page, "live")

        expect(terminal.locator("#message")).to_contain_text("lost the connection", timeout=60_000)
        terminal.screenshot(path=tmp_path / "terminal.png")
        cluster.until(lambda: "4321" not in cluster.pyswarm("service", "top", task.id), "the shell to end", 90)
        terminal.get_by_role("button", name="New shell").click()
        wait_for_connection(terminal, "live")

        go(page, "/nodes")
        expect(page.locator("#warnings")).to_contain_text(f"{leader} is unreachable")
        check_layout(page, tmp_path / "nodes.png")
