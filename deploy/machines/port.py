"""The port between `pyswarm deploy` and a provider of machines.

A provider makes, lists and deletes machines, and gives a shell on each. It asks no question, prints nothing, waits for
no node, and neither drains nor upgrades: `steps/` does that for all of them. Every call may be interrupted and made
again, and has a deadline. What goes wrong is raised as `DeployError`, with the cause and the remedy.

    up        check, price, [plan | apply], then machines and shell until all nodes are ready; boot_log of a straggler
    scale     out as `up`; in: the nodes are drained and leave, then remove
    upgrade   check, apply with the new artefact (for machines to come), then the package through each shell
    down      destroy, leftovers
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Protocol

from pyswarm.deploy.machines.shells import Shell
from pyswarm.proto.errors import FailedPrecondition

HOURS_A_MONTH = 730

Say = Callable[[str], None]
"""Takes one line of progress, from any thread."""


class DeployError(FailedPrecondition):
    def __init__(self, message: str, *, remedy: str) -> None:
        super().__init__(message, remedy=remedy)


class Loss(str):
    """A warning that `apply` deletes machines that may have data. The user is asked first."""

    __slots__ = ()


class Role(StrEnum):
    MANAGER = "manager"
    WORKER = "worker"


@dataclass(frozen=True)
class Artefact:
    """A .deb or a tarball of `make package`: a file here, or a URL that machines fetch. One of the two is set."""

    name: str
    """The file's name: letters, digits and `._+~-`; it ends in `.deb` or `.tar.gz`."""
    sha256: str
    path: str = ""
    """Absolute; from `apply` on it is a copy in the deployment's folder."""
    url: str = ""

    @property
    def is_deb(self) -> bool:
        return self.name.endswith(".deb")

    @property
    def file(self) -> Path | None:
        return Path(self.path) if self.path else None


@dataclass(frozen=True)
class Wish:
    """The cluster that is wanted. All that only some providers know is in their `Options`."""

    name: str
    """1 to 24 small letters, digits and single hyphens; a letter first, and no hyphen last."""
    managers: int
    """1, 3, 5 or 7."""
    workers: int
    artefact: Artefact | None
    """None only where the offer `needs_package` not."""


class MachineState(StrEnum):
    STARTING = "starting"
    RUNNING = "running"
    STOPPED = "stopped"
    """Off, or out of reach."""
    LEAVING = "leaving"


@dataclass(frozen=True)
class Machine:
    """A machine as its provider sees it; one that is deleted is not listed."""

    id: str
    """What users type to name it: an instance's id, a virtual machine's name."""
    role: Role
    state: MachineState
    address: str = ""
    """The one that its node advertises: by it a machine's node is found. Empty until it is known."""
    public_address: str = ""
    zone: str = ""
    size: str = ""
    is_spot: bool = False


@dataclass(frozen=True)
class PriceItem:
    what: str
    count: float
    dollars_an_hour: float | None
    """Of one; None if it is not known."""


@dataclass(frozen=True)
class Price:
    items: tuple[PriceItem, ...] = ()
    """Empty where nothing is paid for: then `up` asks no question."""
    note: str = ""
    """Where the figures are from, and what they leave out."""


class Provider(Protocol):
    """The machines of one deployment. `Offer.open` makes it."""

    def check(self, wish: Wish) -> Sequence[str]:
        """Raise what would make `apply` fail, or what cannot be changed; return warnings. Changes nothing."""

    def price(self, wish: Wish) -> Price: ...

    def plan(self, wish: Wish) -> Sequence[str]:
        """Return what `apply` would make or change, a line each. Changes nothing."""

    def apply(self, wish: Wish) -> None:
        """Make what is missing, or go on with what was interrupted, and say what happens.

        It never replaces or restarts a machine that runs: another artefact is for the machines that come later.
        """

    def machines(self) -> Sequence[Machine]:
        """Return the machines; none before `apply` and after `destroy`."""

    def remove(self, machines: Sequence[Machine], wish: Wish) -> None:
        """Delete just these, whose nodes have left, and have none replace them. `wish` has the numbers without them."""

    def shell(self, machine: Machine) -> Shell:
        """Return the way to run commands there, without connecting yet. For clouds: `shells.SshShell`."""

    def boot_log(self, machine: Machine) -> str:
        """Return what the machine said while it came up, without logging in to it; empty if there is nothing."""

    def destroy(self) -> None:
        """Delete all that `apply` made, also half of it or nothing, and return when it is gone."""

    def leftovers(self) -> Sequence[str]:
        """Return what still exists of the deployment, a line each."""


@dataclass(frozen=True)
class Option:
    """A flag of `pyswarm deploy up PROVIDER`. It is remembered: the other commands and the next `up` need it not."""

    name: str
    """Without the dashes in front: `manager-size`."""
    help: str
    metavar: str = ""
    """Empty for a flag that takes no value."""
    default: str = ""
    is_required: bool = False
    is_repeated: bool = False
    is_fixed: bool = False
    """Whether another value is refused once the deployment exists, as another region is."""


@dataclass(frozen=True)
class Options:
    """What was given, or else the defaults, by `Option.name`. A flag that is set has the value `true`."""

    values: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def text(self, name: str) -> str:
        return next(iter(self.texts(name)), "")

    def texts(self, name: str) -> tuple[str, ...]:
        return self.values.get(name, ())

    def machines(self, role: Role) -> tuple[str, ...]:
        """Return the ids of the machines that are listed, where the offer `names_machines`."""
        return tuple(text.partition("=")[0] for text in self.texts(role))

    def is_set(self, name: str) -> bool:
        return self.text(name) == "true"


@dataclass(frozen=True)
class Context:
    """What a provider is opened with."""

    name: str
    options: Options
    folder: Path
    """The deployment's own on this machine, mode 0700, for files such as `known_hosts`. It exists from just before the
    first `apply` until `down` has left nothing."""
    say: Say


@dataclass(frozen=True)
class Offer:
    """What `pyswarm deploy` knows of a provider before it is opened. Its module imports no library of an extra."""

    example: str
    """What follows `pyswarm deploy up PROVIDER` in the help."""
    options: tuple[Option, ...]
    open: Callable[[Context], Provider]
    """Imports the provider's libraries; `offers.py` explains a ModuleNotFoundError. It calls nobody yet."""
    forms_itself: bool = True
    """Whether machines install the package and join by themselves. Else it is done through their shells."""
    needs_package: bool = True
    names_machines: bool = False
    """Whether the options `manager` and `worker` list the machines, each as `ID` or `ID=…`, in place of numbers."""
