"""Render the plan of `pyswarm up` as text and as JSON (no I/O)."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from pyswarm.cli.library.projects.mounts import MountKind
from pyswarm.cli.library.projects.summary import MemberGroupSummary, MountSummary, ServiceSummary, Summary
from pyswarm.cli.view.services.stack_plan import describe_downtime, point_lines
from pyswarm.common.printable import escape_line

_VERBS: Final = {"created": "create", "updated": "update", "removed": "remove", "converted": "convert", "kept": "keep"}
_ITEMS_SHOWN_MAX: Final = 5
_PRICE_OF_MERGING: Final = (
    "A writable folder keeps its services on one node, and they stop before they are updated. "
    "To avoid that, add `:ro`, or `x-pyswarm: files` if writes may be discarded."
)


def summary_text(summary: Summary) -> str:
    if not summary.has_changes:
        return f"Stack {summary.stack} is unchanged."
    lines = [f"Plan for stack {summary.stack}:"]
    lines += _columns(list(_change_rows(summary)))
    lines += filter(None, [describe_downtime([each.name for each in summary.services if each.is_interrupted])])
    lines += map(_member_line, summary.member_groups)
    lines += _replica_lines(summary.services)
    lines += point_lines(summary.restore_point)
    if summary.mounts:
        lines += ["Mounts:", *_columns([_mount_row(mount) for mount in summary.mounts])]
    if any(mount.is_new and mount.row.kind is MountKind.MERGE and not mount.row.read_only for mount in summary.mounts):
        lines.append(_PRICE_OF_MERGING)
    if summary.files:
        lines.append(f"Files: {', '.join(summary.files)}")
    return "\n".join(map(escape_line, lines))


def summary_json(summary: Summary) -> dict[str, Any]:
    services = [service.masked() for service in summary.services]
    return {
        "stack": summary.stack,
        "services": msgspec.to_builtins(services),
        "builds": msgspec.to_builtins(summary.builds),
        "mounts": [
            {**msgspec.to_builtins(mount.row), "nodes": mount.nodes, "is_new": mount.is_new} for mount in summary.mounts
        ],
        "others": [
            {"kind": change.kind, "name": change.name, "action": _VERBS[change.action]} for change in summary.others
        ],
        "warnings": summary.warnings,
        "files": summary.files,
        "file_changes": msgspec.to_builtins(summary.file_changes),
        "member_groups": msgspec.to_builtins(summary.member_groups),
        "restore_point": [{"name": v.name, "omission": v.omission} for v in summary.restore_point.volumes],
    }


def _change_rows(summary: Summary) -> Iterator[tuple[str, ...]]:
    for build in summary.builds:
        if build.is_needed and not build.has_files:
            yield "build", f"image {build.image}", ""
    for change in summary.others:
        yield _VERBS[change.action], f"{change.kind} {change.name}", ""
    for service in summary.services:
        yield service.action, f"service {service.name}", _details(service)
    for changes in summary.file_changes:
        for verb, names, note in (
            ("delete", changes.deleted, "the node keeps a copy"),
            ("replace", changes.replaced, "not from git; the node keeps a copy"),
            ("leave", changes.spared, "no longer sent, but still in your folder"),
        ):
            if names:
                yield verb, f"files in {changes.source}", f"{first_few(_notable_first(names))} ({note})"


def _notable_first(names: Sequence[str]) -> list[str]:
    """Directories with few changes come first, so that a rebuilt `dist` does not hide `config/secrets.yml`."""
    counts = Counter(name.rpartition("/")[0] for name in names)
    return sorted(names, key=lambda name: (name.count("/") > 0, counts[name.rpartition("/")[0]], name))


def _details(service: ServiceSummary) -> str:
    companions = service.spec.task_template.companions if service.spec is not None else ()
    parts = [first_few(service.reasons)] if service.reasons else []
    if service.action == "create" and service.nodes:
        parts.append(f"probably on {first_few(service.nodes)}")
    if companions:
        parts.append(f"with the sidecar{'s' * (len(companions) > 1)} {', '.join(item.name for item in companions)}")
    return "; ".join(parts)


def _replica_lines(services: Sequence[ServiceSummary]) -> Iterator[str]:
    """Services that keep the same, or get the same default, share a line."""
    keeping: defaultdict[str, list[str]] = defaultdict(list)
    getting: defaultdict[str, list[str]] = defaultdict(list)
    for service in services:
        if service.keeps:
            keeping[service.keeps].append(service.name)
        for default in service.new_defaults:
            getting[default].append(service.name)

    yield from (f"Each replica of {first_few(names)} {text}." for text, names in keeping.items())
    yield from (f"Service {service.name}: {text}." for service in services for text in service.ports)
    yield from (f"New default for {first_few(names)}: {text}." for text, names in getting.items())


def _member_line(group: MemberGroupSummary) -> str:
    names = first_few(group.services)
    members = names if group.replicas == len(group.services) else f"the {group.replicas} replicas of {names}"
    if not group.shared_storage:
        return f"Members: {members} (spread over the nodes, and stopped one at a time)"
    return (
        f"Members: {members} (stopped one at a time, but not spread: sharing {first_few(group.shared_storage)} keeps "
        "them on one node. Give each member its own volumes. Give shared files and folders `:ro`, or "
        "`x-pyswarm: files` if a member changes even their owner or mode, as RabbitMQ does with its cookie)"
    )


def _mount_row(mount: MountSummary) -> tuple[str, ...]:
    row = mount.row
    place = f"{', probably' * mount.is_estimate} on {first_few(mount.nodes)}" if mount.nodes else ""
    volume = f"{'new ' if mount.is_new else ''}volume {row.name}{place}"
    meaning = {
        MountKind.FILES: "shipped",
        MountKind.DATA: f"data in {volume}",
        MountKind.MERGE: f"in {volume}",
        MountKind.VOLUME: volume,
        MountKind.HOST: "host path of the node",
        MountKind.TEMPORARY: "temporary",
    }[row.kind]
    mapping = f"{row.source}:{row.target}" if row.source else row.target
    return row.service, mapping, f"{meaning} ({row.reason})" if row.reason else meaning


def first_few(items: Sequence[str]) -> str:
    text = ", ".join(items[:_ITEMS_SHOWN_MAX])
    return text if len(items) <= _ITEMS_SHOWN_MAX else f"{text} and {len(items) - _ITEMS_SHOWN_MAX} more"


def _columns(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [f"  {'  '.join(map(str.ljust, row, widths))}".rstrip() for row in rows]
