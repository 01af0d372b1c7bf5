"""The interface between `pyswarm deploy` and a provider of machines.

A provider creates, lists and deletes machines, and gives a shell on each. It does not prompt, print, wait for nodes,
drain or upgrade: `steps/` does that for all providers. Every call has a timeout, and may be interrupted and repeated.
Failures are raised as `DeployError`, with a cause and a remedy.

   up        check, price, [plan | apply], then machines and shell until all nodes are ready; boot_log if one is late
   scale     out: as `up`; in: the nodes are drained and leave, then remove
   upgrade   check, apply with the new artefact (for future machines), then install the package through each shell
   stop      the daemons are stopped through the shells, then stop, stopped_price
   start     start, [admit], then machines and shell until the nodes and services are back
   down      destroy, leftovers
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Protocol, runtime_checkable

from pyswarm.common.values.firewall_ports import FirewallRule
from pyswarm.deploy.machines.shells import Shell
from pyswarm.proto.errors import FailedPrecondition

HOURS_PER_MONTH = 730
ARCHITECTURES = {"amd64": "amd64", "x86_64": "amd64", "arm64": "arm64", "aarch64": "arm64"}
"""Debian's name for each supported CPU architecture, by Debian's or the kernel's name."""

Report = Callable[[str], None]
"""Receives one line of progress, from any thread."""


class DeployError(FailedPrecondition):
    def __init__(self, message: str, *, remedy: str) -> None:
        super().__init__(message, remedy=remedy)


class DataLossWarning(str):
    """A warning that `apply` deletes machines that may have data. The user is asked first."""

    __slots__ = ()


class Role(StrEnum):
    MANAGER = "manager"
    WORKER = "worker"


@dataclass(frozen=True)
class Artefact:
    """A .deb or tarball from `make package`. Either `path` (a local file) or `url` (fetched by machines) is set."""

    name: str
    """The file's name: letters, digits and `._+~-`; it ends in `.deb` or `.tar.gz`."""
    sha256: str
    path: str = ""
    """An absolute path. Once `apply` runs, it refers to a copy in the deployment's directory."""
    url: str = ""

    @property
    def version(self) -> str:
        """The rest of its file name, which begins with the version unless the file was renamed."""
        return self.name.removeprefix("pyswarm")[1:]

    @property
    def is_deb(self) -> bool:
        return self.name.endswith(".deb")

    @property
    def architecture(self) -> str:
        """`amd64` or `arm64`; empty if the file was renamed."""
        return next((architecture for word, architecture in ARCHITECTURES.items() if word in self.name), "")

    @property
    def file(self) -> Path | None:
        return Path(self.path) if self.path else None


@dataclass(frozen=True)
class DesiredCluster:
    """The desired state of a cluster. Provider-specific settings are in `Options`."""

    name: str
    """1 to 24 lowercase letters, digits and single hyphens; a letter first, and no hyphen last."""
    managers: int
    """1, 3, 5 or 7."""
    workers: int
    artefact: Artefact | None
    """None only if the spec does not set `needs_package`."""

    @property
    def counts(self) -> dict[Role, int]:
        return {Role.MANAGER: self.managers, Role.WORKER: self.workers}


class MachineState(StrEnum):
    STARTING = "starting"
    RUNNING = "running"
    STOPPED = "stopped"
    """Powered off or unreachable."""
    LEAVING = "leaving"


@dataclass(frozen=True)
class Machine:
    """A machine as reported by its provider. Deleted machines are not listed."""

    id: str
    """The name that users refer to it by: an instance id or a VM name."""
    role: Role
    state: MachineState
    address: str = ""
    """The address or DNS name that its node advertises. Empty until it is known."""
    public_address: str = ""
    zone: str = ""
    size: str = ""
    is_spot: bool = False
    is_off_but_billed: bool = False
    """Whether it is STOPPED in a way that the cloud bills in full, such as a shutdown from inside on Azure."""


