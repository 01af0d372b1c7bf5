"""The provider-independent behaviour of `pyswarm deploy`, run from the command line against in-memory machines."""

import json
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from lib.fakes.deployment import BROKEN, FakeDeployment, FakeMachine, a_package

from pyswarm.cli.main import cli
from pyswarm.deploy.machines import providers, records
from pyswarm.deploy.machines.cloud_options import LOAD_BALANCER_OPTION, REGISTRY_OPTION
from pyswarm.deploy.machines.commands import shared
from pyswarm.deploy.machines.interface import DataLossWarning, Machine, Option, Options, ProviderSpec
from pyswarm.deploy.machines.ssh.spec import SPEC as SSH_SPEC
from pyswarm.deploy.machines.steps.deployment import Deployment, Interaction
from pyswarm.deploy.machines.steps.machine_info import MachineInfo
from pyswarm.proto.errors import Unreachable

OPTIONS = (
    Option("region", "Where.", "NAME", default="north", is_fixed=True),
    Option("open", "A port.", "PORT", is_repeated=True),
    Option("spot", "Cheap."),
    LOAD_BALANCER_OPTION,
    REGISTRY_OPTION,
)


@dataclass
class User:
    world: FakeDeployment
    folder: Path

    def run(self, line: str, *, input: str = "", status: int = 0) -> str:
        """`@1` stands for the package of version 1."""
        words = [str(a_package(self.folder, word[1:])) if word[0] == "@" else word for word in line.split()]
        done = CliRunner().invoke(cli, ["deploy", *words], input=input, catch_exceptions=False)
        assert done.exit_code == status, done.output
        return done.output

    def has(self, managers: int = 3, workers: int = 2) -> FakeDeployment:
        self.run(f"up fake --package @1 --managers {managers} --workers {workers} --yes")
        self.world.done.clear()
        return self.world


@pytest.fixture
def make_user(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> Callable[..., User]:
    def make(*, is_self_bootstrapping: bool = True) -> User:
        world, folder = FakeDeployment(is_self_bootstrapping), tmp_path_factory.mktemp("user")
        spec = ProviderSpec("", OPTIONS, lambda _: world, is_self_bootstrapping=is_self_bootstrapping)
        monkeypatch.setitem(sys.modules, "fake_spec", SimpleNamespace(SPEC=spec))
        monkeypatch.setitem(providers.PROVIDERS, "fake", providers.ProviderEntry("fake_spec", "In memory"))
        monkeypatch.setattr(shared, "Interaction", partial(Interaction, now=lambda: world.now, pause=world.pause))
        monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(folder / "deployments"))
        # Each record would wait for the disk.
        monkeypatch.setattr(records.os, "fsync", lambda _: None)
        return User(world, folder)

    return make


@pytest.fixture
def user(make_user: Callable[..., User]) -> User:
    return make_user()


@pytest.mark.parametrize(
    ("flags", "answer", "status", "message"),
    [
        pytest.param("", "n\n", 1, "nothing was changed", id="no"),
        pytest.param("", "\n", 1, "nothing was changed", id="just Enter"),
        pytest.param("", "", 1, "add --yes", id="no input"),
        pytest.param("--dry-run", "", 0, "have 3 managers", id="a dry run"),
    ],
)
def test_the_price_is_shown_and_nothing_is_made_without_a_yes(
    user: User, flags: str, answer: str, status: int, message: str
):
    output = user.run(f"up fake --package @1 {flags}", input=answer, status=status)
    assert "$36.50" in output
    assert message in output
    assert (user.world.done, records.deployments_directory().exists()) == ([], False)


def test_a_second_up_reuses_the_record_without_prompts_or_the_first_file(user: User):
    assert "ssh m1" in user.run("up fake --package @1 --region south --open 80 --spot --workers 1", input="y\n")
    a_package(user.folder, "1").unlink()
    del user.world.there["w1"], user.world.nodes["w1"]
    user.run("up fake")
    assert sorted(user.world.nodes) == ["m1", "m2", "m3", "w1"]
    unset = {"load-balancer": (), "registry": ()}
    assert records.existing(None).options.values == {"region": ("south",), "open": ("80",), "spot": ("true",), **unset}
    user.run("up fake --open= --no-spot", input="y\n")
    assert records.existing(None).options.values == {"region": ("south",), "open": (), "spot": (), **unset}


