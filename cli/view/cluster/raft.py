"""Output of `pyswarm raft status`: a quorum summary, and a row for each member."""

from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.cli.view.cluster.unreachable_managers import readdress_command
from pyswarm.cli.view.table import Column, Row, column, render_list
from pyswarm.common.values.human import size
from pyswarm.proto.v1 import raft_pb2 as pb

HELD = "held"
_QUORUM = {pb.HELD: HELD, pb.ELECTING: "electing", pb.LOST: "lost"}

RAFT_COLUMNS = (
    Column("NODE ID", lambda row: f"{row['NodeID']} {'*' if row['Self'] else ' '}"),
    column("HOSTNAME", "Hostname"),
    column("ADDRESS", "RaftAddr"),
    column("ROLE", "Role"),
    Column("VOTER", lambda row: _or_dash(row["Voter"], lambda voter: "yes" if voter else "no")),
    Column("TERM", lambda row: _or_dash(row["Term"])),
    Column("COMMIT", lambda row: _or_dash(row["CommitIndex"])),
    Column("APPLIED", lambda row: _or_dash(row["AppliedIndex"])),
    Column("LAG", lambda row: _or_dash(row["Lag"])),
    Column("LAST CONTACT", lambda row: _or_dash(row["LastContactSeconds"], _duration)),
    Column("SNAPSHOT", lambda row: _or_dash(row["SnapshotIndex"])),
    Column("JOURNAL", lambda row: _or_dash(row["JournalBytes"], size)),
    Column("ELECTION TIMEOUT", lambda row: _or_dash(row["ElectionSeconds"], _seconds_range)),
)


def raft_json(response: pb.RaftStatusResponse) -> dict[str, Any]:
    """Return the whole status; unknown values are None."""
    group = response.group
    return {
        "Quorum": _QUORUM.get(group.quorum, "unknown"),
        "Voters": group.voters,
        "Needed": group.needed,
        "Reached": group.reached,
        "FaultTolerance": group.fault_tolerance,
        "Term": group.term,
        "LeaderNodeID": group.leader.node_id,
        "LeaderHostname": response.hostnames.get(group.leader.node_id, ""),
        "Members": [_row(member_status, response) for member_status in group.standings],
    }


def _row(member_status: pb.RaftMemberStatus, response: pb.RaftStatusResponse) -> Row:
    member = member_status.member
    report = member_status.report if member_status.HasField("report") else None
    return {
        "NodeID": member.node_id,
        "Hostname": response.hostnames.get(member.node_id, ""),
        "RaftID": member.raft_id,
        "RaftAddr": member.raft_addr,
        "Addr": member.api_addr,
        "Self": member.node_id == response.node_id,
        "Role": pb.RaftRole.Name(report.role).title() if report else "Unreachable",
        "Voter": report.is_voter if report else None,
        "Term": report.term if report else None,
        "CommitIndex": report.commit_index if report else None,
        "AppliedIndex": report.applied_index if report else None,
        "LastIndex": report.last_index if report else None,
        "DurableIndex": report.durable_index if report else None,
        "Lag": member_status.lag if member_status.HasField("lag") else None,
        "LastContactSeconds": member_status.contact_seconds if member_status.HasField("contact_seconds") else None,
        "SnapshotIndex": report.snapshot_index if report else None,
        "JournalBytes": report.journal_bytes if report else None,
        "ElectionSeconds": _election_seconds(member_status.report),
        "Error": response.failures.get(member.node_id, ""),
    }


def _election_seconds(report: pb.RaftMemberReport) -> list[float] | None:
    """Return the current range of the election timeout, if the manager has reported."""
    if not report.HasField("election_seconds_max"):
        return None
    return [round(report.election_seconds_min, 3), round(report.election_seconds_max, 3)]


def raft_text(status: Mapping[str, Any]) -> str:
    lines = [f"Quorum: {quorum_text(status)}", f"Leader: {_leader_text(status)}", ""]
    lines.append(render_list(status["Members"], RAFT_COLUMNS))
    failures = [f"{_name(row)}: {row['Error']}" for row in status["Members"] if row["Error"]]
    return "\n".join([*lines, *([""] if failures else []), *failures])


def why_no_quorum(status: Mapping[str, Any]) -> tuple[str, str] | None:
    """Return (cause, remedy) if the group cannot commit, or else None."""
    if status["Quorum"] == HELD:
        return None
    counts = f"{status['Reached']} of {status['Voters']} managers respond and {status['Needed']} are needed"
    if status["Quorum"] == "electing":
        return (
            f"no leader is supported by a majority, although {counts}",
            "An election takes a second or two. If it takes longer, check that the managers can reach each other on "
            "their Raft ports, which the ADDRESS column shows.",
        )
    unreachable = ", ".join(_name(row) for row in status["Members"] if row["Role"] == "Unreachable")
    return (
        f"the managers have lost their quorum: {counts}; no response from {unreachable}",
        "Bring the managers back online; running tasks are not affected. "
        f"If their addresses have changed, run {readdress_command('OTHER_MANAGER')} on each. "
        "If they are permanently lost, run "
        "`pyswarm init --force-new-cluster` on the most up-to-date manager.",
    )


def quorum_text(status: Mapping[str, Any]) -> str:
    counts = f"{status['Reached']} of {status['Voters']} managers in reach, {status['Needed']} needed"
    if status["Quorum"] != HELD:
        return f"{status['Quorum']} ({counts})"
    tolerance = status["FaultTolerance"]
    return f"held ({counts}; {'none' if tolerance == 0 else tolerance} of them may fail)"


def _leader_text(status: Mapping[str, Any]) -> str:
    if not status["LeaderNodeID"]:
        return f"none (term {status['Term']})"
    return f"{status['LeaderHostname'] or status['LeaderNodeID']} (term {status['Term']})"


def _name(row: Row) -> str:
    return str(row["Hostname"] or row["NodeID"])


def _or_dash(value: Any, render: Any = str) -> str:
    return "-" if value is None else str(render(value))


def _seconds_range(seconds: Sequence[float]) -> str:
    low, high = seconds
    return f"{low:.3g}-{high:.3g}s"


def _duration(seconds: float) -> str:
    return f"{seconds * 1000:.0f}ms" if seconds < 1 else f"{seconds:.1f}s"
