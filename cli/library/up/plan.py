"""The flags of `pyswarm up`, the deployed stack, and the plan that planning.py makes from them for submission.py."""

import asyncio
import dataclasses
from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.library.projects.images import ImageStatus
from pyswarm.cli.library.projects.mounts import DeployedMounts, Upload
from pyswarm.cli.library.projects.pipeline import Translation
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.stacks.request import StackRequest
from pyswarm.cli.library.up.conflicts import Conflicts
from pyswarm.cli.library.up.pinning import ProjectImages
from pyswarm.cli.library.up.stale_folders import StaleVolumes
from pyswarm.cli.library.waits.services import observations_of
from pyswarm.cli.records import ServiceRow, StackDeploy, TaskList
from pyswarm.common.rules.convergence.service_state import ServiceState, state_of
from pyswarm.common.specs.start_dependencies import awaited_steps
from pyswarm.proto.errors import InvalidArgument, Option, Remedy
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec


class UpOptions(Struct, frozen=True, kw_only=True):
    """The flags of `up`. `upload_data` is None until the user has decided; `wait_seconds` is 0 without a timeout.

    `prefers_local` decides all conflicts, and `local_wins` has the user's answers for single files.
    """

    services: Sequence[str]
    no_deps: bool = False
    build: bool = False
    no_build: bool = False
    pull: str = ""
    force_recreate: bool = False
    no_recreate: bool = False
    renew_anon_volumes: bool = False
    remove_orphans: bool = False
    take_over: bool = False
    no_backups: bool = False
    data_from: str = ""
    rehearse: bool = False
    allowed: Sequence[str] = ()
    """The exceptions to the isolation of the copy that one of those two makes."""
    accepts_moves: bool = False
    upload_data: bool | None = None
    discard_writes: bool = False
    reverts_hand_changes: bool = False
    prefers_local: bool | None = None
    local_wins: Mapping[str, bool] = {}
    dry_run: bool = False
    wait: bool = True
    wait_seconds: float = 0.0
    one_off: "Callable[[StackDeploy, DeployedStack], StackDeploy] | None" = None
    """For `compose run`: makes the request that the managers plan. Deployed images are kept, unless `build` is set."""

    def __post_init__(self) -> None:
        if self.rehearse and (self.data_from or not self.wait):
            remedy = Remedy("Leave out ", Option("--data-from" if self.data_from else "--no-wait"), ".")
            raise InvalidArgument("a rehearsal makes its own copy, and waits for it", remedy=remedy)
        if self.allowed and not (self.rehearse or self.data_from):
            remedy = Remedy("Add ", Option("--data-from"), " or ", Option("--rehearse"), ".")
            raise InvalidArgument("exceptions are for the isolation of a copy, and none is made", remedy=remedy)

    @property
    def starts_empty(self) -> bool:
        """Whether local data is left out. A copy has the data of its source instead."""
        return self.upload_data is False or (bool(self.data_from) and self.upload_data is None)

    @property
    def updates_services(self) -> bool:
        """Whether deployed services may get new specs and files."""
        return not (self.no_recreate or self.one_off)


class DeployedStack(Struct, frozen=True):
    """The stack at one moment. `states` is keyed by service name."""

    rows: Sequence[ServiceRow]
    tasks: TaskList
    states: Mapping[str, ServiceState]

    @property
    def services(self) -> list[Service]:
        return [row.service for row in self.rows]

    @property
    def specs(self) -> dict[str, ServiceSpec]:
        return {row.spec.name: row.spec for row in self.rows}


class PlanInputs(Struct, frozen=True, kw_only=True):
    """What all steps of the planning read. `stack` is the whole project, as this cluster can run it."""

    project: Project
    options: UpOptions
    translation: Translation
    request: StackRequest
    stack: StackFile
    deployed: DeployedStack
    deployed_mounts: DeployedMounts


@dataclasses.dataclass(frozen=True)
class ProjectPlan:
    """`deploy` is the request that the managers have planned. Its `services` are provisional if images are missing:
    `specs` has the same services with the bare names of built images, to be pinned again after the builds.
    `kept` names the selected services that keep their deployed version; they are not in `specs`.
    `data_volumes` are the volumes that replace local paths. `stale_volumes` have other files than their services.
    `reverted_changes` describe the changes by hand that the deploy would overwrite.
    """

    summary: Summary
    request: StackRequest
    deploy: StackDeploy
    specs: Sequence[ServiceSpec]
    builds: Mapping[str, ImageStatus]
    images: ProjectImages
    deployed: DeployedStack
    uploads: Sequence[Upload]
    data_volumes: frozenset[str]
    directory: str
    reverted_changes: Sequence[str] = ()
    kept: frozenset[str] = frozenset()
    conflicts: Conflicts = dataclasses.field(default_factory=Conflicts)
    stale_volumes: StaleVolumes = dataclasses.field(default_factory=dict)
    deployed_mounts: DeployedMounts = dataclasses.field(default_factory=DeployedMounts)

    @property
    def selected(self) -> frozenset[str]:
        return self.kept | {spec.name for spec in self.specs}


async def read_stack(client: ControlClient, name: str) -> DeployedStack:
    rows, tasks = await asyncio.gather(client.services(stack=name), client.tasks(stack=name))
    observations = observations_of(rows, tasks)
    steps = awaited_steps([row.spec for row in rows])
    states = {
        row.spec.name: state_of(observations[row.service.id], must_complete=row.spec.name in steps) for row in rows
    }
    return DeployedStack(rows, tasks, states)


def starting_specs(specs: Sequence[ServiceSpec], summary: Summary, options: UpOptions) -> list[ServiceSpec]:
    """Return the specs from which the command may start new tasks."""
    unchanged = {service.name for service in summary.services if service.action == "unchanged"}
    return [spec for spec in specs if options.one_off or spec.name not in unchanged]