@pytest.mark.parametrize("is_self_bootstrapping", [True, False])
def test_up_names_the_machines_that_lack_btrfs_progs(make_user: Callable[..., User], is_self_bootstrapping: bool):
    user = make_user(is_self_bootstrapping=is_self_bootstrapping)
    user.world.without_btrfs_progs = ["m2", "w1"]
    output = user.run("up fake --package @1 --workers 2 --yes")
    assert "Warning: btrfs-progs is missing on m2, w1, so cluster volumes cannot be placed there" in output
    assert "`apt install btrfs-progs`" in output

    user.world.without_btrfs_progs = []
    assert "btrfs" not in user.run("up fake")


def test_up_warns_of_a_machine_that_it_cannot_check_for_btrfs_progs(user: User, monkeypatch: pytest.MonkeyPatch):
    def refusing_w1(deployment: Deployment, machine: Machine) -> MachineInfo:
        if machine.id == "w1":
            raise Unreachable("cannot log in to w1")
        return machine_info(deployment, machine)

    machine_info = Deployment.machine_info
    user.run("up fake --package @1 --workers 2 --yes")
    user.world.without_btrfs_progs = ["w2"]
    monkeypatch.setattr(Deployment, "machine_info", refusing_w1)

    output = user.run("up fake")

    assert "Warning: cannot tell whether w1 has btrfs-progs, which cluster volumes need: cannot log in to w1" in output
    assert "Warning: btrfs-progs is missing on w2," in output


def test_up_again_asks_before_the_provider_deletes_machines(user: User, monkeypatch: pytest.MonkeyPatch):
    user.run("up fake --package @1 --yes")
    user.world.done.clear()
    del user.world.there["w1"], user.world.nodes["w1"]
    monkeypatch.setattr(user.world, "check", lambda desired: [DataLossWarning("all is recreated.")])
    assert "Warning: all is recreated." in user.run("up fake", input="n\n", status=1)
    assert user.world.done == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("up fake --region south", "created with --region north"),
        ("up fake --package @2", "`pyswarm deploy upgrade`"),
        ("up fake --name ../x --package @1", "invalid deployment name"),
        ("up fake --name other", "Missing option '--package'"),
        ("up ssh", "a deployment of the provider fake"),
        ("scale", "Specify what to change"),
        ("scale --managers 2", "1, 3, 5 or 7"),
        ("scale --workers -1", "0 to 5000"),
        ("scale --remove m1", "invalid number of managers (2)"),
        ("scale --remove w9", "no machine 'w9'"),
        ("scale --remove w1 --workers 5", "not both"),
        ("scale --add-worker x", "use --managers and --workers"),
        ("upgrade", "Missing option '--package'"),
        ("status --name other", "Existing deployments: pyswarm"),
        ("down --yes", "--yes needs --name"),
    ],
)
def test_invalid_input_is_rejected_before_anything_changes(user: User, line: str, message: str):
    world, before = user.has(), records.existing(None)
    assert message in user.run(line, status=1)
    assert (world.done, records.existing(None)) == ([], before)


def test_a_machine_that_never_comes_up_is_named_with_its_console(user: User):
    user.world.stillborn = ["w2"]
    output = user.run("up fake --package @1 --yes --timeout 2m", status=1)
    assert "--- the log of w2\n(cannot log in to w2)\n[2Jno space left on device" in output
    assert "waited 120 s for\n  w2: it has not joined" in output
    assert "only 1 of 2 workers are ready" in user.run("status", status=1)
    assert user.run("logs").startswith("--- the log of w2")
    user.run("scale --workers 1 --yes")
    assert [json.loads(line)["Ready"] for line in user.run("status --format json").splitlines()] == [True] * 4


