"""`deploy stop`, `start` and `ls`, and commands without the local record, against an in-memory cloud."""

import json
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from lib.fakes.deployment import FakeDeployment, a_package

from pyswarm.cli.main import cli
from pyswarm.deploy.machines import caller, providers, records, shells
from pyswarm.deploy.machines.cloud_options import cloud_shell
from pyswarm.deploy.machines.commands import down, modify, power, shared
from pyswarm.deploy.machines.interface import (
    DeployError,
    DesiredCluster,
    DiscoveredDeployment,
    Discovery,
    DiscoveryFilter,
    Machine,
    MachineState,
    Option,
    Options,
    Price,
    PriceItem,
    ProviderContext,
    ProviderSpec,
)
from pyswarm.deploy.machines.shells import CommandResult
from pyswarm.deploy.machines.steps.deployment import Interaction
from pyswarm.deploy.machines.steps.power import pending_services
from pyswarm.proto.errors import Unreachable

pytestmark = pytest.mark.long

OK = CommandResult(0, "", "")


@dataclass
class Region(FakeDeployment):
    options: Options = field(default_factory=Options)
    admitted: str = "192.0.2.1"
    caller: str = "192.0.2.1"
    halted: set[str] = field(default_factory=set)
    locked: set[str] = field(default_factory=set)
    key: str = ""
    failure: BaseException | None = None
    serves_at: float = 0.0
    reason: str = ""
    leader_saw_the_stop: bool = False

    def set(self, name: str, **fields: object) -> None:
        self.there[name].listing = replace(self.there[name].listing, **fields)

    @property
    def running(self) -> list[str]:
        return [machine.id for machine in self.machines() if machine.state is MachineState.RUNNING]

    def stop(self) -> None:
        if self.failure:
            raise self.failure
        self.leader_saw_the_stop |= len({*self.managers} & {*self.running} - self.halted) > 1
        for machine in self.machines():
            if not machine.is_spot:
                self.set(machine.id, state=MachineState.STOPPED)
        self.halted.clear()
        self.locked = {name for name in self.managers if self.key}

    def start(self) -> None:
        for name in self.there.keys() - self.running:
            self.set(name, state=MachineState.RUNNING)
            self.there[name].back_at = self.now + (20 if name in self.managers else 50)

    def stopped_price(self, desired: DesiredCluster) -> Price:
        return Price((PriceItem("disk", desired.managers + desired.workers, 0.001),))

    def admit(self, *machine, **role) -> None:
        if machine:  # the base class joins a machine under the same name
            super().admit(*machine, **role)
        elif self.failure:
            raise self.failure
        else:
            self.admitted = self.options.text("admin-from")

    def shell(self, machine: Machine) -> SimpleNamespace:
        return SimpleNamespace(run=partial(self._run, machine.id), login=self.there[machine.id].login)

    def _run(self, name: str, *words: str, input: bytes = b"", timeout_seconds: float = 0) -> CommandResult:
        if name not in self.running or self.caller != self.admitted:
            raise Unreachable(f"cannot log in to {name}")
        match words[1:]:
            case (_, _, "pyswarm-stop"):
                self.halted.add(name)
            case (_, _, "pyswarm-resume"):
                self.halted.discard(name)
            case _ if name in self.halted:
                return CommandResult(1, "", "pyswarmd is not running")
            case ("unlock",):
                if input.decode() != self.key:
                    return CommandResult(1, "", "invalid key")
                self.locked.discard(name)
            case ("info", *_) if name in self.locked and self.now < self.there[name].back_at:
                # The manager has not yet tried to open its state.
                return replace(OK, output='{"LocalNodeState": "active", "ControlAvailable": true}')
            case ("info", *_) if name in self.locked:
                return replace(OK, output='{"LocalNodeState": "locked"}')
            case ("unlock-key", _) if self.key:
                return replace(OK, output=self.key)
            case ("service", "ls", *_):
                replicas = f"{int(self.now >= self.serves_at)}/1"
                row = {"Name": "db", "Mode": "replicated", "Replicas": replicas, "Reason": self.reason}
                return replace(OK, output=json.dumps(row))
            case _:
                return self.there[name].run(*words, input=input)
        return OK


@dataclass
class Cloud:
    folder: Path
    north: Region
    south: Region
    notes: tuple[str, ...] = ()
    failure: Exception | None = None

    def open(self, context: ProviderContext) -> Region:
        region = getattr(self, context.options.text("region"))
        region.options = context.options
        return region

    def discover(self, where: DiscoveryFilter) -> Discovery:
        if self.failure:
            raise self.failure
        deployments = [
            DiscoveredDeployment(
                name="shop", place=name, managers=3, workers=1, machines=machines, options=Options({"region": (name,)})
            )
            for name in ("north", "south")
            if where.region in ("", name) and (machines := tuple(getattr(self, name).machines()))
        ]
        return Discovery(tuple(deployments), self.notes)

    def up(self, region: str) -> None:
        run(
            f"up fake --name shop --region {region} --managers 3 --workers 1 -y --package {a_package(self.folder, '1')}"
        )


