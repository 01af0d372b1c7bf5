"""Two tabs: the volumes that the managers have records of, with the backup targets, and the nodes' local volumes."""

from typing import Any, Final

import htpy as h

from pyswarm.cli.dashboard.pages import components as ui
from pyswarm.cli.dashboard.pages.components import Column, Content, Entry
from pyswarm.cli.dashboard.pages.figures import age
from pyswarm.cli.dashboard.pages.status import Status, Tone
from pyswarm.cli.dashboard.pages.urls import Request, node_url
from pyswarm.cli.dashboard.records import PAGE_ROWS, BackupsQuery, ClusterView, NodeVolumes, NodeVolumesQuery, Query
from pyswarm.cli.view.node_storage import with_managed_volumes
from pyswarm.cli.view.volumes.backup_problems import BackupOverview, cluster_volume_problems
from pyswarm.cli.view.volumes.cluster_volumes import standby_summary, state_summary, usage_summary
from pyswarm.cli.view.volumes.managed_volumes import VolumeReport, activity, last_backup_at
from pyswarm.cli.view.volumes.retained_copies import old_copy_warnings
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import natural_key, plural, size
from pyswarm.proto.model.volumes import BackupTarget

_TABS: Final = ("managed", "local")
_FAILURES_SHOWN: Final = 5
_LOCAL_COLUMNS: Final = (
    Column("Volume", "name"),
    *(Column(heading, "labeled") for heading in ("Node", "Status", "Driver", "Size", "Backup", "Services")),
)
_VOLUME_COLUMNS: Final = (
    Column("Volume", "name"),
    Column("Node", "labeled"),
    Column("Status", "nowrap"),
    Column("Used", "labeled"),
    Column("Standby", "labeled"),
    Column("Last backup", "labeled"),
    Column("Target", "labeled"),
    Column("Saved copies", "labeled"),
    Column("Details", "wide muted"),
)
_TARGET_COLUMNS: Final = (
    Column("Target", "name"),
    Column("Status", "nowrap"),
    Column("Last backup of the cluster", "labeled"),
    Column("Details", "wide muted"),
)
_STATES: Final[dict[str, tuple[Tone, str]]] = {
    "none": ("idle", "No schedule"),
    "pending": ("busy", "Backup pending"),
    "ok": ("ok", "Backed up"),
    "overdue": ("warn", "Backup overdue"),
    "paused": ("warn", "Backups paused"),
    "failed": ("bad", "Backup failed"),
    "lost": ("bad", "Node lost"),
    "unavailable": ("bad", "Unavailable"),
    "conflict": ("bad", "Conflict"),
    "pool": ("bad", "Storage error"),
    "standby": ("warn", "Standby overdue"),
    "limit": ("warn", "Almost full"),
    "space": ("warn", "Pool almost full"),
    "snapshot": ("warn", "No recent snapshot"),
    "diverged": ("warn", "Saved data differs"),
}


def needs(view: ClusterView, request: Request) -> list[Query[Any]]:
    queries: list[Query[Any]] = [BackupsQuery()]
    if _current_tab(view, request) == "local":
        queries.append(NodeVolumesQuery(request.show == "sizes"))
    return queries


def content(view: ClusterView, request: Request) -> Content:
    if _current_tab(view, request) == "local":
        return _local_content(view, request)
    result = view.result(BackupsQuery())
    tools = [ui.choices(request, {"": "All", "problems": "Problems"}), ui.text_filter(request, "Filter volumes")]
    targets = result.value.targets[:PAGE_ROWS] if result.value else ()
    target_table = ui.table(_TARGET_COLUMNS, [_target_row(target, view.now) for target in targets])
    sections = {
        "heading": ui.heading("Volumes", tools=tools),
        "tabs": ui.tabs(request, "managed", _TABS, is_first_default=False),
        "warnings": ui.warnings(old_copy_warnings(result.value.volumes if result.value else (), now=view.now)),
        "list": ui.card(None, ui.loaded(result, "the volumes", lambda overview: _volumes(view, request, overview))),
        "targets": ui.card("Backup targets", target_table) if targets else None,
        "footnote": h.p(".footnote")[
            "Cluster volumes, and local volumes that have been backed up or moved. The others are under Local."
        ],
    }
    return Content("Volumes", sections)


def backup_status(state: str, detail: str = "") -> Status:
    """Convert the state of a `VolumeReport` or a `BackupProblem` to a status."""
    return Status(*_STATES.get(state, ("idle", state)), detail)


def _current_tab(view: ClusterView, request: Request) -> str:
    """Unless the URL chooses a tab, show the local volumes when there are no managed ones."""
    if request.tab in _TABS:
        return request.tab
    overview = view.result(BackupsQuery()).value
    has_no_managed_volumes = overview is not None and not overview.volumes
    # Only the managed tab has problems, including those of backup targets.
    return "local" if has_no_managed_volumes and request.show != "problems" else "managed"


