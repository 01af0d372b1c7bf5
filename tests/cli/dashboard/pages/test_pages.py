"""What the pages show, checked on made-up clusters: content, limits, loading and error states, and escaping."""

import random
import re
from collections.abc import Callable, Mapping
from html.parser import HTMLParser
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message import Message
from lib.monitoring import dashboard_samples as samples
from lib.monitoring.dashboard_samples import SampleCluster
from lib.routes.route_samples import sample_routes
from lib.volumes.backup_samples import ALL_VOLUMES, TROUBLED_BACKUPS, cluster_report
from msgspec import Struct
from msgspec.structs import asdict, replace

from pyswarm.cli.dashboard.pages import Request, needs, node_map, parse_url, render
from pyswarm.cli.dashboard.records import (
    BackupsQuery,
    ClusterView,
    LastOutputQuery,
    NodeVolumes,
    NodeVolumesQuery,
    Query,
    Restarts,
    RestrictionQuery,
    Result,
    TasksQuery,
    UsageQuery,
    Viewer,
    WhyQuery,
)
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.common.validation.route_inheritance import NOBODY
from pyswarm.manager.migrations.format_7.reason_codes import with_task_codes
from pyswarm.proto.model.objects import STACK_LABEL, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.routes import RouteOptions
from pyswarm.proto.model.spec import EndpointSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import alerts_pb2, control_pb2

DOM_NODES_MAX = 10_000 - 200  # index.html has some of its own
BROKEN = samples.broken_cluster()
MARKUP = ("<evil>", '"><evil a="', "' evil='", '" evil="', "</title></svg><evil>", "`<evil>`", "\x1b[2J\u202e<evil>")
UNCHANGED = ("", STACK_LABEL, "0 3 * * *", "UTC", "HELD", "LEADER", "FOLLOWER")
"""Texts that must keep their meaning: none, a label's key, a validated schedule, and enumerations."""
ALERTS = alerts_pb2.ListAlertsResponse(
    alerts=[
        {"since": samples.NOW - 250, "state": "firing", **fields}
        for fields in (
            {"rule": "PyswarmNodeDown", "subject_kind": "node", "subject_id": list(BROKEN.view.nodes)[-1]}
            | {"subject_name": "w3", "summary": "Node w3 is not ready."},
            {"rule": "PyswarmVolumeBackupFailed", "subject_kind": "volume", "subject_name": "wiki_files"}
            | {"summary": "It failed.", "remedy": "Free some space.", "state": "pending"},
            {"rule": "PyswarmReplicasMissing", "subject_kind": "service", "subject_name": "new", "state": "pending"},
            {"rule": "PyswarmRootCAExpiring", "subject_name": "cluster", "summary": "It expires."}
            | {"command": "pyswarm ca --rotate"},
        )
    ],
    failed_deliveries=[{"destination": "mail", "attempted_at": samples.NOW - 250, "error": "refused"}],
)


class Document(HTMLParser):
    """A rendered page. `nodes` counts elements and text nodes."""

    def __init__(self, view: ClusterView, request: Request) -> None:
        super().__init__()
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.texts: list[str] = []
        self.fragments = render(view, request).fragments
        for html in self.fragments.values():
            self.feed(html)
        self.close()
        self.text, self.nodes = " ".join(" ".join(self.texts).split()), len(self.elements) + len(self.texts)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))

    def handle_data(self, data: str) -> None:
        self.texts.append(data)

    def values(self, attribute: str) -> list[str]:
        return [attributes[attribute] or "" for _, attributes in self.elements if attribute in attributes]

    def count(self, class_name: str) -> int:
        return sum(class_name in classes.split() for classes in self.values("class"))


def show(cluster: SampleCluster, url: str) -> Document:
    request = parse_url(url)
    return Document(cluster.view_for(request), request)


