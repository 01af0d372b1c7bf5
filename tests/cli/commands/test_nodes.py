"""`pyswarm node …`: Swarm's columns, keys and words."""

import json
from typing import Any

import pytest
from lib.specs.builders import a_node, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.library.waits import roles as node_roles
from pyswarm.proto.model.objects import ManagerStatus, NodeDescription
from pyswarm.proto.model.states import Availability, NodeState, Reachability, Role
from pyswarm.proto.v1 import ca_pb2, raft_pb2, types_pb2
from pyswarm.proto.v1 import control_pb2 as pb


@pytest.fixture
def nodes(control: Any) -> Any:
    m1 = a_node("n1", hostname="m1", role=Role.MANAGER, addr="10.0.0.1")
    m1 = replace(
        m1,
        spec=replace(m1.spec, role=Role.MANAGER, labels={"zone": "a"}),
        description=replace(m1.description, engine_version="0.1.0"),
        manager_status=ManagerStatus("r1", "10.0.0.1:2377", Reachability.REACHABLE, leader=True),
    )
    m2 = replace(
        a_node("n2", hostname="m2", role=Role.MANAGER),
        manager_status=ManagerStatus("r2", "10.0.0.2:2377", Reachability.UNREACHABLE),
    )
    w1 = a_node("n3", hostname="w1", state=NodeState.DOWN, availability=Availability.DRAIN)
    control.add(m1, m2, replace(w1, description=replace(w1.description, engine_version="0.1.0")))
    return control


def test_ls_is_dockers_table_with_a_star_at_the_connected_manager(pyswarm: Any, nodes: Any) -> None:
    assert pyswarm.ok("node", "ls") == (
        "ID        HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION\n"
        "n1 *      m1         Ready     Active         Leader           0.1.0\n"
        "n2        m2         Ready     Active         Unreachable\n"
        "n3        w1         Down      Drain                           0.1.0\n"
    )


def test_ls_in_json_is_one_object_a_line_with_dockers_keys(pyswarm: Any, nodes: Any) -> None:
    rows = [json.loads(line) for line in pyswarm.ok("node", "ls", "--format", "json").splitlines()]
    assert rows[0] == {
        "ID": "n1",
        "Hostname": "m1",
        "Status": "Ready",
        "Availability": "Active",
        "ManagerStatus": "Leader",
        "EngineVersion": "0.1.0",
        "Self": True,
        "TLSStatus": "Ready",
        "Conditions": "",
        "Reboot": "",
        "Unencrypted": "",
        "Platform": "linux/amd64",
    }
    assert [row["Self"] for row in rows] == [True, False, False]


def test_ls_sorts_names_naturally(pyswarm: Any, control: Any) -> None:
    control.add(a_node("n1", hostname="m10"), a_node("n2", hostname="m9"), a_node("n3", hostname="m1"))
    assert pyswarm.ok("node", "ls", "--format", "{{.Hostname}}").split() == ["m1", "m9", "m10"]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["-q"], "n1\nn2\nn3\n"),
        (["--format", "{{.ID}} {{.Hostname}}"], "n1 m1\nn2 m2\nn3 w1\n"),
        (["--format", "{{upper .Hostname}}\\t{{.Self}}", "--filter", "id=n1"], "M1\ttrue\n"),
        (["--filter", "role=worker", "-q"], "n3\n"),
        (["--filter", "name=m2", "--filter", "name=w1", "-q"], "n2\nn3\n"),
        (["--filter", "name=m", "-q"], "n1\nn2\n"),
        (["--filter", "node.label=zone", "-q"], "n1\n"),
        (["--filter", "node.label=zone=b", "-q"], ""),
        (
            ["--format", "table {{.Hostname}}\\t{{.Status}}", "--filter", "id=n1"],
            "HOSTNAME   STATUS\nm1         Ready\n",
        ),
    ],
)
def test_ls_applies_filter_and_format_options(pyswarm: Any, nodes: Any, words: list[str], expected: str) -> None:
    assert pyswarm.ok("node", "ls", *words) == expected


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (
            ["--filter", "colour=red"],
            'Error: invalid filter "colour=red"\nUse KEY=VALUE with one of these keys: id, name, role',
        ),
        (["--filter", "role=boss"], 'Error: invalid filter "role=boss"\nUse one of worker, manager'),
        (["--format", "{{.Nope}}"], "Error: template: no such field .Nope\nAvailable fields: ID, Hostname"),
        (["--format", "{{range .}}"], "Error: template: a block is not closed with {{end}}"),
        (["--format", "{{.ID"], "has an action that is not closed"),
    ],
)
def test_ls_reports_an_invalid_filter_or_template(pyswarm: Any, nodes: Any, words: list[str], message: str) -> None:
    assert message in pyswarm.fails("node", "ls", *words)


