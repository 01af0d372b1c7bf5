"""On a lab: Chromium types into a real shell through the dashboard, and the storage of all nodes is listed."""

import json
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.monitoring.dashboard import chromium, dashboard, lab_root, visit, wait_for_connection

pytestmark = pytest.mark.exhaustive


@pytest.fixture(scope="module")
def small_cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=1) as lab:
        cluster = Cluster(lab)
        flags = ("--constraint", "node.hostname==w1", "--mount", "source=shop_data,target=/data")
        command = (
            "--entrypoint",
            "sh",
            cluster.web_image("1"),
            "-c",
            "head -c 3000000 /dev/zero > /data/f; sleep 9999",
        )
        cluster.pyswarm("service", "create", "--name", "shop_db", "--stop-grace-period", "1s", *flags, *command)
        yield cluster


@pytest.mark.journey("dashboard")
def test_a_shell_in_the_browser_takes_input_is_resized_and_reports_its_exit_status(small_cluster: Cluster):
    from playwright.sync_api import expect

    task_id, root = small_cluster.running("shop_db")[0].id, lab_root(small_cluster.lab.host("m1"))
    with (
        chromium() as browser,
        dashboard("--root", root, "dashboard") as server,
        visit(browser, server) as page,
    ):
        page.goto(f"{server.origin}/terminal/{task_id}")
        page.get_by_role("button", name="Open shell").click()
        screen = page.locator(".xterm-rows")
        expect(page.locator("#title")).to_contain_text("on w1")
        page.keyboard.type("seq 100000; echo \"<b>$((6 * 7))</b>\"; wide=$(stty size | cut -d' ' -f2); echo a$wide\n")
        expect(screen).to_contain_text("<b>42</b>")
        page.evaluate("() => new Promise(requestAnimationFrame)")
        page.keyboard.type("until [ $(stty size | cut -d' ' -f2) -lt $wide ]; do :; done; echo resized$((1 + 1))\n")
        page.set_viewport_size({"width": 700, "height": 400})
        expect(screen).to_contain_text("resized2")
        page.keyboard.type("exit 7\n")
        expect(page.locator("#status")).to_contain_text("exited with status 7")

        page.get_by_role("button", name="New shell").click()
        wait_for_connection(page, "live")
        page.keyboard.type("echo again$((1 + 2)); exec sleep 4321\n")
        expect(screen).to_contain_text("again3")
        small_cluster.until(lambda: "4321" in small_cluster.pyswarm("service", "top", task_id), "the shell's sleep")
        page.goto(f"{server.origin}/terminal/nosuchtask")
        page.get_by_role("button", name="Open shell").click()
        expect(page.locator("#message")).to_contain_text("nosuchtask")
        small_cluster.until(lambda: "4321" not in small_cluster.pyswarm("service", "top", task_id), "the shell to end")


def test_the_storage_of_all_nodes_is_listed_and_a_node_that_is_down_is_named(small_cluster: Cluster):
    cluster = small_cluster

    def volumes() -> list[tuple[str, ...]]:
        rows = map(json.loads, cluster.pyswarm("volume", "ls", "--nodes", "--format", "json").splitlines())
        return [(row["Name"], row["Node"], row["Status"], row["Size"], row["Services"]) for row in rows]

    cluster.pyswarm("volume", "create", "scratch", on="m1")
    assert volumes() == [("scratch", "m1", "unused", "0B", ""), ("shop_data", "w1", "in use", "3MB", "shop_db")]
    print(cluster.pyswarm("volume", "ls", "--nodes"), cluster.pyswarm("system", "df", "--nodes"), sep="\n")
    template = ("--format", "{{.Type}} {{.TotalCount}} {{.Active}} {{.Size}} {{.Reclaimable}}")
    remote = cluster.pyswarm("system", "df", "--nodes", "--filter", "node=w1", *template)
    assert remote == cluster.pyswarm("system", "df", *template, on="w1")

    cluster.pyswarm("service", "scale", "shop_db=0")
    cluster.until(lambda: ("shop_data", "w1", "kept", "3MB", "shop_db") in volumes(), "the volume to be kept")

    cluster.lab.host("w1").kill()
    errors = cluster.refused("volume", "ls", "--nodes", on="m1")
    print(errors)
    assert "1 of 2 nodes (w1)" in errors
