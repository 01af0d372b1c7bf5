"""A fake provider for `pyswarm deploy`: in-memory machines and their cluster, on a virtual clock.

It fails the test when a step loses the quorum, or deletes a machine whose node was not drained and removed. A restarted
node is unreachable for some seconds, during which the managers still report it ready, as real ones do.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pyswarm.deploy.machines.interface import DesiredCluster, Machine, MachineState, Price, PriceItem, Role
from pyswarm.deploy.machines.shells import CommandResult
from pyswarm.proto.errors import Unreachable

TOKEN = "SWMTKN-1-made-up-"
BROKEN = "broken"
"""The version of a package whose daemons never come up."""
"""The version of a package that predates --stop-after."""
_AWAY_SECONDS = 3.0


def a_package(folder: Path, version: str) -> Path:
    file = folder / f"pyswarm_{version}_amd64.deb"
    file.write_bytes(b"!<arch>\n" + version.encode())
    return file


def _version_in(package: Path) -> str:
    return package.read_text().partition("\n")[2]


@dataclass
class FakeNode:
    is_manager: bool
    is_drained: bool = False


@dataclass
class FakeMachine:
    world: "FakeDeployment"
    listing: Machine
    version: str = ""
    installed: str = ""
    has_joined: bool = False
    back_at: float = 0.0
    is_dead: bool = False
    registries: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    new_address: str = ""
    """What its node advertises, unknown to the provider."""

    @property
    def is_up(self) -> bool:
        return self.has_joined and not self.is_dead and self.version != BROKEN and self.world.now >= self.back_at

    def login(self) -> Sequence[str]:
        return ["ssh", self.listing.id]

    def run(self, *arguments: str, input: bytes | Path = b"", timeout_seconds: float = 60.0) -> CommandResult:
        assert not any(TOKEN in word for word in arguments)
        if self.is_dead:
            raise Unreachable(f"cannot log in to {self.listing.id}")
        if arguments[0] == "sh":
            return CommandResult(0, self._script(arguments[3].removeprefix("pyswarm-"), arguments[4:], input), "")
        if arguments[1] in ("init", "join"):
            assert arguments[1] == "join" or not self.world.nodes, "a second cluster"
            assert isinstance(input, bytes)
            self.world.admit(self, is_manager=input.decode() != f"{TOKEN}worker")
        elif arguments[1] == "leave":
            self.has_joined = False
            self.world.did("leave", self.listing.id)
        elif not self.is_up:
            return CommandResult(1, "", "Error: pyswarmd does not answer")
        elif arguments[1] == "info":
            role = "manager" if self.listing.id in self.world.managers else "worker"
            return _lines({"LocalNodeState": "active", "Role": role, "NodeID": self.listing.id})
        elif arguments[1] == "volume" and "--nodes" not in arguments:
            return _lines(*self.world.volume_rows(self.listing.id))
        elif self.listing.id not in self.world.managers or not self.world.has_quorum:
            return CommandResult(1, "", "Error: no leader")
        else:
            return self.world.control(*arguments[1:])
        return CommandResult(0, "", "")

    def _script(self, name: str, arguments: Sequence[str], input: bytes | Path) -> str:
        if name == "install":
            assert isinstance(input, Path)
            self.version, self.back_at = _version_in(input), self.world.now + _AWAY_SECONDS * self.has_joined
            self.world.did("install", self.listing.id)
        elif name == "start" and arguments:
            self.installed = f"{arguments[0]} {self.version}"
        elif name == "registries":
            self.registries = tuple(arguments)
        elif name == "options":
            self.options = tuple(arguments)
        elif name == "inspect":
            node = {"cluster_id": "c1", "role": "manager" if self.listing.id in self.world.managers else "worker"}
            node["node_id"] = self.listing.id
            info = f"system=Linux\narchitecture=amd64\nglibc=2.34\nversion={self.version}\ninstalled={self.installed}"
            info += "\nbtrfs=missing" * (self.listing.id in self.world.without_btrfs_progs)
            return info + f"\nkind={'deb' * bool(self.version)}" + f"\nnode={json.dumps(node)}" * self.has_joined
        return "its daemons' log" if name == "logs" else ""


def _lines(*objects: Any) -> CommandResult:
    return CommandResult(0, "".join(f"{json.dumps(each)}\n" for each in objects), "")


@dataclass
class FakeDeployment:
    """The provider, too. Machines are `m1` … and `w1` …, in three zones, and their nodes have the same ids."""

    is_self_bootstrapping: bool
    now: float = 0.0
    there: dict[str, FakeMachine] = field(default_factory=dict)
    nodes: dict[str, FakeNode] = field(default_factory=dict)
    done: list[str] = field(default_factory=list)
    interrupt_at: int | None = None
    """Simulate Ctrl-C after this many operations."""
    stillborn: Sequence[str] = ()
    undeletable: Sequence[str] = ()
    without_btrfs_progs: Sequence[str] = ()
    without_volumes: Sequence[str] = ()
    with_cluster_volumes: Sequence[str] = ()
    with_stranded_tasks: Sequence[str] = ()
    prediction_failure: CommandResult | None = None

    def pause(self, seconds: float) -> None:
        self.now += seconds

    def did(self, *words: str) -> None:
        self.done.append(" ".join(words))
        assert len(self.managers) < 2 or self.has_quorum, f"the quorum is lost: {self.done}"
        if len(self.done) == self.interrupt_at:
            raise KeyboardInterrupt

    @property
    def managers(self) -> list[str]:
        return [name for name, node in list(self.nodes.items()) if node.is_manager]

    @property
    def has_quorum(self) -> bool:
        return 2 * sum(self.there[name].is_up for name in self.managers) > len(self.managers)

    def admit(self, machine: FakeMachine, *, is_manager: bool) -> None:
        machine.has_joined, self.nodes[machine.listing.id] = True, FakeNode(is_manager)
        self.did("join", machine.listing.id)

    def control(self, *words: str) -> CommandResult:
        match words:
            case ("node", "ls" | "inspect", *_):
                return _lines(*map(self._node, self.nodes))
            case ("volume", "ls", "--nodes", "--format", "json", *filters):
                names = [text.removeprefix("--filter=node=") for text in filters]
                output = _lines(*(row for name in names for row in self.volume_rows(name))).output
                return CommandResult(int(not all(self.there[name].is_up for name in names)), output, "")
            case ("why", "--drained", "--format", "json", *flags):
                names = [text.removeprefix("--without=") for text in flags]
                stranded = {"name": "db", "outcome": "stays down", "cause": "no suitable node", "of_a_later_release": 1}
                services = [stranded for name in names if name in self.with_stranded_tasks]
                return self.prediction_failure or _lines({"losses": [{"node_ids": names, "services": services}]})
            case ("raft", *_):
                members = [{"NodeID": n, "Hostname": n, "Voter": self.there[n].is_up, "Lag": 0} for n in self.managers]
                return _lines({"Members": members})
            case ("join-token", _, role):
                return CommandResult(0, f"{TOKEN}{role}\n", "")
            case ("unlock-key", *_):
                return CommandResult(1, "", "Error: no unlock key is set: the cluster is not autolocked")
            case ("node", "update", *_, name):
                self.nodes[name].is_drained = True
                self.did("wait" if "--wait" in words else "drain", name)
                if "--wait" in words and name in self.with_stranded_tasks:
                    return CommandResult(1, "", f"Error: task db.1 of node {name} has nowhere to run")
            case ("node", "demote", name):
                self.nodes[name].is_manager = False
                self.did("demote", name)
            case ("node", "rm", name) if name in self.with_cluster_volumes:
                return CommandResult(1, "", f"Error: node {name} can't be removed: it has cluster volume pg")
            case ("node", "rm", *_, name):
                assert self.nodes.pop(name) == FakeNode(is_manager=False, is_drained=True)
                self.did("forget", name)
            case _:
                raise AssertionError(words)
        return CommandResult(0, "", "")

    def volume_rows(self, name: str) -> list[dict[str, str]]:
        return [] if name in self.without_volumes else [{"Name": f"data-of-{name}", "Driver": "local", "NodeID": name}]

    def _node(self, name: str) -> Any:
        node, machine = self.nodes[name], self.there[name]
        is_down = machine.is_dead or machine.version == BROKEN or not machine.has_joined
        manager = {"Reachability": "unreachable" if is_down else "reachable", "Leader": name == self.managers[0]}
        return {
            "ID": name,
            "Spec": {
                "Role": "manager" if node.is_manager else "worker",
                "Availability": "drain" if node.is_drained else "active",
            },
            "Description": {"Hostname": name, "Engine": {"EngineVersion": machine.version}},
            "Status": {"State": "down" if is_down else "ready", "Addr": machine.new_address or machine.listing.address},
            "ManagerStatus": manager if node.is_manager else {},
        }

    # -- the port

    def check(self, desired: DesiredCluster) -> Sequence[str]:
        return ()

    def price(self, desired: DesiredCluster) -> Price:
        return Price((PriceItem("machine", desired.managers + desired.workers, 0.01),))

    def plan(self, desired: DesiredCluster) -> Sequence[str]:
        return [f"have {desired.managers} managers"]

    def apply(self, desired: DesiredCluster) -> None:
        assert desired.artefact is not None
        assert desired.artefact.file is not None
        for role, wanted in ((Role.MANAGER, desired.managers), (Role.WORKER, desired.workers)):
            missing = wanted - sum(each.listing.role is role for each in self.there.values())
            assert missing >= 0, "a cloud would delete machines of its own choice"
            for n in [n for n in range(1, 99) if f"{role[0]}{n}" not in self.there][:missing]:
                name = f"{role[0]}{n}"
                listing = Machine(name, role, MachineState.RUNNING, f"address-of-{name}", zone=f"z{n % 3}")
                machine = self.there[name] = FakeMachine(self, listing, is_dead=name in self.stillborn)
                if self.is_self_bootstrapping and not machine.is_dead:
                    machine.version = _version_in(desired.artefact.file)
                    self.admit(machine, is_manager=role is Role.MANAGER)
                self.did("make", name)

    def machines(self) -> Sequence[Machine]:
        return [each.listing for each in self.there.values()]

    def remove(self, machines: Sequence[Machine], desired: DesiredCluster) -> None:
        for machine in machines:
            assert machine.id not in self.nodes
            del self.there[machine.id]
            self.did("delete", machine.id)

    def shell(self, machine: Machine) -> FakeMachine:
        return self.there[machine.id]

    def boot_log(self, machine: Machine) -> str:
        return "\x1b[2Jno space left on device"

    def load_balancer_address(self) -> str:
        return "balancer.test"

    def destroy(self) -> None:
        self.there.clear()
        self.nodes.clear()

    def leftovers(self) -> Sequence[str]:
        return [*self.there, *self.undeletable]