def _local_content(view: ClusterView, request: Request) -> Content:
    query = NodeVolumesQuery(request.show == "sizes")
    tools = [ui.choices(request, {"": "List", "sizes": "Measure sizes"}), ui.text_filter(request, "Filter volumes")]
    body = ui.loaded(view.result(query), "the nodes' volumes", lambda volumes: _local_volumes(view, request, volumes))
    note = "Measuring reads every directory of every volume, so it is repeated only every 10 minutes."
    sections = {
        "heading": ui.heading("Volumes", tools=tools),
        "tabs": ui.tabs(request, "local", _TABS, is_first_default=False),
        "list": ui.card(None, body),
        "footnote": h.p(".footnote")[note],
    }
    return Content("Local volumes", sections)


def _local_volumes(view: ClusterView, request: Request, volumes: NodeVolumes) -> h.Node:
    failures = [ui.failure(f"{node} is not listed.", error) for node, error in volumes.failures[:_FAILURES_SHOWN]]
    if len(volumes.failures) > _FAILURES_SHOWN:
        failures.append(ui.failure("The list is incomplete.", f"It lacks {plural(len(volumes.failures), 'node')}."))
    backups = view.result(BackupsQuery())
    local_reports = [report for report in (backups.value or BackupOverview()).volumes if not report.volume.cluster]
    node_names = {id: node_name(node) for id, node in view.nodes.items()}
    rows = with_managed_volumes(list(volumes.rows), local_reports, node_names, Filters(), now=view.now)
    no_backup = "" if backups.value is None else "none"
    entries = (
        Entry(
            f"{row['NodeID']} {row['Name']}",
            row["Name"],
            (
                row["Node"],
                row["Status"],
                row["Driver"],
                "" if row["SizeBytes"] is None else row["Size"],
                row["Backup"] or no_backup,
            ),
            row["Services"].split(",") if row["Services"] else (),
        )
        for row in rows
    )
    noun = "local volumes on the other nodes" if failures else "local volumes"
    return [
        failures,
        ui.failure("Could not load the backups.", backups.error),
        ui.listing(request, noun, _LOCAL_COLUMNS, entries),
    ]


def _volumes(view: ClusterView, request: Request, overview: BackupOverview) -> h.Node:
    if not overview.volumes:
        hint = f"After `{view.command} volume target create`, the volumes of services are backed up daily."
        return ui.empty("No volume has backups", ui.with_code(hint))
    reports = [
        report
        for report in sorted(overview.volumes, key=lambda report: (natural_key(report.volume.name), report.node))
        if ui.matches(request.query, *_volume_texts(report))
        and (request.show != "problems" or _volume_status(report).is_problem)
    ]
    if not reports:
        return ui.no_matches(request, "volumes")
    rows = [_volume_row(view, report) for report in ui.page_of(reports, request)]
    return [ui.table(_VOLUME_COLUMNS, rows), ui.pager(request, len(reports))]


def _volume_texts(report: VolumeReport) -> tuple[str, ...]:
    status = _volume_status(report)
    return report.volume.name, report.node, report.volume.policy.target, status.label, status.detail


def _volume_status(report: VolumeReport) -> Status:
    if (info := report.cluster_info) is None:
        if (problem := report.data_problem) is not None:
            return backup_status("lost", f"{problem.message}. {problem.remedy}")
        return backup_status("lost" if report.is_node_lost else report.backup_state, report.backup_problem)
    problems = [(problem.state, problem.message) for problem in cluster_volume_problems([report])]
    problems += [(report.backup_state, report.backup_problem)] if report.backup_problem else []
    if not problems:
        return Status("ok" if info.status.state == "in use" else "idle", state_summary(info).capitalize())
    detail = " ".join(message for _, message in problems)
    return min((backup_status(state, detail) for state, _ in problems), key=lambda status: status.tone != "bad")


def _volume_row(view: ClusterView, report: VolumeReport) -> h.Node:
    volume, status, copies = report.volume, _volume_status(report), report.retained_copies
    last, copy_bytes = last_backup_at(volume), sum(copy.size_bytes for copy in copies)
    info = report.cluster_info
    cells: list[h.Node] = [
        volume.name,
        h.a(href=node_url(volume.node_id))[report.node] if volume.node_id in view.nodes else report.node,
        ui.badge(Status("busy", activity(report.operation, {}).capitalize()) if report.operation else status),
        usage_summary(info) if info else "",
        standby_summary(info) if info else "",
        age(last, view.now) if last else "never",
        volume.policy.target,
        (f"{len(copies)} ({size(copy_bytes)})" if copy_bytes else str(len(copies))) if copies else "",
        ui.with_code(status.detail),
    ]
    return ui.table_row(_VOLUME_COLUMNS, volume.id, cells)


def _target_row(target: BackupTarget, now: float) -> h.Node:
    backup = target.cluster_backup
    state = "paused" if target.is_paused else "failed" if backup.error else "ok" if backup.succeeded_at else "pending"
    cells: list[h.Node] = [
        target.id,
        ui.badge(backup_status(state)),
        age(backup.succeeded_at, now) if backup.succeeded_at else "never",
        ui.with_code(backup.error),
    ]
    return ui.table_row(_TARGET_COLUMNS, f"target:{target.id}", cells)