def test_the_overview_lists_problems_before_the_nodes() -> None:
    text = show(BROKEN, "/").text
    problems = text[text.index("Needs attention 4") : text.index("5 of 6 ready")]
    assert "Down w3 4 minutes ago heartbeat timeout" in problems
    assert f"Degraded shop_web 5/6 1 of its 6 replicas is without a suitable node: {samples.NO_ROOM}" in problems
    assert "Down shop_worker 0/2 task: non-zero exit (137): out of memory · 3 restarts in a row" in problems
    assert "shop_api" not in problems, "a rolling update is no problem"
    assert "Waiting for a node shop_web." in text


def test_the_overview_lists_alerts_instead_of_their_subjects_status() -> None:
    cluster = replace(BROKEN, alerts=ALERTS)
    text = show(cluster, "/").text
    assert "Needs attention 7" in text
    assert "Node down w3 4 minutes ago Node w3 is not ready. Why" in text
    assert "heartbeat timeout" not in text[: text.index("5 of 6 ready")]
    assert "Volume backup failed wiki_files 4 minutes ago, pending It failed. Free some space." in text
    assert "Root CA expiring cluster 4 minutes ago It expires. Run pyswarm ca --rotate ." in text
    assert "Not delivered mail delivery to destination mail failed 4 minutes ago: refused." in text
    assert "wiki_files" not in show(cluster, "/?stack=shop").text


def test_the_overview_reports_good_health_only_while_it_can_read_the_cluster() -> None:
    healthy = samples.healthy_cluster()
    assert "Nothing needs attention" in show(healthy, "/").text
    unreadable = replace(healthy, view=replace(healthy.view, outage="no quorum"))
    assert "Nothing needs attention" not in show(unreadable, "/").text


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "shown", "left_out"),
    [
        ("/?stack=ops", "ops_grafana.1", "shop_web"),
        ("/stacks", "shop locked Down shop_worker", "No stacks"),
        ("/stacks?q=down", "3 · Verifying", "ops"),
        ("/stacks/shop", "Compared with release 1: api image: another build of api:2 secret", "sha256"),
        ("/stacks/shop", "Undone service shop_api failed: it exits with status 3", "Read its logs"),
        ("/stacks/shop", "shop_api 1 of 4 running pulling its image", "No releases"),
        ("/stacks/shop", "Locked by bob 10 minutes ago, so deploys are refused: Incident 17", "ops_grafana"),
        ("/stacks/shop?tab=services", "shop_web: bob changed env DEBUG", "ops_grafana"),
        ("/services?stack=ops", "ops_grafana", "shop_web"),
        ("/services?show=problems", "shop_worker", "shop_db"),
        ("/services?q=POSTGRES", "shop_db", "shop_web"),
        ("/services?q=nothing", "No services match", "shop_web"),
        ("/services", "3/4 auto 2-10", "sha256"),
        ("/services/gone", "There is no service gone", "Scale"),
        ("/services/shop_web", "--reserve-memory 1G", "FITS"),
        ("/services/shop_db", "Roll back", "Full explanation"),
        ("/services/shop_worker?show=history", "out of memory", "No tasks"),
        ("/services/shop_web?page=9", "Go to the first page", "shop_web.1"),
        ("/services/shop_web?tab=spec", "variable PASSWORD changed", "hunter2"),
        ("/services/shop_web?tab=spec", "web:2.4.1-rc1 → registry", "swordfish"),
        ("/services/shop_web?tab=why", "resources: needs 2GiB", "With history"),
        ("/services", "out of memory · 3 restarts in a row fatal: no database", "starting fatal"),
        ("/services/shop_worker", "that ended Full logs starting fatal: no database", "Ready"),
        ("/services/shop_worker", "Restarting task: non-zero exit (137): out of memory · 3 restarts", "Waiting"),
        ("/nodes", "w1 stays down: shop_db The list is incomplete. 2 nodes", "No single node"),
        ("/nodes/m1", "3 restarts in a row fatal: no database", "Full logs"),
        ("/resources", "shop_password 2 hours ago shop_db spare 2 hours ago none", "shop_conf"),
        ("/resources?q=shop_db", "shop_password", "spare"),
        ("/resources?q=zzz", "No secrets match", "spare"),
        ("/resources?tab=configs", "shop_conf", "port 80"),
        ("/configs/c1", "Content 7B port 80", "shop_web"),
        ("/resources?tab=networks", "shop_net overlay 10.1.0.0/24 internal shop_api shop_cache", "ops_agent"),
        ("/resources?tab=images", "postgres:16 5e5e5e5e5e5e 100MB 2 hours ago w3 (down) shop_db", "rc1"),
        ("/resources?tab=images", "redis:7.4 5e5e5e5e5e5e shop_cache", "sha256"),
        ("/volumes?tab=local", "shop_data w1 in use local 2GB none shop_db", "Standby"),
        ("/volumes?tab=local", "w3 is not listed. Node w3 is down.", "incomplete"),
        ("/tasks/gone", "There is no task gone", "Open shell"),
        ("/nodes?show=problems", "10.0.0.7", "10.0.0.2"),
        ("/nodes?q=zone%3Db", "10.0.0.3", "10.0.0.2"),
        ("/nodes/m1?tab=details", "Quorum held", "With history"),
        ("/events?show=node", "DiskFull", "shop_worker"),
        ("/events?q=failed", "out of memory", "DiskFull"),
        ("/events", "image shop/web:2.4.0 → shop/web:2.4.1", "state.old"),
        ("/audit?show=refused", "bob is a viewer", "stack.deploy"),
        ("/audit?q=availability", "node.update", "stack.deploy"),
        ("/events?q=created+on+w1", "its node went down", "DiskFull"),
        ("/services?q=degraded", "shop_web", "shop_db"),
        ("/nodes?q=leader", "10.0.0.2", "10.0.0.3"),
        ("/nodes/w3", "running when its node last reported 4 minutes ago", "reported 24 minutes ago"),
        ("/search?q=redis", "shop_cache", "shop_web"),
        ("/search?q=10.0.0.5", "w1", "w2"),
        ("/search?q=zzz", "Nothing matches", "shop_web"),
        ("/elsewhere", "Page not found", "shop_web"),
    ],
)
def test_a_url_selects_what_is_shown(url: str, shown: str, left_out: str) -> None:
    text = show(BROKEN, url).text
    assert shown in text
    assert left_out not in text