def test_inspect_prints_dockers_json(pyswarm: Any, nodes: Any) -> None:
    (found,) = json.loads(pyswarm.ok("node", "inspect", "self"))
    assert found["ID"] == "n1"
    assert found["Spec"] == {"Labels": {"zone": "a"}, "Role": "manager", "Availability": "active"}
    assert found["Description"]["Resources"] == {"NanoCPUs": 4_000_000_000, "MemoryBytes": 8 << 30}
    assert found["ManagerStatus"] == {"Leader": True, "Reachability": "reachable", "Addr": "10.0.0.1:2377"}
    assert pyswarm.ok("node", "inspect", "m1", "--format", "{{.Status.State}} {{.Spec.Role}}") == "ready manager\n"
    assert pyswarm.ok("node", "inspect", "-f", "{{.ID}}", "m1") == "n1\n"


def test_inspect_pretty_prints_readable_text(pyswarm: Any, nodes: Any) -> None:
    assert pyswarm.ok("node", "inspect", "--pretty", "m1") == (
        "ID:                 n1\n"
        "Labels:\n"
        " zone:              a\n"
        "Hostname:           m1\n"
        "Joined at:          0001-01-01T00:00:00Z\n"
        "Role:               Manager\n"
        "Status:\n"
        " State:             Ready\n"
        " Availability:      Active\n"
        " Address:           10.0.0.1\n"
        "Manager Status:\n"
        " Address:           10.0.0.1:2377\n"
        " Raft Status:       Reachable\n"
        " Leader:            Yes\n"
        "Platform:\n"
        " Operating System:  linux\n"
        " Architecture:      x86_64\n"
        "Resources:\n"
        " CPUs:              4\n"
        " Memory:            8GiB\n"
        "Engine Version:     0.1.0\n"
    )


def test_inspect_prints_what_it_found_and_fails_for_the_rest(pyswarm: Any, nodes: Any) -> None:
    result = pyswarm.run("node", "inspect", "w1", "missing")
    assert result.status == 1
    assert [node["ID"] for node in json.loads(result.out)] == ["n3"]
    assert result.err == "Error: no such node: missing\n`pyswarm node ls` lists them.\n"


def test_update_changes_only_the_given_fields(pyswarm: Any, nodes: Any) -> None:
    words = ["--availability", "drain", "--label-add", "disk=ssd", "--label-rm", "zone"]
    assert pyswarm.ok("node", "update", *words, "m1") == "m1\n"
    spec = nodes.nodes["n1"].spec
    assert (spec.availability, spec.role, spec.labels) == (Availability.DRAIN, Role.MANAGER, {"disk": "ssd"})


def test_update_rejects_an_invalid_value(pyswarm: Any, nodes: Any) -> None:
    result = pyswarm.run("node", "update", "--availability", "asleep", "m1")
    assert result.status == 125
    assert '"asleep" is not one of: active, pause, drain' in result.err
    assert nodes.requests == []


def test_the_connected_manager_is_demoted_last(pyswarm: Any, nodes: Any) -> None:
    """It would not take the others' demotion any more."""
    pyswarm.ok("node", "promote", "w1")
    result = pyswarm.ok("node", "demote", "m1", "w1")
    assert result == "Manager w1 demoted in the swarm.\nManager m1 demoted in the swarm.\n"


def test_promote_and_demote_print_what_they_did(pyswarm: Any, nodes: Any) -> None:
    assert pyswarm.ok("node", "promote", "w1") == "Node w1 promoted to a manager in the swarm.\n"
    assert nodes.last_request(pb.UpdateNodeRequest).spec.role == types_pb2.MANAGER
    assert pyswarm.ok("node", "promote", "w1") == "Node w1 is already a manager.\n"
    assert pyswarm.ok("node", "demote", "w1") == "Manager w1 demoted in the swarm.\n"