def test_all_departing_nodes_start_draining_before_the_first_wait(user: User):
    world = user.has(workers=3)
    assert "loses its volumes: data-of-w3" in user.run("scale --workers 1", input="y\n")
    assert world.done[:4] == ["drain w2", "drain w3", "wait w2", "wait w3"]


def test_no_machine_is_removed_until_its_tasks_can_run_elsewhere(user: User):
    world = user.has(workers=3)
    world.with_stranded_tasks = ["w3"]
    output = user.run("scale --workers 1 --yes", status=1)
    assert "w3 was not drained, so no machine was removed: task db.1 of node w3 has nowhere to run" in output
    assert "pyswarm volume move" in output
    assert {"w2", "w3"} <= world.nodes.keys()
    world.with_stranded_tasks = ()
    user.run("scale --workers 1 --yes")
    assert [name for name in world.there if name.startswith("w")] == ["w1"]


def test_a_machine_that_is_down_is_not_deleted_with_its_cluster_volumes(user: User):
    world = user.has(workers=2)
    world.there["w2"].is_dead, world.with_cluster_volumes = True, ["w2"]
    assert "it has cluster volume pg" in user.run("scale --remove w2 --yes", status=1)
    assert "w2" in world.there


def test_a_manager_is_not_taken_out_while_the_others_need_it(user: User):
    world = user.has(managers=5, workers=0)
    world.there["m2"].is_dead = world.there["m3"].is_dead = True
    user.run("scale --remove m4 --remove m5 --yes --timeout 10s", status=1)
    assert len(world.managers) == 5
    user.run("scale --managers 3 --yes")
    assert world.managers == ["m1", "m4", "m5"]


def test_an_upgrade_installs_on_followers_then_the_leader_then_workers_once_each(user: User):
    world = user.has()
    user.run("upgrade --package @2 --dry-run")
    user.run("upgrade --package @2", input="y\n")
    user.run("upgrade --package @2")
    assert world.done == [f"install {name}" for name in ("m2", "m3", "m1", "w1", "w2")]
    user.run("scale --workers 3 --yes")
    assert world.there["w3"].version == "2"


def test_a_package_from_before_the_previous_release_is_refused_before_anything_is_made(user: User) -> None:
    assert "is too old for this version" in user.run("up fake --package @0.6.0 --yes", status=1)
    assert (user.world.done, records.deployments_directory().exists()) == ([], False)


def test_an_upgrade_that_skips_a_release_is_refused_before_anything_is_installed(
    user: User, monkeypatch: pytest.MonkeyPatch
):
    with monkeypatch.context() as old_client:
        old_client.setattr("pyswarm.deploy.machines.steps.converge.is_too_old", lambda _: False)
        user.run("up fake --package @0.6.0 --managers 3 --workers 1 --yes")
    user.world.done.clear()
    for flag in ("--dry-run", "--yes"):
        output = user.run(f"upgrade --package @0.8.0 {flag}", status=1)
        assert ("(0.6.0) is too old for a rolling upgrade" in output, "Upgrade cold" in output) == (True, True)
    assert user.world.done == []

    user.run("upgrade --package @0.7.0 --yes")
    user.run("upgrade --package @0.8.0 --yes")
    assert user.world.there["w1"].version == "0.8.0"


def test_an_upgrade_never_has_the_provider_delete_machines(user: User, monkeypatch: pytest.MonkeyPatch):
    world = user.has()
    monkeypatch.setattr(world, "check", lambda desired: [DataLossWarning("all is recreated.")])
    assert "on any change, all is recreated." in user.run("upgrade --package @2 --yes", status=1)
    assert world.done == []


def test_an_ordinary_warning_does_not_stop_an_upgrade(user: User, monkeypatch: pytest.MonkeyPatch):
    world = user.has(1, 0)
    monkeypatch.setattr(world, "check", lambda desired: ["the quota is nearly used."])
    assert "Warning: the quota is nearly used." in user.run("upgrade --package @2 --yes")
    assert world.done == ["install m1"]