def test_a_list_asks_for_the_output_of_at_most_ten_crashes() -> None:
    cluster = samples.large_cluster(3, service_count=1, replicas=30)
    restarts = {task.id: Restarts(2, ended_task_id=f"old-{task.id}") for task in cluster.tasks}
    view = replace(cluster, restarts=restarts).view_for(Request("node", "m1"))
    assert sum(isinstance(query, LastOutputQuery) for query in view.results) == 10
    view = replace(cluster, restarts=restarts).view_for(Request("service", "team0_app0"))
    assert sum(isinstance(query, LastOutputQuery) for query in view.results) == 10


def test_volumes_are_measured_only_on_request() -> None:
    assert needs(BROKEN.view, parse_url("/volumes?tab=local"))[1:] == [NodeVolumesQuery(with_sizes=False)]
    assert needs(BROKEN.view, parse_url("/volumes?tab=local&show=sizes"))[1:] == [NodeVolumesQuery(with_sizes=True)]


def test_a_closed_route_is_a_problem_with_the_remedy_of_route_ls() -> None:
    overview = sample_routes(BROKEN.view.now)
    report = overview.routes[-1]
    closed = replace(report, route=replace(report.route, options=RouteOptions(inherit="/", allow=NOBODY)))
    overview = replace(overview, routes=(closed,))
    text = show(replace(BROKEN, routes=overview), "/routes?show=problems").text
    assert "Not serving" in text
    assert "is closed, because it cannot inherit from" in text
    assert "its own basic_auth and allow" in text


