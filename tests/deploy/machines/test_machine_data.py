"""`up` and `scale` keep stopped machines, and delete a machine only after naming its volumes and asking."""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from lib.fakes.deployment import FakeDeployment, a_package

from pyswarm.deploy.machines import providers, records
from pyswarm.deploy.machines.artefacts import artefact_of
from pyswarm.deploy.machines.cloud_options import AUTO_REPLACE_OPTION
from pyswarm.deploy.machines.interface import (
    DeployError,
    DesiredCluster,
    Machine,
    MachineState,
    Options,
    Price,
    ProviderSpec,
    Role,
)
from pyswarm.deploy.machines.shells import CommandResult
from pyswarm.deploy.machines.steps.cluster_state import Member, Node, cluster_state_of
from pyswarm.deploy.machines.steps.converge import converge
from pyswarm.deploy.machines.steps.deployment import Deployment, Interaction
from pyswarm.deploy.machines.steps.policy import MachineVolumes, deleted_managers, surplus


class Cloud(FakeDeployment):
    deleted: Sequence[str] = ()
    is_stack_deleted = False

    def has_join_state(self) -> bool:
        return not self.is_stack_deleted

    def stop(self, *names: str) -> None:
        for machine in (self.there[name] for name in names or self.there):
            machine.is_dead, machine.listing = True, replace(machine.listing, state=MachineState.STOPPED)

    def start(self) -> None:
        for machine in self.there.values():
            if machine.listing.state is MachineState.STOPPED:
                machine.is_dead, machine.listing = False, replace(machine.listing, state=MachineState.RUNNING)
        self.did("start")

    def stopped_price(self, desired: DesiredCluster) -> Price:
        return Price()

    def machines(self) -> Sequence[Machine]:
        return [machine for machine in super().machines() if machine.id not in self.deleted]

    def apply(self, desired: DesiredCluster) -> None:
        super().apply(replace(desired, managers=desired.managers + len(self.deleted)))

    def _node(self, name: str) -> Any:
        node = super()._node(name)
        node["Description"]["Engine"]["Labels"] = {"machine": name}
        return node


@dataclass
class User:
    cloud: Cloud
    package: Path
    agrees: bool = True
    lines: list[str] = field(default_factory=list)
    question: str = ""
    """All that was printed before the last question."""

    def up(self, *, workers: int = 2, stop_after: str = "", to_replace: Sequence[str] = ()) -> None:
        before = records.read(records.directory_of("lab"))
        artefact = before.desired.artefact if before else artefact_of(str(self.package), "")
        options = Options({"auto-replace": ("false",), "stop-after": (stop_after,)})
        record = records.DeploymentRecord(
            "fake", DesiredCluster("lab", 3, workers, artefact), options, "c1" if before else ""
        )
        interaction = Interaction(self.lines.append, self._confirm, 10, lambda: self.cloud.now, self.cloud.pause)
        self.cloud.done.clear()
        converge(Deployment(record, interaction), before=before, to_replace=to_replace)

    def _confirm(self, _question: str) -> None:
        self.question = "\n".join(self.lines)
        if not self.agrees:
            raise DeployError("declined", remedy="")


@pytest.fixture
def user(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> User:
    user = User(Cloud(is_self_bootstrapping=True), a_package(tmp_path, "1"))
    spec = ProviderSpec("", (AUTO_REPLACE_OPTION,), lambda _: user.cloud)
    monkeypatch.setitem(sys.modules, "fake_spec", SimpleNamespace(SPEC=spec))
    monkeypatch.setitem(providers.PROVIDERS, "fake", providers.ProviderEntry("fake_spec", "In memory"))
    monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(tmp_path / "deployments"))
    monkeypatch.setattr(records.os, "fsync", lambda _: None)
    user.up()
    return user


@pytest.mark.parametrize("without_volumes", [["w1"], ["w1", "w2"]], ids=["recorded volumes", "unknown volumes"])
def test_an_empty_machine_is_removed_before_a_stopped_one(user: User, without_volumes: list[str]) -> None:
    user.cloud.without_volumes = without_volumes
    user.cloud.stop("w2")
    user.up(workers=1)
    assert sorted(user.cloud.there) == ["m1", "m2", "m3", "w2"]


def test_the_volumes_of_a_stopped_machine_are_named_before_the_question(user: User) -> None:
    user.cloud.stop("w2")
    user.up(workers=1)
    assert "loses its volumes: data-of-w2. The managers cannot ask its node" in user.question


def test_a_service_that_would_stay_down_is_named_before_the_question(user: User) -> None:
    user.cloud.with_stranded_tasks, user.agrees = ["w1", "w2"], False
    with pytest.raises(DeployError, match="declined"):
        user.up(workers=1)
    assert user.question.count("service db stays down: no suitable node") == 1


def test_machines_are_removed_without_a_prediction(user: User) -> None:
    user.cloud.prediction_failure = CommandResult(1, "", "Error: it failed")
    user.up(workers=1)
    assert ("the effect on services is unknown" in user.question, len(user.cloud.there)) == (True, 4)


