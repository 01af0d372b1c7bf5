"""The rows of the benchmark of interfaces: how each interface does an operation, and how its result is checked."""

import itertools
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from interfaces_clients import Clients
from interfaces_cluster import LINES_PER_HIT, Inputs

import pyswarm
from pyswarm.cli.dashboard.logs import LINES_MAX
from pyswarm.cli.dashboard.records import PAGE_ROWS

Cell = Callable[[], object]


@dataclass(frozen=True)
class Operation:
    """After each run, `count` must find `expected` things in its result. `command` returns the command's words.

    Not timed are `needs`, which creates the input, and `settle`, which waits for the cluster after a run.
    """

    name: str
    needs: Callable[[], object]
    count: Callable[[Any], int]
    expected: int
    command: Callable[[], Sequence[str]] | None = None
    python: Cell | None = None
    docker: Cell | None = None
    dashboard: Cell | None = None
    settle: Callable[[], object] = lambda: None
    fails: bool = False


def operations(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    """Those that change the cluster come late, and backups last, since their target backs up in the background."""
    for subject in (_lists, _single_objects, _releases, _logs, _streams, _plans, _changes, _backups):
        yield from subject(clients, inputs)


def _bytes_of(result: object) -> bytes:
    if isinstance(result, Path):
        return result.read_bytes()
    return result if isinstance(result, bytes) else str(result).encode()


def _distinct(pattern: str) -> Callable[[object], int]:
    return lambda result: len(set(re.findall(pattern.encode(), _bytes_of(result))))


def _lists(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    python, docker, dashboard = clients.python, clients.docker, clients.dashboard
    yield Operation(
        "list services",
        lambda: inputs.stack,
        _distinct(r"shop_app\d+"),
        inputs.services,
        command=lambda: ("service", "ls"),
        python=python.services,
        docker=lambda: docker.call("/services?status=1"),
        dashboard=lambda: dashboard.pages("/services"),
    )
    yield Operation(
        "list tasks",
        lambda: inputs.queue,
        _distinct(r"(?:queue\.|slot=|'Slot': )[1-9]\d*"),
        inputs.tasks,
        command=lambda: ("service", "ps", "queue"),
        python=lambda: python.tasks(service_ids=[inputs.queue]),
        docker=lambda: docker.call('/tasks?filters={"service":["queue"]}'),
        dashboard=lambda: dashboard.pages("/services/queue"),
    )
    yield Operation(
        "list nodes",
        lambda: (inputs.stack, inputs.queue),
        _distinct(r"\bm1\b"),
        1,
        command=lambda: ("node", "ls"),
        python=python.nodes,
        docker=lambda: docker.call("/nodes"),
        dashboard=lambda: dashboard.pages("/nodes"),
    )
    yield Operation(
        "list volumes",
        lambda: inputs.volumes,
        _distinct(r"store\d+"),
        inputs.services,
        command=lambda: ("volume", "ls"),
        docker=lambda: docker.call("/volumes"),
        dashboard=lambda: dashboard.pages("/volumes?tab=local"),
    )
    for kind, name, listing in (("secret", "key", python.secrets), ("config", "conf", python.configs)):
        yield Operation(
            f"list {kind}s",
            lambda: inputs.stack,
            _distinct(rf"shop_{name}\d+"),
            inputs.services,
            command=partial(tuple, (kind, "ls")),
            python=listing,
            docker=partial(docker.call, f"/{kind}s"),
            dashboard=partial(dashboard.pages, f"/resources?tab={kind}s"),
        )

    def follow_events() -> list[object]:
        with closing(python.follow_events("secret", since=inputs.created_since)) as events:  # type: ignore[type-var]
            return list(itertools.islice(events, inputs.services))

    since, only_secrets = f"{inputs.created_since:.3f}", '{"type":["secret"]}'
    fits_dashboard = inputs.services <= PAGE_ROWS
    yield Operation(
        "past events",
        lambda: inputs.stack,
        _distinct(r"shop_key\d+"),
        inputs.services,
        command=lambda: ("events", f"--since={since}", f"--until={time.time():.3f}", "--filter=type=secret"),
        python=follow_events,
        docker=lambda: docker.read(f"/events?since={since}&until={time.time() - 0.001:.3f}&filters={only_secrets}"),
        dashboard=partial(dashboard.pages, "/events?q=shop_key", rows=inputs.services) if fits_dashboard else None,
    )


def _single_objects(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    python, docker, dashboard = clients.python, clients.docker, clients.dashboard
    yield Operation(
        "inspect a service",
        lambda: inputs.stack,
        _distinct(r"SETTING_\d"),
        8,
        command=lambda: ("service", "inspect", "shop_app0"),
        python=lambda: python.service("shop_app0"),
        docker=lambda: docker.call("/services/shop_app0"),
        dashboard=lambda: dashboard.pages("/services/shop_app0?tab=spec"),
    )
    node_id = python.node("m1").id
    yield Operation(
        "inspect a node",
        lambda: inputs.stack,
        _distinct(r"\bm1\b"),
        1,
        command=lambda: ("node", "inspect", "m1"),
        python=lambda: python.node("m1"),
        docker=lambda: docker.call("/nodes/m1"),
        dashboard=lambda: dashboard.pages(f"/nodes/{node_id}?tab=details"),
    )
    yield Operation(
        "why",
        lambda: inputs.queue,
        _distinct(r"node\.labels\.gpu"),
        1,
        command=lambda: ("why", "queue"),
        python=lambda: python.explain("queue"),
        dashboard=lambda: dashboard.pages("/services/queue?tab=why"),
    )


def _releases(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    python, dashboard = clients.python, clients.dashboard
    yield Operation(
        "stack history",
        lambda: inputs.stack,
        lambda result: _bytes_of(result).lower().count(b"succeeded"),
        2,
        command=lambda: ("stack", "history", inputs.stack),
        python=lambda: python.history(inputs.stack),
    )
    # The dashboard shows the first hundred changes of a release, and 500 lines of a plan.
    yield Operation(
        "stack diff",
        lambda: inputs.stack,
        lambda result: min(100, _distinct(r"app\d+")(result)),
        min(100, inputs.services),
        command=lambda: ("stack", "diff", inputs.stack, "1", "2"),
        python=lambda: python.diff(inputs.stack, 1, 2),
        dashboard=lambda: dashboard.pages(f"/stacks/{inputs.stack}"),
    )
    yield Operation(
        "plan a rollback",
        lambda: inputs.stack,
        lambda result: min(100, _distinct(r"shop_app\d+")(result)),
        min(100, inputs.services),
        command=lambda: ("stack", "rollback", "--dry-run", "--to=1", inputs.stack),
        python=lambda: python.plan_rollback(inputs.stack, to=1),
        dashboard=lambda: dashboard.plan("rollback-stack", inputs.stack, 1),
    )


def _logs(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    yield from _log(clients, "bulk", lambda: inputs.bulk_log, inputs.bulk_lines, "a log")
    yield from _log(clients, "single", lambda: inputs.single_log, inputs.single_lines, "single lines")


def _log(clients: Clients, name: str, service_id: Callable[[], str], lines: int, what: str) -> Iterator[Operation]:
    python, docker, dashboard = clients.python, clients.docker, clients.dashboard
    count, tail, hits = _distinct(r"request-\d+"), min(lines, LINES_MAX), -(-lines // LINES_PER_HIT)
    yield Operation(
        f"read {what}",
        service_id,
        count,
        lines,
        command=lambda: ("service", "logs", "--raw", name),
        python=lambda: [line.data for line in python.service_logs(name)],
        docker=lambda: docker.read(f"/services/{name}/logs?stdout=1&stderr=1"),
    )
    yield Operation(
        f"tail {what}",
        service_id,
        count,
        tail,
        command=lambda: ("service", "logs", "--raw", f"--tail={tail}", name),
        python=lambda: [line.data for line in python.service_logs(name, tail=tail)],
        docker=lambda: docker.read(f"/services/{name}/logs?stdout=1&stderr=1&tail={tail}"),
        dashboard=lambda: dashboard.logs(service_id(), lines=tail),
    )
    yield Operation(
        f"search {what}",
        service_id,
        count,
        hits,
        command=lambda: ("service", "logs", "--raw", "--ignore-case", "--grep=timeout", name),
        python=lambda: [line.data for line in python.search_logs("timeout", service=name, ignore_case=True)],
        dashboard=lambda: dashboard.logs(service_id(), lines=hits, text="timeout"),
    )


def _streams(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    python, docker = clients.python, clients.docker

    def docker_exec() -> bytes:
        created = docker.call(f"/containers/{inputs.box}/exec", {"Cmd": ["cat", "/tmp/large"], "AttachStdout": True})
        return docker.read(f"/exec/{created['Id']}/start", {})

    def has_large_file(result: object) -> int:
        """Docker's frame headers and tar's may have the same byte."""
        return min(inputs.stream_bytes, _bytes_of(result).count(b"@"))

    # Docker's API reaches only the containers of its own node, as `pyswarm container` does.
    yield Operation(
        "exec in a task",
        lambda: inputs.box,
        has_large_file,
        inputs.stream_bytes,
        command=lambda: ("service", "exec", "box", "cat", "/tmp/large"),
        python=lambda: python.exec("box", "cat", "/tmp/large").stdout,
    )
    yield Operation(
        "exec in a container",
        lambda: inputs.box,
        has_large_file,
        inputs.stream_bytes,
        command=lambda: ("container", "exec", inputs.box, "cat", "/tmp/large"),
        docker=docker_exec,
    )
    for what, path, count, expected in (
        ("a large file", "/tmp/large", has_large_file, inputs.stream_bytes),
        ("small files", "/tmp/tree", _distinct(r"tree/file\d+"), inputs.files),
    ):
        yield Operation(
            f"cp {what}",
            lambda: inputs.box,
            count,
            expected,
            command=lambda path=path: ("container", "cp", f"{inputs.box}:{path}", "-"),  # type: ignore[misc]
            docker=lambda path=path: docker.read(f"/containers/{inputs.box}/archive?path={path}"),  # type: ignore[misc]
        )


def _plans(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    python = clients.python

    def refusal(project: Any) -> str:
        try:
            return str(python.plan(project))
        except pyswarm.errors.SwarmError as error:
            return error.message

    yield Operation(
        "plan a stack",
        lambda: inputs.stack_file("planned"),
        _distinct(r"planned_app\d+"),
        inputs.services,
        command=lambda: ("stack", "plan", "-c", inputs.stack_file("planned"), "planned"),
    )
    yield Operation(
        "plan a project",
        lambda: inputs.project,
        _distinct(r"app\d+"),
        inputs.project_services,
        command=lambda: ("up", "--dry-run", "-f", inputs.project),
        python=lambda: python.plan(inputs.project),
    )
    yield Operation(
        "refuse an oversized file",
        lambda: inputs.oversized_file,
        _distinct("larger than|more than"),
        1,
        command=lambda: ("up", "--dry-run", "-f", inputs.oversized_file),
        python=lambda: refusal(inputs.oversized_file),
        fails=True,
    )
    yield Operation(
        "refuse an oversized dict",
        lambda: inputs.oversized_dict,
        _distinct("more than"),
        1,
        python=lambda: refusal(inputs.oversized_dict),
    )


def _changes(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    python, docker, dashboard = clients.python, clients.docker, clients.dashboard
    replicas = [inputs.tasks]

    def one_more() -> int:
        replicas.append(replicas[-1] + 1)
        return replicas[-1]

    def docker_scale() -> object:
        service = docker.call("/services/queue")
        service["Spec"]["Mode"]["Replicated"]["Replicas"] = one_more()
        return docker.call(f"/services/queue/update?version={service['Version']['Index']}", service["Spec"])

    yield Operation(
        "scale",
        lambda: inputs.queue,
        lambda _: python.services(["queue"])[0].desired - replicas[-1],
        0,
        command=lambda: ("service", "scale", "--detach", f"queue={one_more()}"),
        python=lambda: python.scale("queue", one_more(), wait=False),
        docker=docker_scale,
        dashboard=lambda: dashboard.plan("scale", inputs.queue, one_more(), confirms=True),
    )

    def up_to_date(_: object) -> int:
        """Count the services that run their file's version, in the stack that has fewer of them."""
        counts = []
        for stack in (inputs.stack, inputs.docker_stack):
            specs = [row.spec.task_template.container_spec for row in python.services(stack=stack)]
            counts.append(sum(f"VERSION=v{inputs.versions[stack]}" in spec.env for spec in specs))
        return min(counts)

    def deploy(name: str, *, changed: bool) -> Operation:
        file = partial(inputs.stack_file, changed=changed)
        return Operation(
            name,
            lambda: (inputs.stack, inputs.docker_stack),
            up_to_date,
            inputs.services,
            command=lambda: ("stack", "deploy", "--detach", "-c", file(inputs.stack), inputs.stack),
            python=lambda: python.deploy(inputs.stack, file(inputs.stack), wait=False),
            docker=lambda: inputs.deploy_with_docker(file(inputs.docker_stack)),
            settle=lambda: python.wait_for_release(inputs.stack),
        )

    yield deploy("deploy an unchanged stack", changed=False)
    yield deploy("deploy a changed stack", changed=True)


def _backups(clients: Clients, inputs: Inputs) -> Iterator[Operation]:
    def count(result: object) -> int:
        """The target's first scheduled backup may add one."""
        ids = [backup.id[:8] for backup in clients.python.volume_backups(inputs.backed_up_volume)]
        return min(inputs.backups, sum(id.encode() in _bytes_of(result) for id in ids))

    yield Operation(
        "list a volume's backups",
        lambda: inputs.backed_up_volume,
        count,
        inputs.backups,
        command=lambda: ("volume", "history", inputs.backed_up_volume),
        python=lambda: clients.python.volume_backups(inputs.backed_up_volume),
    )