def test_long_lists_of_volumes_and_of_missing_nodes_are_cut() -> None:
    rows = tuple({**BROKEN.node_volumes.rows[0], "Name": f"v{number}"} for number in range(3000))
    cluster = replace(BROKEN, node_volumes=NodeVolumes(rows, BROKEN.node_volumes.failures * 300))
    page = show(cluster, "/volumes?tab=local&page=2")
    assert ("201 to 400 of 3,000" in page.text, "v200" in page.texts, "It lacks 300 nodes" in page.text) == (True,) * 3
    assert page.nodes <= DOM_NODES_MAX
    assert "No local volumes" in show(replace(BROKEN, node_volumes=NodeVolumes()), "/volumes?tab=local").text


def test_a_node_that_is_down_may_have_local_volumes() -> None:
    cluster = replace(BROKEN, node_volumes=NodeVolumes((), BROKEN.node_volumes.failures))
    assert "No local volumes on the other nodes" in show(cluster, "/volumes?tab=local").text


def test_a_viewer_is_told_why_a_config_has_no_content() -> None:
    text = show(replace(BROKEN, view=replace(BROKEN.view, viewer=Viewer("bob", UserRole.VIEWER))), "/configs/c1").text
    assert ("Only operators and admins" in text, "port 80" in text) == (True, False)


def test_backup_problems_are_on_the_volumes_page() -> None:
    cluster = replace(samples.healthy_cluster(), backups=TROUBLED_BACKUPS)
    page = show(cluster, "/volumes").text
    assert "shop_data w1 Backed up 9 hours ago offsite 1 (2MB)" in page
    assert "offsite Backup failed 3 days ago access denied" in page
    assert "shop_data" not in show(cluster, "/volumes?show=problems").text
    assert "No volume has backups" in show(BROKEN, "/volumes?tab=managed").text


def test_the_volumes_page_opens_with_the_local_volumes_if_none_is_managed() -> None:
    page = show(BROKEN, "/volumes")
    assert "shop_data w1 in use local 2GB none shop_db" in page.text
    assert {"/volumes?tab=managed", "/volumes?tab=local"} <= set(page.values("href"))
    assert "No volume has backups" in show(BROKEN, "/volumes?show=problems").text


def test_the_volumes_page_asks_no_node_before_it_shows_the_local_volumes() -> None:
    loading, managed = BROKEN.view, replace(BROKEN, backups=ALL_VOLUMES).view_for(Request("volumes"))
    assert needs(loading, Request("volumes")) == needs(managed, Request("volumes")) == [BackupsQuery()]


def test_a_route_whose_port_is_not_served_is_a_problem() -> None:
    cluster = samples.healthy_cluster()
    overview = sample_routes(cluster.view.now)
    reports = tuple(
        replace(each, port_problem="nothing listens on 8000", port_remedy="Fix it.") for each in overview.routes
    )
    text = show(replace(cluster, routes=replace(overview, routes=reports)), "/routes?show=problems").text
    assert re.search(r"shop.example shop_web:8000 Not serving .*?Valid .*? nothing listens on 8000. Fix it.", text)


def test_routes_show_their_expiry() -> None:
    cluster = samples.healthy_cluster()
    assert "No routes" in show(cluster, "/routes").text
    cluster = replace(cluster, routes=sample_routes(cluster.view.now))
    page = show(cluster, "/routes")
    assert re.search(r"shop.example shop_web:8000 200 6 <25ms Valid \d{4}-\d\d-\d\d \(in 2 months\) ACME", page.text)
    assert "https://shop.example/api" in page.values("href")
    assert not [url for url in page.values("href") if "*" in url]
    assert "shop.example" not in show(cluster, "/routes?show=problems").text

    row = next(iter(cluster.view.services.values()))
    spec = replace(row.service.spec, endpoint_spec=EndpointSpec(routes=(cluster.routes.routes[-1].route,)))
    services = {**cluster.view.services, row.service.id: replace(row, service=replace(row.service, spec=spec))}
    cluster = replace(cluster, view=replace(cluster.view, services=services))
    assert "https://shop.example/api" in show(cluster, "/services").values("href")