def test_a_running_machine_whose_node_was_removed_is_asked_for_its_volumes(user: User) -> None:
    del user.cloud.nodes["w2"]
    user.up(workers=1)
    assert "loses its volumes: data-of-w2" in user.question


def test_a_stopped_cluster_is_started_but_not_scaled_down(user: User) -> None:
    user.cloud.stop()
    with pytest.raises(DeployError, match="pyswarm deploy start --name lab"):
        user.up(workers=1)
    assert user.cloud.done == []
    user.up()
    assert user.cloud.done == ["start"]


@pytest.mark.parametrize("name", ["w1", "m2"])
def test_a_dead_machine_is_replaced_only_on_a_confirmed_request(user: User, name: str) -> None:
    user.cloud.there[name].is_dead, user.agrees = True, False
    for to_replace, message in (([], "--replace MACHINE"), ([name], "declined")):
        with pytest.raises(DeployError, match=message):
            user.up(to_replace=to_replace)
        assert user.cloud.done == []
    assert f"loses its volumes: data-of-{name}" in user.question
    user.agrees = True
    user.up(to_replace=[name])
    assert user.cloud.done[-3:] == [f"{step} {name}" for step in ("delete", "join", "make")]


@pytest.mark.parametrize(
    ("dead", "name", "workers", "message"),
    [
        ([], "w1", 2, "these are ready: w1"),
        ([], "w9", 2, "no machine 'w9'"),
        (["w1"], "w1", 1, "more than it should"),
        (["m1", "m2"], "m1", 2, "no manager answers"),
    ],
)
def test_an_unsafe_replacement_changes_nothing(
    user: User, dead: list[str], name: str, workers: int, message: str
) -> None:
    for machine in dead:
        user.cloud.there[machine].is_dead = True
    with pytest.raises(DeployError, match=message):
        user.up(workers=workers, to_replace=[name])
    assert user.cloud.done == []


def test_a_manager_whose_machine_was_deleted_is_demoted_before_a_new_one_joins(user: User) -> None:
    user.cloud.there["m2"].is_dead, user.cloud.deleted = True, ["m2"]
    user.up()
    assert user.cloud.done == ["demote m2", "join m4", "make m4"]


@pytest.mark.parametrize("workers", ["running", "unreachable", "stopped", "deleted"])
def test_no_manager_is_created_after_the_last_one_was_deleted(user: User, workers: str) -> None:
    user.cloud.deleted = list(user.cloud.there) if workers == "deleted" else user.cloud.managers
    user.cloud.there["w1"].is_dead = workers == "unreachable"
    if workers == "stopped":
        user.cloud.stop()
    with pytest.raises(DeployError, match=r"(?s)no manager machine left.*deploy down --name lab"):
        user.up()
    assert user.cloud.done == []


def test_new_managers_join_a_promoted_worker(user: User) -> None:
    user.cloud.nodes["w1"].is_manager = True
    for name in ("m1", "m2", "m3"):
        del user.cloud.there[name], user.cloud.nodes[name]
    user.up()
    assert "join m1" in user.cloud.done


def test_a_cluster_whose_stack_was_deleted_is_created_again(user: User) -> None:
    user.cloud.there.clear()
    user.cloud.nodes.clear()
    user.cloud.is_stack_deleted = True
    user.up()
    assert len(user.cloud.managers) == 3


def test_managers_from_elsewhere_are_not_taken_for_deleted_ones() -> None:
    nodes = [
        Node("own", is_manager=True, machine_label="m1"),
        Node("manual", is_manager=True),
        Node("alive", is_manager=True, machine_label="x", reachability="reachable"),
        Node("dead", is_manager=True, machine_label="y"),
    ]
    state = cluster_state_of([Machine("m1", Role.MANAGER, MachineState.STOPPED)], nodes)
    assert deleted_managers(state, DesiredCluster("x", 1, 0, None)) == []
    assert deleted_managers(state, DesiredCluster("x", 3, 0, None)) == nodes[3:]


def test_machines_are_removed_in_the_order_of_what_is_lost() -> None:
    running, stopped = MachineState.RUNNING, MachineState.STOPPED
    cases = {
        "never joined": (running, None, MachineVolumes()),
        "empty": (running, Node("n"), MachineVolumes(is_complete=True)),
        "movable": (running, Node("n"), MachineVolumes(cluster=("v",), is_complete=True)),
        "unknown": (stopped, None, MachineVolumes()),
        "stuck": (stopped, Node("n", state="down"), MachineVolumes(cluster=("v",))),
        "drained with data": (running, Node("n", availability="drain"), MachineVolumes(local=("v",), is_complete=True)),
    }
    members = [Member(Machine(name, Role.WORKER, state), node) for name, (state, node, _) in cases.items()]
    volumes = {name: case[2] for name, case in cases.items()}
    for count in range(len(members) + 1):
        assert surplus(members, DesiredCluster("x", 1, len(members) - count, None), volumes) == members[:count]


def test_the_time_limit_reaches_running_machines(user: User) -> None:
    user.up(stop_after="4h")
    assert sorted(m.options for m in user.cloud.there.values()) == [*[("14400", "false")] * 4, ("14400", "false", "0")]
    user.up(stop_after="never")
    assert user.cloud.there["w2"].options == ("0", "false")
