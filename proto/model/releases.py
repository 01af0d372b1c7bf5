"""A stack, its releases, and the progress of the one that is under way. manager/core/releases decides about them."""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.errors import Option, Remedy
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import HandChange, UpdateStatus
from pyswarm.proto.model.routes import Maintenance
from pyswarm.proto.model.spec import ServiceSpec


class Phase(StrEnum):
    WAITING = "waiting"
    """For a one-time step that is running."""
    APPLYING = "applying"
    VERIFYING = "verifying"
    UNDOING = "undoing"

    SUCCEEDED = "succeeded"
    UNDONE = "undone"
    FAILED = "failed"
    SUPERSEDED = "superseded"


class ReleasePolicy(StrEnum):
    PAUSE = ""
    """Swarm's, for `stack deploy`: all services change at once, and one that fails follows its failure action."""
    UNDO = "undo"
    """For `up`: services change in stages, and a failure restores what ran before."""
    FOREGROUND = "foreground"
    """For `up --exit-code-from`: services change in stages, and the client judges their exits."""


class ReleaseOptions(Struct, frozen=True, omit_defaults=True, gc=False):
    """How a release is carried out. The message in control.proto describes the fields."""

    policy: str = ReleasePolicy.PAUSE.value
    commit: str = ""
    timeout_seconds: float = 0.0
    tolerates_crashes: bool = False
    reverts_hand_changes: bool = False
    watched_services: tuple[str, ...] = ()
    pulling_services: tuple[str, ...] = ()
    stale_services: tuple[str, ...] = ()
    stale_volumes: tuple[str, ...] = ()
    seeded_volumes: tuple[str, ...] = ()


class Release(Struct, frozen=True, omit_defaults=True, gc=False, tag="release"):
    """One version of a whole stack. Its specs name secrets, configs and networks, and are resolved when applied."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    number: int = 0
    services: tuple[ServiceSpec, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()


def release_id(stack: str, number: int) -> str:
    return f"{stack}/{number}"


class RemedyPart(Struct, frozen=True, omit_defaults=True, gc=False):
    """A part of a `Remedy`: text, or with `flag` an option, whose value is then in `text`."""

    text: str = ""
    flag: str = ""


class ReleaseFailure(Struct, frozen=True, omit_defaults=True, gc=False):
    """`service` is "" if no single one is to blame. Its tasks that had ended by `since` are not part of the failure."""

    service: str = ""
    reason: str = ""
    remedy: str = ""
    since: float = 0.0
    remedy_parts: tuple[RemedyPart, ...] = ()
    """Set by `with_remedy`, if the remedy advises an option."""

    def with_remedy(self, *parts: str | Option) -> "ReleaseFailure":
        remedy = Remedy(*parts)
        has_options = any(isinstance(part, Option) for part in remedy.parts)
        stored = (RemedyPart(p.value, p.flag) if isinstance(p, Option) else RemedyPart(p) for p in remedy.parts)
        return replace(self, remedy=str(remedy), remedy_parts=tuple(stored) if has_options else ())

    def remedy_with_options(self) -> Remedy:
        """As in a `SwarmError`, the parts do not count if `remedy` has been replaced since."""
        remedy = Remedy(*(Option(part.flag, part.text) if part.flag else part.text for part in self.remedy_parts))
        return remedy if remedy == self.remedy else Remedy(self.remedy)


class ChangedService(Struct, frozen=True, omit_defaults=True, gc=False):
    name: str = ""
    changes: tuple[HandChange, ...] = ()


class PointVolume(Struct, frozen=True, omit_defaults=True, gc=False):
    """A volume or host path in a restore point. The message in types.proto describes the fields."""

    name: str = ""
    node_id: str = ""
    node_name: str = ""
    copy_id: str = ""
    size_bytes: int = 0
    limit_bytes: int = 0
    omission: str = ""
    is_attempted: bool = False


class RestorePoint(Struct, frozen=True, omit_defaults=True, gc=False):
    """A stack's data just before a release. The message in types.proto describes the fields."""

    id: str = ""
    release: int = 0
    taken_at: float = 0.0
    pause_seconds: float = 0.0
    volumes: tuple[PointVolume, ...] = ()

    @property
    def covered(self) -> list[PointVolume]:
        return [volume for volume in self.volumes if not volume.omission]


