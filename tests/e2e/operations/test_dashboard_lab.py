"""`pyswarm lab dashboard` with real tasks, from outside the lab's hosts: logs, a drain, and a manager's power cut."""

from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster
from lib.monitoring.dashboard import chromium, dashboard, visit, wait_for_connection
from playwright.sync_api import expect

from pyswarm.deploy.lab.lab import LABS

pytestmark = pytest.mark.exhaustive

COUNT = r"n=0; while :; do n=$((n+1)); printf 'count \033[32m%d\033[0m\n' $n; sleep 0.5; done"


@pytest.fixture
def name(cluster: Cluster) -> Iterator[str]:
    """Make the tests' lab known to `pyswarm lab`."""
    link = LABS / cluster.lab.plan.name
    LABS.mkdir(exist_ok=True)
    link.symlink_to(cluster.lab.directory)
    yield link.name
    link.unlink()


def test_the_lab_is_operated_from_a_browser(cluster: Cluster, name: str):
    placement = ("--replicas=2", "--constraint=node.role==worker", "--stop-grace-period=1s", "--no-healthcheck")
    program = ("--entrypoint=sh", cluster.web_image("1"), "-c", COUNT)
    cluster.pyswarm("service", "create", "-d", "--name=counter", *placement, *program)
    cluster.until(lambda: len(cluster.running("counter")) == 2, "the tasks to run")
    with (
        dashboard("lab", "dashboard", "--name", name) as server,
        chromium() as browser,
        visit(browser, server, "/services/counter") as page,
    ):
        assert server.greeting.startswith(f"{name} as root (admin): ")
        page.keyboard.press("l")
        numbers = page.locator(".log-line[data-origin^='counter.1@w'] .fg-2")
        expect(numbers.first).to_have_text("1")

        cluster.lab.kill("m1")  # the manager that the dashboard talks to
        expect(numbers.nth(numbers.count() + 20)).to_be_attached()
        shown = numbers.all_text_contents()
        assert shown == [str(number + 1) for number in range(len(shown))]
        wait_for_connection(page, "live")

        node = next(node for node in cluster.nodes() if node["Hostname"] == "w2")
        page.goto(f"{server.origin}/nodes/{node['ID']}")
        for action in ("drain", "activate"):
            page.locator(f"[data-action={action}]").click()
            expect(page.locator("#confirm-command")).to_contain_text(f"pyswarm lab exec --name {name} m1 pyswarm node")
            page.locator("#confirm-submit").click()
            expect(page.locator("#confirm")).to_be_hidden()
            cluster.until(lambda: [each.host for each in cluster.running("counter")] == ["w1"] * 2, "w2 to be empty")
        expect(page.locator("[data-action=drain]")).to_be_visible()
    cluster.pyswarm("service", "rm", "counter")