def test_cluster_volumes_show_their_usage_standby_and_worst_problem() -> None:
    cluster = replace(samples.healthy_cluster(), backups=ALL_VOLUMES)
    assert "orders w1 In use 12GiB / 50GiB w2, 41s old" in show(cluster, "/volumes").text
    problems = show(cluster, "/volumes?show=problems").text
    assert ("mail w1 Unavailable" in problems, "orders" in problems) == (True, False)


@pytest.mark.parametrize("state", ["in sync", "catching up", "one copy only"])
def test_a_synchronous_standby_shows_its_state(state: str) -> None:
    report = cluster_report("pg", "in use", standby_node_name="w2", sync_state=state)
    cluster = replace(samples.healthy_cluster(), backups=BackupOverview((report,)))
    assert f"w2, {state}" in show(cluster, "/volumes").text


def test_a_failed_task_shows_its_exit_code_and_offers_no_shell() -> None:
    page = show(BROKEN, f"/tasks/{BROKEN.tasks[-1].id}")
    assert "Exit code 137 (out of memory)" in page.text
    assert "The task is not running." in page.values("title")
    assert not [url for url in page.values("href") if url.startswith("/terminal")]


@pytest.mark.long
@pytest.mark.parametrize("field", ["err", "message"])
def test_a_command_in_the_status_of_a_task_is_shown_as_code(field: str) -> None:
    text = "waiting; run `pyswarm why db`"
    reason = ReasonCode.WAITING.of(what=text) if field == "message" else None
    status = TaskStatus(TaskState.STARTING, reason=reason, **{field: f"starting: {text}"})
    task = replace(BROKEN.tasks[0], status=status)
    cluster = replace(BROKEN, tasks=(task, *BROKEN.tasks[1:]))
    for url in (f"/nodes/{task.node_id}", f"/tasks/{task.id}"):
        assert "pyswarm why db" in show(cluster, url).texts


@pytest.mark.parametrize(
    ("status", "summary"),
    [
        (TaskStatus(TaskState.STARTING, message="starting: waiting; last output: db: refused"), "waiting"),
        (TaskStatus(TaskState.STARTING, err="its health check fails: db: refused"), "its health check fails"),
        (TaskStatus(TaskState.RUNNING, message="not ready: db: refused", is_shut=True), "not ready"),
        (TaskStatus(TaskState.FAILED, err="task: unhealthy container: db: refused"), "task: unhealthy container"),
    ],
)
def test_the_output_of_a_failing_check_has_its_own_card(status: TaskStatus, summary: str) -> None:
    task = with_task_codes(replace(BROKEN.tasks[0], status=status))
    page = show(replace(BROKEN, tasks=(task, *BROKEN.tasks[1:])), f"/tasks/{task.id}")
    assert "Output of the last failed check db: refused" in page.text
    assert (page.text.count("db: refused"), summary in page.texts) == (1, True)
    assert "failed check" not in show(BROKEN, f"/tasks/{BROKEN.tasks[-1].id}").text


@pytest.mark.long
@pytest.mark.parametrize("path", ["/services/shop_db", "/nodes/m1"])
def test_charts_belong_to_the_first_tab_so_that_the_others_need_no_scrolling(path: str) -> None:
    sections = list(show(BROKEN, path).fragments)
    assert sections.index("tabs") < sections.index("charts")
    assert (show(BROKEN, path).count("plot"), show(BROKEN, f"{path}?tab=why").count("plot")) == (3, 0)


def test_a_viewer_gets_disabled_actions_and_does_not_ask_for_the_audit_log() -> None:
    cluster = replace(BROKEN, view=replace(BROKEN.view, viewer=Viewer("bob", UserRole.VIEWER)))
    page = show(cluster, "/services/shop_db")
    assert page.values("aria-disabled") == ["true"] * len(page.values("data-action")) != []
    assert "s" not in page.values("data-shortcut")
    assert "s" in show(BROKEN, "/services/shop_db").values("data-shortcut")
    assert needs(cluster.view, Request("audit")) == []
    assert "Only admins can read the audit log" in show(cluster, "/audit").text