def run(line: str, *, input: str = "", status: int = 0) -> str:
    result = CliRunner().invoke(cli, ["deploy", *line.split()], input=input, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


def lose_records() -> None:
    shutil.rmtree(records.deployments_directory())


def listed(flags: str = "") -> Sequence[str]:
    return run(f"ls {flags} --format {{{{.Place}}}}:{{{{.State}}}}:{{{{.Record}}}}").splitlines()


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cloud:
    """The deployment `shop` in the north, with m1, m2, m3 and w1."""
    cloud = Cloud(tmp_path, north := Region(True), Region(True))
    spec = ProviderSpec("", (Option("region", "Where.", "NAME"),), cloud.open, discover=cloud.discover)
    monkeypatch.setitem(sys.modules, "fake_spec", SimpleNamespace(SPEC=spec))
    for name in ("aws", "azure"):
        monkeypatch.setitem(providers.PROVIDERS, name, providers.PROVIDERS["ssh"])
    monkeypatch.setitem(providers.PROVIDERS, "fake", providers.ProviderEntry("fake_spec", "In memory", extra="fake"))
    monkeypatch.setattr(shared, "Interaction", partial(Interaction, now=lambda: north.now, pause=north.pause))
    monkeypatch.setattr(caller, "_caller_address", lambda: north.caller)
    monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(tmp_path / "deployments"))
    monkeypatch.setattr(records.os, "fsync", lambda _: None)
    cloud.up("north")
    return cloud


def test_no_leader_sees_the_stop_and_the_remaining_cost_is_shown(cloud: Cloud):
    for _ in range(2):
        assert "$2.92" in run("stop")
        assert not cloud.north.running
    assert not cloud.north.leader_saw_the_stop


def test_other_commands_say_that_the_cluster_is_stopped(cloud: Cloud):
    run("stop")
    for line in ("status", "exec true", "exec --machine w1 true", f"upgrade --package {a_package(cloud.folder, '2')}"):
        assert "shop is stopped\n`pyswarm deploy start --name shop`" in run(line, status=1)
    assert "shop is stopped" in run("cost")
    assert "stopped machines" in run("logs")
    assert listed() == ["north:stopped:local"]


def test_start_waits_for_a_stopped_worker_that_the_managers_still_list_as_ready(cloud: Cloud):
    cloud.north.set("w1", state=MachineState.STOPPED)
    assert "shop is partly stopped: w1" in run("status", status=1)
    assert listed() == ["north:3 of 4 running:local"]
    run("start")
    assert cloud.north.there["w1"].is_up


def test_start_waits_for_services_except_those_that_failed_before(cloud: Cloud):
    run("stop")
    cloud.north.serves_at = 300
    assert "service db: 0 of 1 replicas run" in run("start --timeout 1m", status=1)
    run("start")
    assert cloud.north.now >= 300
    cloud.north.serves_at = 10**6
    run("stop")
    assert "failed before the stop: service db" in run("start")
    run("start", status=1)


@pytest.mark.parametrize(
    ("row", "is_pending"),
    [
        ({"Replicas": "1/1", "State": "crash loop"}, True),
        ({"Replicas": "0/1 (stopped)", "State": "completed"}, False),
        ({"Replicas": "2/2 (max 1 per node)"}, False),
        ({"Replicas": "0/1", "State": "down", "Mode": "replicated job"}, False),
    ],
)
def test_a_service_is_back_when_it_serves_or_has_nothing_to_run(row: dict[str, str], is_pending: bool):
    assert bool(pending_services([{"Name": "db", "Mode": "replicated", **row}])) == is_pending


def record_detected_address(address: str) -> None:
    record = records.existing(None)
    values = {**record.options.values, "admin-from": (address,), caller.DETECTED: ("admin-from",)}
    records.write(records.directory_of("shop"), replace(record, options=Options(values)))


def test_start_admits_an_address_that_an_interrupted_up_only_recorded(cloud: Cloud):
    cloud.north.caller = "192.0.2.2"
    record_detected_address("192.0.2.2")
    run("start --timeout 1m")


