"""`service stats`, `node stats` and `top`: their tables, and a real manager's answers."""

import json
from typing import Any

import pytest
from lib.managers.user_cluster import user_cluster
from lib.specs.builders import a_service

from pyswarm.cli.view.table import render_list
from pyswarm.cli.view.usage import DAEMON_COLUMNS, SERVICE_COLUMNS, daemon_notes, daemon_rows, notes, service_rows
from pyswarm.manager.store.changes import Create
from pyswarm.proto.v1 import usage_pb2 as pb


def test_unknown_figures_are_dashes_with_a_reason():
    usage = pb.ResourceUsage(cpu_cores=1.42, cpu_limit_cores=2, memory_bytes=612 << 20, oom_kills=2, network={})
    response = pb.GetUsageResponse(
        services=[
            pb.ServiceUsage(name="web", running_tasks=6, sampled_tasks=5, usage=usage),
            pb.ServiceUsage(name="db", running_tasks=1),
        ],
        missing=[pb.MissingSamples(hostname="w3", reason=pb.MISSING_REASON_NODE_DOWN, tasks=2)],
    )
    _, web, db = (" ".join(line.split()) for line in render_list(service_rows(response), SERVICE_COLUMNS).splitlines())
    assert (web, db) == ("web 5/6 1.42 71% 612MiB -- 0B/s / 0B/s --", "db 0/1 -- -- -- -- -- --")
    assert notes(response) == [
        "2 tasks have no recent sample: w3 is down.",
        "web: 2 processes were killed for lack of memory.",
    ]
    assert service_rows(response)[0].keys() == service_rows(response)[1].keys()


def test_a_node_that_reports_no_daemons_is_named():
    daemon = {"name": "pyswarmd", "pid": 7, "memory_bytes": 12 << 20, "open_files": 9, "open_files_limit": 1024}
    nodes = [{"hostname": "new", "usage": {"daemons": [daemon]}}, {"hostname": "old", "usage": {}}]
    response = pb.GetUsageResponse(nodes=nodes)
    _, row = render_list(daemon_rows(response), DAEMON_COLUMNS).splitlines()
    assert row.split() == ["new", "pyswarmd", "7", "12MiB", "9", "1024"]
    assert [note.partition(":")[0] for note in daemon_notes(response)] == ["No figures for the daemons of old"]


@pytest.mark.long
def test_the_commands_print_once_without_a_terminal_and_refuse_bad_input(pyswarm: Any):
    with user_cluster() as cluster:
        pyswarm.paths = cluster.leader.paths
        cluster.write(Create(a_service("web", replicas=0, version=0)))
        row = json.loads(pyswarm.ok("service", "stats", "--format", "json", "--sort", "cpu"))
        assert (row["Name"], row["Tasks"], row["CPUCores"]) == ("web", "0/0", None)
        assert pyswarm.ok("node", "stats", "self", "--format", "{{.ID}} {{.CPU}}") == f"{cluster.leader.node_id} --\n"
        assert pyswarm.ok("node", "stats", "--daemons", "--sort", "memory").split()[:2] == ["HOSTNAME", "DAEMON"]
        assert pyswarm.ok("top").split()[:3] == ["NAME", "NODE", "CPU"]
        assert "no such service: db" in pyswarm.fails("service", "stats", "db")
        assert "do not apply to a container" in pyswarm.fails("top", "--sort", "cpu", "abcd")
        assert pyswarm.run("top", "--nonsense").status != 0