def test_search_asks_the_managers_only_for_what_could_be_a_task() -> None:
    assert needs(BROKEN.view, Request("search", query="shop_w")) == []
    assert needs(BROKEN.view, Request("search", query="shop_web.2")) == [WhyQuery("shop_web.2")]
    cluster = replace(BROKEN, explanation=control_pb2.Explanation(kind="task", id="abc", name="shop_web.2"))
    assert "/tasks/abc" in show(cluster, "/search?q=shop_web.2").values("href")


def test_a_missing_sample_is_not_shown_as_zero() -> None:
    page = show(BROKEN, "/nodes?q=w3")
    assert page.values("aria-label").count("No sample: the node is not ready") == 3
    assert "0%" not in page.text


def test_usage_that_cannot_be_refreshed_is_not_shown_as_current() -> None:
    view, query = BROKEN.view_for(Request("nodes")), UsageQuery(with_nodes=True)
    stale = replace(view, results={**view.results, query: Result(view.result(query).value, "no leader")})
    text = Document(stale, Request("nodes")).text
    assert "Could not load resource usage. No leader" in text
    assert "%" not in text


@pytest.mark.long
@pytest.mark.parametrize("cluster", [BROKEN, samples.empty_cluster()], ids=["broken", "empty"])
def test_every_page_reads_only_what_it_asks_for_and_renders_while_that_loads_or_fails(cluster: SampleCluster) -> None:
    class Strict(dict[Query[Any], Result[Any]]):
        def get(self, query: Query[Any]) -> Result[Any] | None:  # type: ignore[override]
            return self[query]

    for request in cluster.requests():
        view = cluster.view_for(request)
        page = Document(replace(view, results=Strict(view.results)), request)
        assert page.count("loading") == 0
        ids = page.values("id")
        assert len(set(ids)) == len(ids)
        assert set(page.fragments) - {"app"} <= set(ids)
        assert not page.values("style")
        assert "Could not" not in Document(cluster.view, request).text
        # Without a restriction's answer the buttons stay enabled, and the managers refuse the action itself.
        if any(not isinstance(query, WhyQuery | RestrictionQuery | LastOutputQuery) for query in view.results):
            failed = replace(view, results=dict.fromkeys(view.results, Result(error="no leader")))
            assert "No leader" in Document(failed, request).text, request


def test_a_page_at_rest_does_not_change_from_second_to_second() -> None:
    for request in (Request("overview"), Request("service", "shop_web"), Request("events")):
        view = BROKEN.view_for(request)
        assert render(replace(view, now=view.now + 1), request) == render(replace(view, now=view.now + 2), request)


@pytest.mark.long
def test_lists_are_paged_at_200_rows() -> None:
    cluster = samples.large_cluster(230, service_count=1, replicas=230)
    for url in ("/nodes", "/services/team0_app0"):
        first, second = show(cluster, url), show(cluster, f"{url}?page=2")
        assert "1 to 200 of 230" in first.text
        assert "201 to 230 of 230" in second.text
        assert len(first.values("data-row")) - len(second.values("data-row")) == 170
        assert first.nodes <= DOM_NODES_MAX