def test_upgrade_follows_only_a_detected_address(cloud: Cloud):
    cloud.north.caller, upgrade = "192.0.2.2", f"upgrade -y --package {a_package(cloud.folder, '2')}"
    assert "cannot log in" in run(upgrade, status=1)
    record_detected_address("192.0.2.1")
    assert "cannot log in" in run(f"{upgrade} --dry-run", status=1)
    run(upgrade)


def test_stop_goes_on_if_the_firewall_cannot_be_changed(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    def refuse() -> None:
        raise DeployError("throttled", remedy="")

    record_detected_address("192.0.2.1")
    cloud.north.caller = "192.0.2.2"
    monkeypatch.setattr(cloud.north, "admit", refuse)
    assert "failed to stop the daemons of m1" in run("stop")
    assert not cloud.north.running


@pytest.mark.parametrize(
    ("detected", "reason", "remedy"),
    [
        ("admin-from", "Connection timed out", "deploy start --name shop"),
        ("admin-from", "Permission denied", "ssh-add"),
        ("publish-from", "Connection timed out", "Check the address"),
    ],
)
def test_a_login_that_times_out_says_how_to_admit_a_new_address(
    detected: str, reason: str, remedy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    monkeypatch.setattr(shells.shutil, "which", lambda name: name)
    monkeypatch.setattr(shells, "run_locally", lambda *_, **__: CommandResult(255, "", reason))
    context = ProviderContext("shop", Options({caller.DETECTED: (detected,)}), tmp_path, print)
    with pytest.raises(Unreachable, match=remedy):
        cloud_shell(context, user="admin", address="m1.test", machine_id="m1").run("true")


def test_start_follows_the_caller_also_after_an_interruption(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    record_detected_address("192.0.2.1")
    monkeypatch.setattr(power, "update_context", lambda deployment, _: deployment.record.options.text("admin-from"))
    cloud.north.caller = "192.0.2.2"
    cloud.north.stop()
    cloud.north.failure = DeployError("throttled", remedy="")
    run("start", status=1)
    cloud.north.failure = None
    assert "with the context 192.0.2.2" in run("start")
    assert records.existing(None).options.text("admin-from") == "192.0.2.2"


def test_a_refused_stop_leaves_the_cluster_running(cloud: Cloud):
    cloud.north.failure = DeployError("access denied", remedy="")
    assert "access denied" in run("stop", status=1)
    assert not cloud.north.halted


def test_start_undoes_an_interrupted_stop(cloud: Cloud):
    cloud.north.failure = KeyboardInterrupt()
    CliRunner().invoke(cli, ["deploy", "stop"])
    assert cloud.north.halted == {"m1", "m2", "m3"}
    run("start")
    assert not cloud.north.halted


def test_resume_starts_only_daemons_that_stop_has_stopped(tmp_path: Path):
    (tmp_path / "run").mkdir()

    def script(name: str) -> str:
        text = (Path(shells.__file__).with_name("scripts") / f"{name}.sh").read_text()
        return subprocess.check_output(
            ["sh", "-ec", f'root=.; systemctl() {{ echo "$1"; }}\n{text}'], cwd=tmp_path, text=True
        )

    assert list(map(script, ["resume", "stop", "resume", "resume"])) == ["", "stop\n", "start\n", ""]


def test_an_autolocked_cluster_asks_before_the_stop_and_for_its_key_at_the_start(cloud: Cloud):
    cloud.north.key = "SWMKEY-made-up"
    assert "autolocked" in run("stop", input="n\n", status=1)
    assert not cloud.north.halted
    assert cloud.north.key not in run("stop --yes")
    assert "managers are locked" in run("start", status=1)
    assert "invalid key" in run("start", input="wrong\n", status=1)
    run("start", input=cloud.north.key)
    assert not cloud.north.locked


def test_up_unlocks_the_managers_that_it_starts(cloud: Cloud):
    cloud.north.key = "SWMKEY-made-up"
    run("stop --yes")
    run("up fake --name shop", input=cloud.north.key)
    assert not cloud.north.locked


def test_start_repairs_the_context_although_a_worker_is_dead(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    repaired = []
    monkeypatch.setattr(power, "update_context", lambda deployment, _: repaired.append(deployment.name))
    run("stop")
    cloud.north.there["w1"].is_dead = True
    assert "--replace MACHINE" in run("start --timeout 1m", status=1)
    assert repaired == ["shop"]


def test_start_waits_for_a_service_that_was_being_updated(cloud: Cloud):
    cloud.north.serves_at, cloud.north.reason = 300, "updating"
    run("stop")
    assert "failed before" not in run("start")
    assert cloud.north.now >= 300


def test_stop_fails_while_a_spot_machine_is_billed(cloud: Cloud):
    cloud.north.set("w1", is_spot=True)
    assert "spot machines" in run("stop", input="n\n", status=1)
    assert len(cloud.north.running) == 4
    assert "still run, and are billed: w1" in run("stop --yes", status=1)


def test_start_does_not_wait_for_a_deleted_machine(cloud: Cloud):
    run("stop")
    del cloud.north.there["w1"], cloud.north.nodes["w1"]
    assert "some machines are gone" in run("start", status=1)
    cloud.north.destroy()
    assert "has no machines" in run("stop", status=1)


def test_start_does_not_wait_for_a_spot_machine_without_capacity(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    cloud.north.set("w1", is_spot=True, state=MachineState.STOPPED)
    monkeypatch.setattr(cloud.north, "start", lambda: None)
    assert "did not start" in run("start", status=1)


def test_scale_points_the_context_at_the_remaining_machines(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    members = []
    monkeypatch.setattr(modify, "update_context", lambda _, cluster_state: members.extend(cluster_state.members))
    run("scale --managers 1 --yes")
    assert [member.machine.id for member in members] == cloud.north.running


def test_a_provider_that_cannot_stop_gives_a_remedy(cloud: Cloud):
    cloud.north = SimpleNamespace()
    for line in ("stop", "start"):
        assert "managers first" in run(line, status=1)


@pytest.mark.parametrize("failure", [DeployError("no credentials", remedy=""), ModuleNotFoundError(name="sdk")])
def test_ls_names_a_cloud_that_it_could_not_search(cloud: Cloud, failure: Exception):
    cloud.failure = failure
    assert "fake was not searched" in listed()[0]
    assert listed("--local") == ["north:unknown:local"]


def test_stop_and_down_without_the_record_need_confirmation(cloud: Cloud):
    lose_records()
    assert listed() == ["north:running:none"]
    assert (run("ls -q"), run("ls -q --provider fake").split()[-1]) == ("", "shop")
    for command in ("stop", "down"):
        assert "deploy ls" in run(command, status=1)
        assert "--provider" in run(f"{command} --name shop --yes", status=1)
        assert "no deployment other" in run(f"{command} --name other", status=1)
        assert "found by its tags on fake in north" in run(f"{command} --name shop", input="n\n", status=1)
    run("down --name shop --provider fake --yes --dry-run")
    assert len(cloud.north.running) == 4
    run("stop --name shop", input="y\n")
    assert listed() == ["north:stopped:none"]
    assert "All its volumes" in run("down --name shop", input="shop\n")
    assert not listed()


def test_down_never_guesses_between_namesakes(cloud: Cloud):
    lose_records()
    cloud.notes = ("south did not answer",)
    assert "incomplete" in run("down --name shop --provider fake --yes", status=1)
    cloud.up("south")
    lose_records()
    assert "--name shop --provider fake --region south" in run("down --name shop", input="shop\n", status=1)
    run("down --name shop --provider fake --region south --yes")
    assert (len(cloud.north.there), len(cloud.south.there)) == (4, 0)


def test_down_of_a_namesake_keeps_the_local_record_and_context(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    removed = []
    monkeypatch.setattr(down, "remove_context", removed.append)
    lose_records()
    cloud.up("south")
    assert listed() == ["south:running:local", "north:running:none"]
    assert "searches no cloud" in run("down --name shop --region north --forget --yes", status=1)
    run("down --name shop --provider fake --region north --yes")
    assert (listed(), removed) == (["south:running:local"], [])
    assert "data-of-w1" in run("down --name shop --provider fake --profile same-account --yes")
    assert (listed(), len(removed)) == ([], 1)


def test_start_bills_no_worker_of_a_cluster_whose_managers_were_deleted(cloud: Cloud):
    run("stop")
    for name in cloud.north.managers:
        del cloud.north.there[name]
    assert "no manager machine left" in run("start --timeout 1m", status=1)
    assert not cloud.north.running


@pytest.mark.parametrize(
    ("before_drain", "after_drain"),
    [("disconnected", "disconnected"), ("unknown", "down"), ("ready", "down"), ("down", "ready")],
)
def test_a_node_that_could_not_be_drained_keeps_its_cluster_volumes(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch, before_drain: str, after_drain: str
):
    inspect = cloud.north._node

    def with_state(name: str) -> dict:
        node = inspect(name)
        if name == "w1":
            node["Status"]["State"] = after_drain if "wait w1" in cloud.north.done else before_drain
        return node

    monkeypatch.setattr(cloud.north, "_node", with_state)
    cloud.north.with_cluster_volumes = ["w1"]
    assert "volume failover" in run("scale --remove w1 --yes", status=1)
    assert cloud.north.there["w1"].has_joined