class ReleaseStatus(Struct, frozen=True, omit_defaults=True, gc=False):
    """One line of a stack's history. The message in releases.proto describes the fields."""

    number: int = 0
    user: str = ""
    submitted_at: float = 0.0
    commit: str = ""
    action: str = ""
    phase: str = Phase.WAITING.value
    stage: int = 0
    stage_count: int = 0
    finished_at: float = 0.0
    failure: ReleaseFailure | None = None
    note: str = ""
    warnings: tuple[str, ...] = ()
    reverted: tuple[ChangedService, ...] = ()
    changed_by_hand: tuple[ChangedService, ...] = ()
    lost_images: tuple[str, ...] = ()
    has_worked: bool = False
    replaced_payloads: tuple[str, ...] = ()
    size_bytes: int = 0
    completed_services: tuple[str, ...] = ()
    point: RestorePoint | None = None
    data_notes: tuple[str, ...] = ()
    restored_release: int = 0

    @property
    def is_finished(self) -> bool:
        return self.phase in (Phase.SUCCEEDED, Phase.UNDONE, Phase.FAILED, Phase.SUPERSEDED)


class SlotExits(Struct, frozen=True, omit_defaults=True, gc=False):
    slot: int | str = 0
    spec_version: int = 0
    count: int = 0


class ServiceCheck(Struct, frozen=True, omit_defaults=True, gc=False):
    """A service that a release waits for, as it was at `since`: a `Goal` whose size does not grow with the tasks.

    Tasks that had started by `exempt_until` need no watching. A service that `is_looping` was in a crash loop, and the
    release has yet to give it another try.
    """

    service_id: str = ""
    name: str = ""
    since: float = 0.0
    update_status: UpdateStatus = UpdateStatus()
    exits: tuple[SlotExits, ...] = ()
    exempt_until: float = 0.0
    was_listening: bool = False
    was_worker: bool = False
    min_seconds: float = 0.0
    must_complete: bool = False
    accepts_paused_update: bool = False
    is_looping: bool = False
    awaits_monitor: bool = False
    was_rolled_back: bool = False
    """The managers have rolled the service back since, and a change by hand has then replaced its update status."""


class DataStep(StrEnum):
    """What a release's first stage waits for. manager/features/restore_points does it."""

    NONE = ""
    POINT = "point"
    FETCH = "fetch"
    """The nodes prepare the data of a restore point, while the services run."""
    CHECK = "check"
    """The data is ready. The release checks that its stage would be accepted, while a refusal still changes nothing."""
    STOP = "stop"
    """It would, so the services are to stop."""
    SWITCH = "switch"
    """The services are stopped, and the volumes get that data."""


class DataWork(Struct, frozen=True, omit_defaults=True, gc=False):
    """A release's work on volumes. `restored` is the point that a rollback returns to; `stopped` is what it starts."""

    step: str = DataStep.NONE.value
    since: float = 0.0
    operation_ids: tuple[str, ...] = ()
    restored: RestorePoint | None = None
    stopped: tuple[str, ...] = ()