@pytest.mark.long
def test_nodes_become_cells_above_100() -> None:
    most = show(samples.large_cluster(100, service_count=20, replicas=node_map.CHIPS_MAX // 20), "/")
    assert (most.count("node"), most.count("chip")) == (100, node_map.CHIPS_MAX)
    assert most.nodes <= DOM_NODES_MAX
    more = samples.large_cluster(101, service_count=1, replicas=1)
    assert show(more, "/").count("node") == 0
    assert {f"/nodes/{id}" for id in more.view.nodes} <= set(show(more, "/").values("href"))
    assert not [query for query in needs(more.view, Request()) if isinstance(query, TasksQuery)]


@pytest.mark.long
def test_no_page_exceeds_the_dom_limit_with_5000_nodes_and_150000_tasks() -> None:
    cluster = samples.large_cluster(5000, service_count=2000, replicas=75)
    cluster = replace(
        cluster, events=cluster.events * 125, audit=replace(cluster.audit, records=cluster.audit.records * 333)
    )
    sizes = {request.url: Document(cluster.view_for(request), request).nodes for request in cluster.requests()}
    assert 5000 < sizes["/"] <= max(sizes.values()) <= DOM_NODES_MAX, sizes


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_markup_in_any_field_stays_text(seed: int) -> None:
    """Seed 0 puts markup into every text. The others leave some alone, so that pages still recognize their keywords."""

    def with_markup(text: str) -> str:
        rng = random.Random(f"{seed} {text}")
        return text if seed and rng.random() < 0.4 else rng.choice(MARKUP) + text

    troubled = replace(BROKEN, alerts=ALERTS, backups=TROUBLED_BACKUPS, routes=sample_routes(BROKEN.view.now))
    cluster = _map_texts(troubled, with_markup)
    cluster = replace(
        cluster, revisions={task.revision_id: next(iter(cluster.revisions.values())) for task in cluster.tasks}
    )
    cluster = replace(cluster, view=replace(cluster.view, warnings=MARKUP))
    filters = [Request(page, stack=text, show=text, query=text) for page in ("services", "search") for text in MARKUP]
    pages = [Document(cluster.view_for(request), request) for request in cluster.requests() + filters]
    pages.append(
        Document(replace(cluster.view, results={UsageQuery(with_nodes=True): Result(error=MARKUP[0])}), Request())
    )
    for page in pages:
        assert not [element for element in page.elements if "evil" in " ".join([element[0], *element[1]])]
        assert not re.search("[\x1b\u202e]", "".join(page.fragments.values()))
        starts = ("/", "https://" if "proxy" in page.fragments else "http://10.0.")  # the page of routes links to them
        assert all(url.startswith(starts) and not url.startswith("//") for url in page.values("href"))
    assert sum("<evil" in page.text for page in pages) > len(pages) / 2


def _map_texts(value: Any, change: Callable[[str], str], *, keeps_keys: bool = False) -> Any:
    """Return a copy with every text changed, at any depth."""
    if isinstance(value, str):
        return value if value in UNCHANGED else change(value)
    if isinstance(value, bytes):
        return change(value.decode()).encode()
    if isinstance(value, Message):
        return ParseDict(
            _map_texts(MessageToDict(value), lambda text: text if text.isdigit() else change(text), keeps_keys=True),
            type(value)(),
        )
    if isinstance(value, Struct):
        return replace(value, **{name: _map_texts(item, change) for name, item in asdict(value).items()})
    if isinstance(value, Mapping):
        return {
            key if keeps_keys or "NodeID" in value else _map_texts(key, change): _map_texts(
                item, change, keeps_keys=keeps_keys
            )
            for key, item in value.items()
        }
    if isinstance(value, tuple | list):
        return type(value)(_map_texts(item, change, keeps_keys=keeps_keys) for item in value)
    return value


def test_any_url_parses_and_its_request_survives_a_round_trip() -> None:
    rng = random.Random(0)
    words = (
        "/",
        "/",
        "services",
        "nodes",
        "tasks",
        "?",
        "&",
        "q=",
        "page=",
        "tab=",
        "2",
        "9" * 30,
        "²",
        "%",
        "%2F",
        "é",
        " ",
    )
    for _ in range(2000):
        request = parse_url("".join(rng.choices(words, k=rng.randrange(9))))
        assert parse_url(request.url) == request
    assert parse_url("/services/a%2Fb?tab=logs&page=3") == Request("service", "a/b", "logs", page_number=3)