def test_only_a_dry_run_prints_the_providers_plan(user: User):
    assert "have 3 managers" not in user.run("up fake --package @1 --yes")


def test_a_broken_package_takes_down_only_one_node_even_if_retried(user: User):
    world = user.has()
    for _ in range(2):
        assert "its daemons' log" in user.run(f"upgrade --package @{BROKEN} --yes --timeout 10s", status=1)
    assert world.done == ["install m2"]
    user.run("upgrade --package @1 --yes")
    assert all(each.is_up and each.version == "1" for each in world.there.values())


def test_no_manager_is_restarted_while_another_is_away(user: User):
    world = user.has()
    world.there["m3"].back_at = 1000
    assert "m3: it must be reachable" in user.run("upgrade --package @2 --yes --timeout 10s", status=1)
    assert world.done == []


@pytest.mark.long
@pytest.mark.parametrize("is_self_bootstrapping", [True, False], ids=["a cloud", "through shells"])
@pytest.mark.parametrize(
    ("before", "line", "names", "version"),
    [
        pytest.param(None, "up fake --package @1 --workers 1", "m1 m2 m3 w1", "1", id="up"),
        pytest.param((3, 1), "scale --managers 1 --workers 2", "m1 w1 w2", "1", id="scale"),
        pytest.param((3, 1), "upgrade --package @2", "m1 m2 m3 w1", "2", id="upgrade"),
    ],
)
def test_a_command_that_is_interrupted_after_any_step_resumes(
    make_user: Callable[..., User],
    is_self_bootstrapping: bool,
    before: tuple[int, int] | None,
    line: str,
    names: str,
    version: str,
):
    def begun() -> User:
        user = make_user(is_self_bootstrapping=is_self_bootstrapping)
        if before:
            user.has(*before)
        return user

    whole = begun()
    whole.run(f"{line} --yes")
    for step in range(len(whole.world.done)):
        user = begun()
        world = user.world
        world.interrupt_at = step + 1
        user.run(f"{line} --yes", status=130)
        world.interrupt_at = None
        user.run(f"{line} --yes")
        assert sorted(world.nodes) == sorted(world.there) == names.split(), world.done
        assert all(each.is_up and each.version == version for each in world.there.values())
        assert not any(node.is_drained for node in world.nodes.values())


def test_two_commands_do_not_change_one_deployment_at_once(user: User):
    world = user.has()
    with records.locked(records.directory_of("pyswarm"), expected=records.existing(None)):
        assert "another command is changing" in user.run("scale --workers 3 --yes", status=1)
        user.run("status")
    assert world.done == []


def test_down_requires_the_name_and_forgets_only_deleted_machines(user: User):
    world = user.has()
    assert "name does not match" in user.run("down", input="y\n", status=1)
    assert "  w2" in user.run("down --dry-run")
    assert len(world.there) == 5
    world.undeletable = ["a bucket"]
    assert "these resources of pyswarm remain:\n  a bucket" in user.run("down", input="pyswarm\n", status=1)
    assert user.run("ls --local -q") == "pyswarm\n"
    user.run("down --forget --name pyswarm --yes")
    assert list(records.deployments_directory().iterdir()) == []


def test_a_cost_estimate_changes_nothing(user: User):
    world = user.has()
    assert "$73.00" in user.run("cost --workers 7")
    assert (world.done, records.existing(None).desired.workers) == ([], 2)


def test_a_damaged_record_is_reported_with_its_file_name(user: User):
    user.has()
    (records.directory_of("pyswarm") / "deployment.json").write_text("{")
    assert "deployment.json is damaged" in user.run("status", status=1)


