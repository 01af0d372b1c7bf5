"""The dashboard in Chromium. `visit` fails a test on any script error, CSP violation or request to another origin.

tests/e2e/operations/dashboard_*.py add every role, a lab with real tasks, and a cluster of 5,000 nodes.
"""

import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.managers.access_api import in_stack, label_of
from lib.managers.still_cluster import StillCluster, running, still_cluster
from lib.monitoring import dashboard_samples as samples
from lib.monitoring.dashboard import (
    Dashboard,
    chromium,
    dashboard,
    dom_nodes,
    layout_faults,
    visit,
    wait_for_connection,
)
from lib.routes.route_samples import sample_routes
from lib.specs.builders import a_node, a_revision, a_service, a_task
from lib.volumes.backup_samples import ALL_VOLUMES
from msgspec.structs import replace

from pyswarm.cli.dashboard import pages
from pyswarm.proto.model.objects import Config, UpdateStatus
from pyswarm.proto.model.spec import ConfigSpec, ContainerSpec
from pyswarm.proto.model.states import TaskState, UpdateState
from pyswarm.proto.v1.logs_pb2 import LogMessage

pytestmark = pytest.mark.long

MARKUP = '"\'><xss-probe a="</title></svg></script><img src=//other.test/x onerror=alert(1)>'
SHOW_WITH_LONG_NAMES = """(fragments) => {
    for (const [id, html] of fragments) document.getElementById(id).innerHTML = html;
    const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
    const lengthen = (name) => name.padEnd(60, "longname");
    const names = /\\b(shop|ops|wiki)\\w*|\\b([mw][1-3]|alice|offsite|orders)\\b/g;
    while (texts.nextNode()) texts.currentNode.data = texts.currentNode.data.replace(names, lengthen);
}"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[StillCluster]:
    with still_cluster(*running(["shop_web", "shop_db"], replicas=3, nodes=3)) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def server(cluster: StillCluster) -> Iterator[Dashboard]:
    with dashboard("--root", cluster.paths.root, "dashboard") as server:
        yield server


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def tab(browser: Any, server: Dashboard) -> Iterator[Any]:
    with visit(browser, server) as page:
        yield page


@pytest.fixture
def expect() -> Any:
    from playwright.sync_api import expect

    return expect


def go(tab: Any, server: Dashboard, path: str) -> None:
    tab.goto(server.origin + path)
    wait_for_connection(tab, "live")


def test_the_search_field_shrinks_before_the_names_beside_it(browser: Any, server: Dashboard, expect: Any):
    with visit(browser, server, viewport={"width": 1180, "height": 700}) as page:
        expect(page.locator(".viewer")).to_contain_text("admin")
        page.locator(".brand span").evaluate("name => { name.textContent = 'production' }")
        for selector in (".brand span", ".viewer"):
            assert page.locator(selector).evaluate("name => name.scrollWidth <= name.clientWidth"), selector


def test_a_link_admits_one_browser_and_leaves_no_key_or_cookie(browser: Any, server: Dashboard, expect: Any):
    link = server.link()
    with browser.new_context() as first, browser.new_context() as second:
        admitted, refused = first.new_page(), second.new_page()
        admitted.goto(link)
        wait_for_connection(admitted, "live")
        assert (admitted.url, first.cookies()) == (f"{server.origin}/", [])
        refused.goto(link)
        expect(refused.locator("#banner")).to_contain_text("has been used")
        assert refused.locator("#app").inner_text() == ""
        refused.goto(server.link())  # only the fragment differs, so this is no reload
        wait_for_connection(refused, "live")


def test_updates_keep_focus_and_selection(cluster: StillCluster, server: Dashboard, tab: Any, expect: Any):
    go(tab, server, "/nodes")
    tab.keyboard.press("j")
    tab.keyboard.press("j")
    tab.evaluate("getSelection().selectAllChildren(document.activeElement)")
    before = tab.evaluate("[document.activeElement.href, getSelection().toString()]")
    assert "w2" in before[1]
    cluster.create(a_node("a-first-row"))
    expect(tab.locator("[data-row]").first).to_contain_text("a-first-row")
    assert tab.evaluate("[document.activeElement.href, getSelection().toString()]") == before
    tab.keyboard.press("Enter")
    expect(tab.locator("[data-action=drain]")).to_have_attribute("data-target", "w2")
    assert tab.url == before[0]
    tab.go_back()
    expect(tab.locator("[data-row]").first).to_contain_text("a-first-row")


def test_an_action_is_confirmed_for_the_plan_in_its_dialog(
    cluster: StillCluster, server: Dashboard, tab: Any, expect: Any
):
    go(tab, server, "/services/shop_db")
    tab.locator("[data-action=scale]").press("Enter")
    tab.keyboard.type("7")
    expect(tab.locator("#confirm-question")).to_contain_text("on cluster cluster1")
    expect(tab.locator("#confirm-command")).to_contain_text("service scale shop_db=7")
    expect(tab.locator("#confirm-effect")).to_contain_text("until 7 run")
    cluster.change("service", "shop_db", spec=in_stack("shop_db", replicas=4))
    expect(tab.locator("[data-action=scale]")).to_have_attribute("data-number", "4")
    tab.keyboard.press("Enter")
    expect(tab.locator("#confirm-error")).to_contain_text("has changed since")
    assert cluster.service("shop_db").spec.mode.replicated.replicas == 4

    tab.keyboard.press("Escape")
    tab.keyboard.press("Enter")  # the focus is back on the button
    tab.keyboard.type("7\n")
    expect(tab.locator("#toast")).to_have_text("Scaling shop_db to 7.")
    assert cluster.service("shop_db").spec.mode.replicated.replicas == 7


def test_logs_can_be_paused_and_searched_and_keep_5000_lines(
    cluster: StillCluster, server: Dashboard, tab: Any, expect: Any, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(cluster, "stored_logs", [LogMessage(task_id="shop_web-1", timestamp=1, data=b"first")])
    go(tab, server, "/services/shop_web?tab=logs")
    status, lines = tab.locator(".logs-status"), tab.locator(".log-line")
    expect(status).to_have_text("1 line")
    cluster.log("shop_web-1", b"\n".join(b"\x1b[32mline \x1b[1m%d" % number for number in range(5200)))
    expect(status).to_have_text("5,000 lines · older ones are not shown")
    assert (lines.first.text_content(), lines.last.locator(".bold.fg-2").text_content()) == ("line 200", "5199")
    assert dom_nodes(tab) <= 10_000

    tab.locator(".logs-pause").click()
    cluster.log("shop_web-2", f"needle {MARKUP}".encode())
    expect(status).to_contain_text("paused, 1 new")
    assert lines.last.text_content() == "line 5199"

    cluster.stored_logs = [LogMessage(task_id="shop_web-2", timestamp=2, data=f"needle {MARKUP}".encode())]
    tab.keyboard.type("/NEEDLE")
    expect(tab.locator(".log-line.hit")).to_have_text(f"needle {MARKUP}")
    expect(tab.locator(".mark")).to_have_text("needle")
    expect(status).to_have_text("1 hit")

    with tab.expect_download() as saving:
        tab.get_by_role("button", name="Download").click()
    assert saving.value.suggested_filename == "shop_web.log"
    assert re.fullmatch(rf"\S+Z shop_web.2@w2 \| needle {re.escape(MARKUP)}\n", saving.value.path().read_text())


def test_logs_keep_their_lines_over_a_new_connection_and_say_what_is_missing(
    cluster: StillCluster, server: Dashboard, browser: Any, expect: Any
):
    def stored(timestamp: float, data: bytes) -> LogMessage:
        return LogMessage(task_id="shop_web-1", timestamp=timestamp, stream="stdout", data=data)

    cluster.stored_logs = [stored(1, b"lost with its node"), stored(2, b"twice\ntwice")]
    try:
        with visit(browser, server, "/services/shop_web?tab=logs") as page:
            expect(page.locator(".log-line")).to_have_count(3)
            gap = LogMessage(note="node w3 is down")
            cluster.stored_logs = [gap, stored(2, b"twice\ntwice"), stored(3, b"meanwhile")]
            # The script takes a minute's silence for a lost connection. A message may just arrive, so time runs on.
            page.evaluate("() => { const now = Date.now; window.skipped = 0; Date.now = () => now() + skipped }")
            with page.expect_websocket():
                page.evaluate("() => { window.skipping = setInterval(() => (skipped += 60000), 100) }")
            page.evaluate("clearInterval(skipping)")
            expect(page.locator(".log-line")).to_have_text(["lost with its node", "twice", "twice", "meanwhile"])
            expect(page.locator(".logs-gaps")).to_have_text("node w3 is down")
    finally:
        cluster.stored_logs = []


def test_names_of_60_characters_are_whole_and_readable_on_every_page(browser: Any):
    routes = sample_routes(samples.NOW)
    cluster = replace(samples.broken_cluster(), routes=routes, backups=ALL_VOLUMES)
    faults = []
    with browser.new_context() as context:
        page = context.new_page()
        page.set_content("<!doctype html><body data-connection=live><div id=app></div>")
        page.add_style_tag(path=Path(pages.__file__).parents[1] / "static/dashboard.css")
        requests = {(request.page, request.tab): request for request in cluster.requests()}.values()
        for width in (1120, 375):  # the narrowest with tables, and a phone
            page.set_viewport_size({"width": width, "height": 800})
            for request in requests:
                fragments = pages.render(cluster.view_for(request), request).fragments
                page.evaluate(SHOW_WITH_LONG_NAMES, list(fragments.items()))
                faults += [(request.url, width, fault) for fault in layout_faults(page)[:3]]
    assert not faults, "\n".join(map(str, faults))


def test_the_place_in_a_long_list_survives_a_reload_and_back(
    cluster: StillCluster, server: Dashboard, tab: Any, expect: Any
):
    cluster.create(*(a_node(f"many{number}") for number in range(120)))
    go(tab, server, "/events?show=node")
    # The list grows at its top until the newest event has arrived.
    expect(tab.get_by_role("link", name="many119", exact=True)).to_be_visible()
    link = tab.get_by_role("link", name="many20", exact=True)
    link.scroll_into_view_if_needed()
    tab.reload()
    expect(link).to_be_in_viewport()
    link.click()
    expect(tab.locator("h1")).to_have_text("many20")
    tab.go_back()
    expect(link).to_be_in_viewport()


def test_markup_in_any_field_stays_text(cluster: StillCluster, server: Dashboard, tab: Any, expect: Any):
    labels = {MARKUP: MARKUP}
    node = a_node("evil", hostname=MARKUP, labels=labels, engine_labels=labels, addr=MARKUP)
    container = ContainerSpec(MARKUP, command=(MARKUP,), env=(f"A={MARKUP}",), labels=labels)
    spec = replace(in_stack("evil_web", container=container), labels=labels | label_of(f"{MARKUP}_"))
    status = UpdateStatus(UpdateState.PAUSED, message=MARKUP)
    service = replace(a_service("evil_web", spec=spec), previous_spec=in_stack("evil_web"), update_status=status)
    task = replace(a_task("evil-1", service=service, node=node, state=TaskState.FAILED, err=MARKUP), why=MARKUP)
    cluster.create(replace(node, status=replace(node.status, message=MARKUP)), service, a_revision(service), task)
    tabs = [f"/services/evil_web?tab={name}" for name in ("tasks", "events", "spec")]
    for path in ("/", "/services", *tabs, "/tasks/evil-1", "/nodes", "/nodes/evil", "/events", f"/search?q={MARKUP}"):
        go(tab, server, path)
        expect(tab.locator("#app")).to_contain_text("<xss-probe")
        assert tab.locator("xss-probe, img:not([src^='/static/']), [onerror], #app script").count() == 0, path

    cluster.create(Config("c1", spec=ConfigSpec("evil_conf", data=MARKUP.encode())))
    go(tab, server, "/resources?tab=configs")
    tab.get_by_role("link", name="evil_conf").click()
    expect(tab.locator(".output")).to_have_text(MARKUP)
    go(tab, server, "/services/evil_web")
    tab.locator("[data-action=rollback]").click()
    expect(tab.locator("#confirm-details")).to_contain_text("<xss-probe")
    expect(tab.locator("#confirm-details li", has_text="variable")).to_have_text("variable A removed")
    assert tab.locator("xss-probe").count() == 0


def test_a_shell_starts_only_from_the_dashboards_own_buttons(server: Dashboard, browser: Any, expect: Any):
    """This cluster has no relay, so each attempt to start a shell ends with an error."""
    url, other_site = f"{server.origin}/terminal/shop_web-1", f"http://localhost:{server.port}/elsewhere"
    with browser.new_context() as context:
        context.route(other_site, lambda route: route.fulfill(content_type="text/html", body=f"<a href={url}>x</a>"))
        page, sockets = context.new_page(), []
        page.goto(server.link("/tasks/shop_web-1"))
        with context.expect_page() as opening:
            page.get_by_role("link", name="Open shell").click()
        page = opening.value
        wait_for_connection(page, "ended")

        page.on("websocket", lambda socket: sockets.append(socket.url))
        page.reload()
        wait_for_connection(page, "idle")
        page.goto(other_site)
        page.get_by_role("link").click()
        wait_for_connection(page, "idle")
        page.goto(server.link("/terminal/shop_web-2"))  # as from a bookmark or a mail program
        wait_for_connection(page, "idle")
        expect(page.locator("#title")).to_have_text("Task shop_web-2")
        assert sockets == []

        for name in ("Open shell", "New shell"):
            page.get_by_role("button", name=name).click()
            wait_for_connection(page, "ended")
            expect(page.locator("#message")).to_contain_text("does not serve the method")
        assert len(sockets) == 2


def test_the_page_is_greyed_while_it_is_not_live_and_resumes(
    cluster: StillCluster, server: Dashboard, browser: Any, expect: Any
):
    with visit(browser, server, "/nodes") as page:
        cluster.consensus.lose_quorum()
        try:
            wait_for_connection(page, "stale")
            expect(page.locator("#banner")).to_contain_text("no quorum")
        finally:
            cluster.consensus.regain_quorum()
        wait_for_connection(page, "live")

        server.process.send_signal(signal.SIGSTOP)  # like a broken tunnel: nothing arrives, and nothing is closed
        try:
            page.evaluate("() => { const now = Date.now; Date.now = () => now() + 60000 }")
            wait_for_connection(page, "lost")
            expect(page.locator("#banner")).to_contain_text("s old.")
            expect(page.locator("main")).to_have_css("filter", re.compile("grayscale"))
            cluster.create(a_node("meanwhile"))
        finally:
            server.process.send_signal(signal.SIGCONT)
        expect(page.locator("#app")).to_contain_text("meanwhile")
        expect(page.locator("#banner")).to_be_hidden()