@dataclass(frozen=True)
class PriceItem:
    what: str
    count: float
    dollars_per_hour: float | None
    """Per unit; None if unknown."""


@dataclass(frozen=True)
class Price:
    items: tuple[PriceItem, ...] = ()
    """Empty if nothing is billed, in which case `up` does not ask for confirmation."""
    note: str = ""
    """The source of the prices, and what they exclude."""


class Provider(Protocol):
    """Manages the machines of one deployment. Created by `ProviderSpec.open`."""

    def check(self, desired: DesiredCluster) -> Sequence[str]:
        """Raise if `apply` would fail or an immutable setting differs, and return warnings. Changes nothing."""

    def price(self, desired: DesiredCluster) -> Price: ...

    def plan(self, desired: DesiredCluster) -> Sequence[str]:
        """Return one line for each resource that `apply` would create or change. Changes nothing."""

    def apply(self, desired: DesiredCluster) -> None:
        """Create what is missing, or resume what was interrupted, and report progress.

        It never replaces or restarts a running machine: a new artefact only applies to future machines.
        """

    def machines(self) -> Sequence[Machine]:
        """Return the machines; none before `apply` and after `destroy`."""

    def remove(self, machines: Sequence[Machine], desired: DesiredCluster) -> None:
        """Delete exactly these machines, whose nodes have left, and do not replace them. `desired` excludes them."""

    def shell(self, machine: Machine) -> Shell:
        """Return a shell for the machine, without connecting yet. For clouds: `shells.SshShell`."""

    def boot_log(self, machine: Machine) -> str:
        """Return the machine's boot output, without logging in to it; empty if there is none."""

    def destroy(self) -> None:
        """Delete everything that `apply` created, even if it was partial or never ran, and return when it is gone."""

    def leftovers(self) -> Sequence[str]:
        """Return one line for each resource of the deployment that still exists."""


@runtime_checkable
class LoadBalancerProvider(Protocol):
    """A provider whose spec lists `cloud_options.LOAD_BALANCER_OPTION`."""

    def load_balancer_address(self) -> str:
        """Return the DNS name or IP address that clients connect to; empty while there is no load balancer."""


@runtime_checkable
class StoppableProvider(Protocol):
    """A provider whose machines can be powered off, and keep their disks and private addresses."""

    def stop(self) -> None:
        """Stop all machines so that they are not billed, and return when they are. It never deletes a disk.

        Machines that cannot be stopped, such as some spot machines, keep running; `machines` shows which.
        """

    def start(self) -> None:
        """Start all stopped machines, whoever stopped them, and return when they run."""

    def stopped_price(self, desired: DesiredCluster) -> Price:
        """Return what is still billed after `stop`. `desired` has no artefact if the deployment was discovered."""


@runtime_checkable
class JoinStateProvider(Protocol):
    """A cloud in which the machines record that their cluster is founded, and how to join it."""

    def has_join_state(self) -> bool:
        """Return whether that store exists and `apply` keeps it, so that new managers found no second cluster."""


@runtime_checkable
class FirewallProvider(Protocol):
    """A provider that can change who may log in without a full `apply`."""

    def admit(self) -> None:
        """Make the firewall admit exactly the sources in `admin-from`, and in `publish-from` if they were detected.

        A given `publish-from` is left to `apply`: the firewall may have other ports than the options, which it would
        open to those sources.
        """


@runtime_checkable
class PublishingProvider(Protocol):
    """A provider whose firewall opens the ports of `--publish`."""

    def published_rules(self) -> Sequence[FirewallRule]:
        """Return the rules that the cloud has now, which another machine's `up` may have changed."""


@dataclass(frozen=True)
class Option:
    """A flag of `pyswarm deploy up PROVIDER`. Its value is stored, so later commands do not need it."""

    name: str
    """Without the leading dashes: `manager-size`."""
    help: str
    metavar: str = ""
    """Empty for a flag that takes no value."""
    default: str = ""
    is_required: bool = False
    is_repeated: bool = False
    is_fixed: bool = False
    """Whether the value cannot be changed once the deployment exists, like the region."""


