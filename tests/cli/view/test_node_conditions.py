"""Node conditions in `node ls`, `node inspect`, Docker's API and `doctor`."""

from lib.specs.builders import GIB, a_node
from lib.worlds.node_conditions import with_conditions
from msgspec.structs import replace

from pyswarm.cli.doctor import facts
from pyswarm.cli.doctor.cluster_findings import condition_findings
from pyswarm.cli.view.cluster.nodes import NODE_COLUMNS, node_columns, node_pretty, node_row, node_warnings
from pyswarm.engine.docker_json.responses import node_response
from pyswarm.proto.model.conditions import DISK_FULL, PID_PRESSURE, NodeCondition
from pyswarm.proto.model.resources import Resources

HEALTHY = a_node("n1", hostname="w1")
FULL = with_conditions(HEALTHY, DISK_FULL)
TEXT = "DiskFull: message of DiskFull. Remedy for DiskFull."


def test_node_ls_adds_a_last_column_only_for_conditions_and_keeps_the_others() -> None:
    assert node_columns([HEALTHY]) == NODE_COLUMNS
    assert [column.header for column in node_columns([HEALTHY, FULL])[len(NODE_COLUMNS) :]] == ["CONDITIONS"]
    assert node_row(FULL, self_id="") == {**node_row(HEALTHY, self_id=""), "Conditions": DISK_FULL}
    assert node_warnings([HEALTHY, FULL]) == [f"w1: {TEXT}"]


def test_inspect_and_dockers_api_show_conditions_and_allocatable_resources() -> None:
    node = replace(FULL, description=replace(FULL.description, allocatable=Resources(memory_bytes=GIB)))
    assert TEXT in node_pretty(node)
    assert "1GiB" in node_pretty(node).partition("Allocatable:")[2].replace(" ", "")
    answer = node_response(node, {})
    assert (answer["Status"]["State"], answer["Status"]["Message"]) == ("ready", TEXT)
    assert [each["Type"] for each in answer["Status"]["Conditions"]] == [DISK_FULL]
    assert answer["Description"]["Allocatable"]["MemoryBytes"] == GIB


def test_doctor_reports_each_condition_once_as_an_error() -> None:
    full, pids = NodeCondition(DISK_FULL, "full", "Prune."), NodeCondition(PID_PRESSURE, "no pids", "Limit.")
    status = facts.StoredNodeStatus(state="ready", data_path_port=0, conditions=(full,))
    node = facts.Node(port=2377, stored_status=status, conditions=(full, pids))
    assert [finding[1:] for finding in condition_findings(node, (("w2", full),))] == [
        ("error", "DiskFull: full", "Prune."),
        ("error", "PIDPressure: no pids", "Limit."),
        ("error", "node w2: DiskFull: full", "Prune."),
    ]