def test_up_and_status_print_the_load_balancer_also_after_scale_and_upgrade(make_user: Callable[..., User]) -> None:
    user, line = make_user(), "\nLoad balancer: balancer.test\n"
    assert line not in user.run("up fake --package @1 --yes")
    assert line in user.run("up fake --load-balancer --yes")
    user.run("scale --workers 3 --yes")
    user.run("upgrade --package @2 --yes")
    assert line in user.run("status")
    assert {json.loads(each)["LoadBalancer"] for each in user.run("status --format json").splitlines()} == {
        "balancer.test"
    }
    assert "balancer" not in user.run("status --quiet")


def test_a_change_of_registries_reaches_running_machines(make_user: Callable[..., User]) -> None:
    user = make_user()
    world = user.has(1, 1)
    user.run("up fake --registry A.test --registry b.test --yes")
    user.run("scale --workers 2 --yes")
    assert [each.registries for each in world.there.values()] == [("a.test", "b.test")] * 3
    user.run("up fake --registry= --yes")
    assert [each.registries for each in world.there.values()] == [()] * 3


def test_options_that_an_earlier_version_did_not_store_cause_no_prompt(user: User) -> None:
    user.has(1, 1)
    record = records.existing(None)
    stored = {
        name: values for name, values in record.options.values.items() if name not in ("load-balancer", "registry")
    }
    records.write(records.directory_of(record.desired.name), replace(record, options=Options(stored)))
    user.run("up fake")


@pytest.mark.parametrize("provider", ["ssh", "lab"])
@pytest.mark.parametrize(("flag", "remedy"), [("--load-balancer", "your own load"), ("--registry=a", "pyswarm login")])
def test_providers_without_a_cloud_refuse_its_options(
    make_user: Callable[..., User], provider: str, flag: str, remedy: str
) -> None:
    output = make_user().run(f"up {provider} {flag} --dry-run", status=1)
    assert f"the provider {provider} does not support {flag.partition('=')[0]}" in output
    assert remedy in output


def test_every_node_gets_the_ports_and_the_first_also_the_network_settings(
    make_user: Callable[..., User], monkeypatch: pytest.MonkeyPatch
) -> None:
    commands, run = {}, FakeMachine.run

    def record(machine: FakeMachine, *arguments: str, **options: Any) -> Any:
        commands[arguments[1]] = " ".join(arguments)
        return run(machine, *arguments, **options)

    monkeypatch.setattr(FakeMachine, "run", record)
    flags = "--manager-port 3377 --raft-port 8946 --data-path-port 5789 --default-addr-pool 10.200.0.0/16"
    user = make_user(is_self_bootstrapping=False)
    module = sys.modules["fake_spec"]
    network_options = tuple(option for option in SSH_SPEC.options if option.metavar in ("PORT", "CIDR"))
    monkeypatch.setattr(module, "SPEC", replace(module.SPEC, options=network_options))
    user.run(f"up fake --package @1 --managers 1 --workers 1 --yes {flags}")
    assert commands["init"].endswith(":3377 --raft-port=8946 --data-path-port=5789 --default-addr-pool=10.200.0.0/16")
    assert ":3377 --raft-port=8946 " in commands["join"]


def test_scale_removes_the_right_node_after_two_have_swapped_addresses(make_user: Callable[..., User]):
    user = make_user(is_self_bootstrapping=False)
    world = user.has(managers=1)
    world.there["w1"].new_address, world.there["w2"].new_address = "address-of-w2", "address-of-w1"
    user.run("scale --remove w1 --yes")
    assert sorted(world.nodes) == ["m1", "w2"]


def test_a_machine_is_asked_for_its_node_if_none_is_recorded_and_its_address_has_changed(user: User):
    world = user.has(managers=1)
    world.there["w1"].new_address = "elsewhere"
    user.run("scale --remove w1 --yes")
    assert sorted(world.nodes) == ["m1", "w2"]


@pytest.mark.parametrize("flag", ["--provider fake", "--region north"])
def test_forget_refuses_flags_that_select_a_cloud(user: User, flag: str):
    user.has(1, 0)
    assert "searches no cloud" in user.run(f"down --forget --name pyswarm --yes {flag}", status=1)
    assert records.names() == ["pyswarm"]