@pytest.fixture
def held(nodes: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """No role changes, and the commands give up at once. Worker w2 is ready."""
    monkeypatch.setattr(node_roles, "WAIT_SECONDS", 0.0)
    nodes.holds_role_changes = True
    nodes.add(a_node("n4", hostname="w2"))
    return nodes


def report_cas(monkeypatch: pytest.MonkeyPatch, *problems: str) -> None:
    async def statuses(_channel: Any) -> list[ca_pb2.ExternalCAStatus]:
        return [ca_pb2.ExternalCAStatus(url="https://ca", problem=problem) for problem in problems]

    monkeypatch.setattr(node_roles, "external_ca_statuses", statuses)


@pytest.mark.parametrize("words", [("promote",), ("update", "--role=manager")])
def test_a_promotion_fails_while_no_ca_can_sign(pyswarm: Any, held: Any, monkeypatch: Any, words: Any) -> None:
    report_cas(monkeypatch, "is unreachable")
    for _ in range(2):
        result = pyswarm.run("node", *words, "w2")
        assert (result.status, result.out) == (1, "")
        assert "w2 is not a manager yet: the external CA https://ca is unreachable" in result.err
    assert "w2 is not a manager yet" in pyswarm.run("node", "ls").err


@pytest.mark.parametrize(("node_id", "fails"), [("n4", True), ("another", False)])
def test_a_promotion_fails_while_the_leader_cannot_add_that_node(
    pyswarm: Any, held: Any, monkeypatch: Any, node_id: str, fails: bool
) -> None:
    async def raft_status(_client: ControlClient) -> raft_pb2.RaftStatusResponse:
        response = raft_pb2.RaftStatusResponse()
        response.group.standings.add().report.join_failures.add(node_id=node_id, message="no", remedy="Allow TCP 7946.")
        return response

    monkeypatch.setattr(ControlClient, "raft_status", raft_status)
    result = pyswarm.run("node", "promote", "w2")
    assert (result.status, "promoted" in result.out, "Allow TCP 7946." in result.err) == (int(fails), not fails, fails)


def test_the_list_gives_a_remedy_for_an_unreachable_manager(pyswarm: Any, nodes: Any) -> None:
    warnings = pyswarm.run("node", "ls").err
    assert "manager m2 is unreachable at 10.0.0.2:2377" in warnings
    assert warnings.count("`pyswarm node update --advertise-addr NEW_ADDRESS --manager-addr l:2377 self`") == 1


def test_a_promotion_of_a_node_that_is_down_fails_unless_it_is_detached(pyswarm: Any, held: Any) -> None:
    assert "w1 is not a manager yet: it is down" in pyswarm.fails("node", "promote", "w1")
    assert pyswarm.ok("node", "promote", "--detach", "w1") == "Node w1 is already a manager.\n"


@pytest.mark.parametrize(("verb", "name", "text"), [("promote", "w2", "manager"), ("demote", "m2", "worker")])
def test_a_role_change_that_is_only_slow_ends_with_a_warning(
    pyswarm: Any, held: Any, monkeypatch: Any, verb: str, name: str, text: str
) -> None:
    report_cas(monkeypatch, "is unreachable", "")
    result = pyswarm.run("node", verb, name)
    assert (result.status, f"{verb}d" in result.out) == (0, True)
    assert f"{name} is not a {text} yet" in result.err


def test_a_promotion_returns_when_the_node_has_joined(pyswarm: Any, nodes: Any, monkeypatch: Any) -> None:
    nodes.holds_role_changes = True
    polls = []

    async def join_at_the_third_poll(_seconds: float) -> None:
        polls.append(nodes.nodes["n3"])
        status = ManagerStatus("r3") if len(polls) == 3 else None
        nodes.add(replace(polls[-1], role=Role.MANAGER, manager_status=status))

    monkeypatch.setattr(node_roles, "sleep", join_at_the_third_poll)
    result = pyswarm.run("node", "promote", "w1")
    assert (result.status, result.err, len(polls)) == (0, "", 3)


def test_rm_continues_after_an_error_and_then_fails(pyswarm: Any, nodes: Any) -> None:
    result = pyswarm.run("node", "rm", "m2", "w1")
    assert (result.status, result.out) == (1, "w1\n")
    assert result.err == "Error: node n2 is not down\nUse --force.\n"
    assert pyswarm.ok("node", "rm", "--force", "m2") == "m2\n"
    assert set(nodes.nodes) == {"n1"}


def test_ps_lists_the_tasks_of_the_connected_manager(pyswarm: Any, nodes: Any) -> None:
    web = a_service("web")
    nodes.add(web, a_revision(web), a_task("t1", service=web, node="n1"), a_task("t2", service=web, node="n3", slot=2))
    assert pyswarm.ok("node", "ps", "-q") == "t1\n"
    assert pyswarm.ok("node", "ps", "w1", "--format", "{{.Name}}@{{.Node}}") == "web.2@w1\n"
    result = pyswarm.run("node", "ps", "-q", "missing", "w1")
    assert (result.status, result.out, "no such node: missing" in result.err) == (1, "t2\n", True)
    assert pyswarm.run("node", "ps", "missing").out == ""


def test_a_node_without_a_hostname_is_listed(pyswarm: Any, control: Any) -> None:
    control.add(replace(a_node("n9"), description=NodeDescription()))
    assert "n9" in pyswarm.ok("node", "ls")