class Rollout(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the leader needs to carry out an unfinished release. Services have their full names."""

    number: int = 0
    user_id: str = ""
    options: ReleaseOptions = ReleaseOptions()
    is_rollback: bool = False
    services: tuple[str, ...] = ()
    """Those that it applies. The `kept` ones among them are only started, and keep their deployed spec."""
    kept: tuple[str, ...] = ()
    recreated: tuple[str, ...] = ()
    restarted: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    removed_networks: tuple[str, ...] = ()
    logins: Mapping[str, Login] = {}
    aborted_by: str = ""
    undone_payloads: tuple[str, ...] = ()
    """The versions of secrets and configs that another release's undo has replaced while this one waited."""

    stages: tuple[tuple[str, ...], ...] = ()
    working: tuple[str, ...] = ()
    """The services that worked when it began."""
    steps: tuple[str, ...] = ()
    """The services that run once, or had ended for good."""
    changed_nothing: bool = False
    checks: tuple[ServiceCheck, ...] = ()
    has_final_checks: bool = False
    """After its last stage, or its undo, it has looked once more for services that need attention."""
    undo_at: float = 0.0
    """It has failed, and its undo begins at this time."""
    first_merges: tuple[tuple[str, str], ...] = ()
    """The volumes and subpaths whose first merges its undo takes back."""
    data: DataWork = DataWork()


class FormerService(Struct, frozen=True, omit_defaults=True, gc=False):
    """A service just before a release changed it. `spec` is None if it did not exist."""

    name: str = ""
    spec: ServiceSpec | None = None
    hand_changes: tuple[HandChange, ...] = ()
    was_working: bool = False
    is_step: bool = False
    spec_version: int = 0
    deferred_defaults: tuple[str, ...] = ()
    had_restore_error: bool = False


class Baseline(Struct, frozen=True, omit_defaults=True, gc=False):
    """The undo log: what ran before the releases that have followed release `number` without succeeding."""

    number: int = 0
    was_empty: bool = False
    services: tuple[FormerService, ...] = ()
    created_networks: tuple[str, ...] = ()
    removed_networks: tuple[NetworkSpec, ...] = ()
    unverified: tuple[ServiceCheck, ...] = ()
    """If that release is a rollback which was superseded before its verdict: the checks that it had yet to pass."""


class StackLock(Struct, frozen=True, omit_defaults=True, gc=False):
    user: str = ""
    reason: str = ""
    since: float = 0.0


class Deployment(Struct, frozen=True, omit_defaults=True, gc=False):
    """One version of a stack, up to format 7."""

    services: tuple[ServiceSpec, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    replaced_payloads: tuple[str, ...] = ()


class Stack(Struct, frozen=True, omit_defaults=True, gc=False, tag="stack"):
    """A stack's history. Its id is its name, and service labels define its membership."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0

    # Up to format 7. The upgrade turns these into releases.
    services: tuple[ServiceSpec, ...] = ()
    previous: tuple[ServiceSpec, ...] = ()
    deploys: int = 1
    networks: tuple[NetworkSpec, ...] = ()
    previous_networks: tuple[NetworkSpec, ...] = ()
    replaced_payloads: tuple[str, ...] = ()
    earlier: Deployment | None = None

    history: tuple[ReleaseStatus, ...] = ()
    """Oldest first. Each has a `Release`."""
    current: int = 0
    """The last release that has begun and was not undone, or 0."""
    submitted_version: int = 0
    """A version of the store that the submission of its newest release came after, plus one."""
    rollout: Rollout | None = None
    waiting: Rollout | None = None
    baseline: Baseline | None = None
    lock: StackLock | None = None
    maintenance: Maintenance | None = None

    def status_of(self, number: int) -> ReleaseStatus | None:
        return next((status for status in self.history if status.number == number), None)

    @property
    def is_blank(self) -> bool:
        """A stack that Docker's client has deployed needs a record only for a lock or for maintenance."""
        return not self.history and self.lock is None and self.maintenance is None

    @property
    def is_releasing(self) -> bool:
        return self.rollout is not None or self.waiting is not None

    @property
    def is_switching_data(self) -> bool:
        """Whether a rollback has stopped the services for their data, and must start them before anything else."""
        status = self.status_of(self.rollout.number) if self.rollout and self.rollout.data.stopped else None
        return status is not None and not status.stage

    @property
    def former_specs(self) -> tuple[ServiceSpec, ...]:
        """The specs outside its releases that it may return to."""
        undone = (former.spec for former in self.baseline.services) if self.baseline else ()
        return (*filter(None, undone), *(spec for each in self.deployments for spec in each.services))

    @property
    def deployments(self) -> tuple[Deployment, ...]:
        """Those that are not releases yet, because an older manager remains."""
        current = Deployment(self.services, self.networks, self.replaced_payloads)
        return current, Deployment(self.previous, self.previous_networks), self.earlier or Deployment()


def name_of_stack(record: Stack | Release) -> str:
    return record.id if isinstance(record, Stack) else record.stack