@dataclass(frozen=True)
class Options:
    """Option values, given or default, keyed by `Option.name`. A flag that is set has the value `true`."""

    values: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def text(self, name: str) -> str:
        return next(iter(self.texts(name)), "")

    def texts(self, name: str) -> tuple[str, ...]:
        return self.values.get(name, ())

    def machines(self, role: Role) -> tuple[str, ...]:
        """Return the ids of the listed machines, for a spec with `has_named_machines`."""
        return tuple(text.partition("=")[0] for text in self.texts(role))

    def is_set(self, name: str) -> bool:
        return self.text(name) == "true"


@dataclass(frozen=True)
class ProviderContext:
    """The arguments of `ProviderSpec.open`."""

    name: str
    options: Options
    directory: Path
    """The deployment's local directory, mode 0700, for files such as `known_hosts`. It exists from just before the
    first `apply` until `down` has removed everything.
    """
    report: Report


@dataclass(frozen=True, kw_only=True)
class ProposalRequest:
    """What the user chose for a new deployment. The values are in `ProviderContext.options`, with the defaults."""

    given: frozenset[str] = frozenset()
    """The names of the options on the command line."""
    managers: int | None = None
    workers: int | None = None
    """None if the count was not given."""
    architecture: str = ""
    """`amd64` or `arm64` if the package decides it; empty if the provider may choose."""
    is_minimal: bool = True
    """Whether to propose a small lab. If not, the default sizes, three managers and two workers are kept."""


@dataclass(frozen=True, kw_only=True)
class Proposal:
    """The settings of a new deployment that fit the account. What the user gave is never changed."""

    options: Options
    """The values that the provider chose. They override those of the context."""
    managers: int
    workers: int
    architecture: str = ""
    """That of the sizes, which the package must have; empty if it is unknown."""
    notes: tuple[str, ...] = ()
    """One line for each choice that the user should know the reason of."""


@dataclass(frozen=True, kw_only=True)
class DiscoveryFilter:
    """Where to search. An empty field means everywhere; a provider ignores a field that it has no concept of."""

    name: str = ""
    region: str = ""
    subscription: str = ""
    profile: str = ""
    """The credentials to use; empty for the cloud's default."""


@dataclass(frozen=True, kw_only=True)
class DiscoveredDeployment:
    """A deployment found by its tags."""

    name: str
    place: str
    """For display: the region, and the subscription if there is one."""
    managers: int
    workers: int
    machines: tuple[Machine, ...]
    options: Options
    """With the defaults of the others, enough for `machines`, `stop`, `stopped_price`, `destroy` and `leftovers`."""


@dataclass(frozen=True)
class Discovery:
    deployments: tuple[DiscoveredDeployment, ...] = ()
    notes: tuple[str, ...] = ()
    """The places that could not be searched, and why."""


@dataclass(frozen=True)
class ProviderSpec:
    """A provider's description, available before it is opened. Its module must not import optional libraries."""

    example: str
    """The example arguments for `pyswarm deploy up PROVIDER` in the help."""
    options: tuple[Option, ...]
    open: Callable[[ProviderContext], Provider]
    """Imports the provider's libraries and creates it, without network calls. `providers.py` reports missing ones."""
    is_self_bootstrapping: bool = True
    """Whether machines install the package and join by themselves. If not, that is done through their shells."""
    needs_package: bool = True
    has_named_machines: bool = False
    """Whether the options `manager` and `worker` list the machines, each as `ID` or `ID=…`, in place of numbers."""
    propose: Callable[[ProviderContext, ProposalRequest], Proposal] | None = None
    """Fills in what the user left out of a new deployment. Changes nothing."""
    discover: Callable[[DiscoveryFilter], Discovery] | None = None
    """Finds deployments without their local records. Raises if it can search nowhere, as without credentials."""
