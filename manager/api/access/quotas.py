"""Measure what a scope uses, and refuse a write that exceeds its quota (pure). See docs/reference/access.md.

A quota binds every caller, admins included. A write is refused only for a figure that it raises, so a scope that is
over its quota can still shrink. The check reads objects that the write does not change: callers hold
`Writer.serialized`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from pyswarm.common.specs.log_settings import log_bytes_beyond_defaults
from pyswarm.common.specs.quotas import FIGURES
from pyswarm.common.specs.refusals import Refusal, raise_refusals
from pyswarm.common.specs.storage.cluster_volumes import cluster_options
from pyswarm.manager.api.access.scope import Labelled
from pyswarm.manager.core.operations.defaults import restricting_users
from pyswarm.manager.core.tasks.placement import satisfies
from pyswarm.manager.core.tasks.revisions import fallback_versions
from pyswarm.manager.store.changes import Change, Delete, Expect
from pyswarm.manager.store.kinds import KIND_OF, Kind, stacks_of
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Config, Network, Secret, Service, revision_id
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.resources import ResourceRequirements, combine
from pyswarm.proto.model.spec import Companion, ServiceSpec, TaskSpec, reservations_of
from pyswarm.proto.model.states import Concurrency, UpdateState
from pyswarm.proto.model.users import Quota, User, UserSpec
from pyswarm.proto.model.volumes import ManagedVolume

_COUNTED: Final = (Service, Secret, Config, Network, Stack, ManagedVolume)
_COUNTED_KINDS: Final = frozenset(KIND_OF[record].name for record in _COUNTED)
_BLOCK_BYTES: Final = 4096
"""An object's size is rounded up to this, so that an edit such as a longer image tag rarely counts as growth."""
_TASK_BYTES: Final = 1024
_SETTLED: Final = (UpdateState.UNSET, UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)

_ASK_FOR_LESS: Final = "Ask for less, remove something, or have an admin raise the quota with `pyswarm user update`."
FREE_DISK: Final = (
    "Have an admin raise the quota with `pyswarm user update`, or delete files that you no longer need and wait for "
    "the next measurement. Volumes (`pyswarm volume ls --nodes`), saved files (`pyswarm data ls`), and the "
    "layers and logs of running and ended tasks all count."
)
_APPLY_DEFAULTS: Final = (
    "Deploy its stack again, or add --force to `service update`: that applies the stack's defaults."
)
_UPDATE_FIRST: Final = (
    "A service also counts with its last working version, so let its update complete before you add tasks."
)
_GAPS: Final = {
    "no_memory_limit": (
        "it needs a memory limit for each container, because its stack has a memory quota",
        "Set `deploy.resources.limits.memory` or --limit-memory.",
    ),
    "no_layer_limit": (
        "it needs a limit on each container's writable layer, because its stack has a disk quota",
        "Set `storage_opt: {size: …}` or --storage-opt size=….",
    ),
    "no_log_limit": (
        "its logs need a size, because its stack has a disk quota",
        "Replace the -1 in its log options with a size such as 10m.",
    ),
    "no_volume_limit": (
        "it needs a size, because its stack has a disk quota",
        "Set the volume's option `limit-bytes`.",
    ),
    "overlapping_runs": (
        "its runs may overlap without a bound, and its stack has a quota",
        "Set the schedule's concurrency to `forbid` or `replace`.",
    ),
    "no_user_namespace": (
        "it would get more tasks without a user namespace, which its stack must use",
        _APPLY_DEFAULTS,
    ),
}
"""What would escape a scope's rules. These are counted like figures, so what predates a rule may stay but not grow."""

Usage = Counter[str]


def has_quotas(snapshot: Snapshot) -> bool:
    return bool(snapshot.keys_of(User, "stack"))


def requires_user_namespace(snapshot: Snapshot, stacks: Iterable[str]) -> bool:
    return any(user.spec.requires_user_namespace for stack in stacks for user in restricting_users(snapshot, stack))


def scope_usage(snapshot: Snapshot, spec: UserSpec) -> Quota:
    """Return what a scope uses, in the fields that limit it. Reads only the scope's own objects."""
    total: Usage = Counter()
    names = [entry for entry in spec.stacks if not entry.endswith("*")]
    prefixes = tuple(entry[:-1] for entry in spec.stacks if entry.endswith("*"))
    for record in _COUNTED:
        candidates = snapshot.keys_of(record, "stack") if prefixes else ()
        stacks = {*names, *(stack for stack in candidates if stack.startswith(prefixes))}
        for id in {id for stack in stacks for id in snapshot.ids_by(record, "stack", stack)}:
            total.update(_usage(snapshot, snapshot.get(KIND_OF[record].name, id)))
    total["disk_bytes"] = max(total["disk_bytes"], _measured_disk_bytes(snapshot, spec))
    return Quota(**{figure.field: min(total[figure.field], 2**63 - 1) for figure in FIGURES})


def check_quotas(snapshot: Snapshot, changes: Sequence[Change]) -> None:
    """Raise PermissionDenied, with the figures, if the changes take a scope beyond its quota."""
    if not has_quotas(snapshot):
        return
    users: dict[str, UserSpec] = {}
    growths: dict[str, dict[str, Usage]] = {}
    writes = _counted_writes(changes)
    for (kind, id), new in writes.items():
        for obj, add in ((snapshot.get(kind, id), Counter.subtract), (new, Counter.update)):
            if obj is None:
                continue
            owners = {user.id: user.spec for stack in stacks_of(obj) for user in restricting_users(snapshot, stack)}
            users |= owners
            for owner in owners:
                growth = growths.setdefault(owner, {}).setdefault(f"{kind} {_name(obj)}", Counter())
                add(growth, _usage(snapshot, obj))

    refusals = [refusal for id, user in users.items() for refusal in _refusals(snapshot, user, growths[id])]
    if refusals and any(_has_larger_fallback(snapshot, obj) for obj in writes.values()):
        refusals = [refusal._replace(remedy=f"{_UPDATE_FIRST} {refusal.remedy}") for refusal in refusals]
    raise_refusals(refusals)


def _has_larger_fallback(snapshot: Snapshot, obj: Object | None) -> bool:
    return isinstance(obj, Service) and bool(_fallback_usage(snapshot, obj) - _task_usage(snapshot, obj.spec))


def _measured_disk_bytes(snapshot: Snapshot, spec: UserSpec) -> int:
    """Return what the nodes hold for a scope if that exceeds its quota, and otherwise 0."""
    user = snapshot.named(User, spec.name)
    return user.measured_disk_bytes if user is not None and user.exceeds_disk_quota else 0


def _counted_writes(changes: Sequence[Change]) -> dict[tuple[Kind, str], Object | None]:
    """Return the last version of each written object by kind and id; None if it is deleted."""
    writes: dict[tuple[Kind, str], Object | None] = {}
    for change in changes:
        if isinstance(change, Delete):
            writes[change.kind, change.id] = None
        elif not isinstance(change, Expect):
            writes[KIND_OF[type(change.object)].name, change.object.id] = change.object
    return {key: obj for key, obj in writes.items() if key[0] in _COUNTED_KINDS}


def _name(obj: Object) -> str:
    return obj.spec.name if isinstance(obj, Labelled) else obj.name if isinstance(obj, ManagedVolume) else obj.id


def _refusals(snapshot: Snapshot, user: UserSpec, growths: Mapping[str, Usage]) -> Iterator[Refusal]:
    """`growths` has what each written object adds, by its kind and name."""
    quota = user.quota or Quota()
    is_closed = {
        "no_memory_limit": quota.memory_bytes,
        "no_layer_limit": quota.disk_bytes,
        "no_log_limit": quota.disk_bytes,
        "no_volume_limit": quota.disk_bytes,
        "overlapping_runs": any(getattr(quota, figure.field) for figure in FIGURES),
        "no_user_namespace": user.requires_user_namespace,
    }
    defaults = {"no_memory_limit": quota.default_memory_bytes, "no_layer_limit": quota.default_layer_bytes}
    for gap, (message, own_remedy) in _GAPS.items():
        remedy = _APPLY_DEFAULTS if defaults.get(gap) else own_remedy
        subjects = (subject for subject, growth in growths.items() if is_closed[gap] and growth[gap] > 0)
        yield from (Refusal("", subject, "", message, remedy) for subject in subjects)
    usage = None
    for field, label, flag, show in FIGURES:
        allowed, requested = getattr(quota, field), sum(growth[field] for growth in growths.values())
        if not allowed or requested <= 0:
            continue
        usage = usage or scope_usage(snapshot, user)
        if (used := getattr(usage, field)) + requested > allowed:
            most = max(growths, key=lambda subject: growths[subject][field])
            figures = f"{show(used)} used, {show(requested)} more requested, {show(allowed)} allowed"
            remedy = FREE_DISK if field == "disk_bytes" and _measured_disk_bytes(snapshot, user) else _ASK_FOR_LESS
            yield Refusal("", most, "", f"exceeds the quota of {user.name} for {label} ({flag}): {figures}", remedy)


def _usage(snapshot: Snapshot, obj: Object | None) -> Usage:
    match obj:
        case Service() if obj.spec.task_template.one_off is not None and obj.job_status.ended_at:
            return _stored(obj.spec)  # unlike other jobs, it never runs again
        case Service():
            usage = _task_usage(snapshot, obj.spec)
            if obj.previous_spec is not None and obj.update_status.state not in _SETTLED:
                # Its old tasks still run, and the leader may roll it back without a check.
                usage |= _task_usage(snapshot, obj.previous_spec)
            usage |= _fallback_usage(snapshot, obj)
            return usage + _stored(obj.spec)
        case Secret() | Config() | Network():
            return _stored(obj.spec)
        case Stack() if obj.history:
            return _in_blocks(obj.history[-1].size_bytes)  # as with a service, its history does not count
        case ManagedVolume() if obj.cluster is not None:
            limit_bytes = cluster_options(obj.cluster.options).limit_bytes
            return Counter(disk_bytes=limit_bytes, no_volume_limit=int(not limit_bytes), store_bytes=_BLOCK_BYTES)
    return Counter()


def _fallback_usage(snapshot: Snapshot, service: Service) -> Usage:
    """If an update pauses, every slot may get an earlier version, also a slot that is added with the update."""
    usage: Usage = Counter()
    for version in fallback_versions(snapshot, service):
        if (revision := snapshot.revision(revision_id(service.id, version))) is not None:
            usage |= _task_usage(snapshot, replace(service.spec, task_template=revision.task_template))
    return usage


def _stored(value: object) -> Usage:
    return _in_blocks(len(msgpack.encode(value)))


def _in_blocks(size_bytes: int) -> Usage:
    return Counter(store_bytes=-(-size_bytes // _BLOCK_BYTES) * _BLOCK_BYTES)


def _task_usage(snapshot: Snapshot, spec: ServiceSpec) -> Usage:
    """Return the most that a service's tasks can use without another write, apart from the surge of an update."""
    task, job = spec.task_template, spec.mode.replicated_job
    if spec.mode.is_per_node:
        constraints = task.placement.constraints
        records = sum(satisfies(n, constraints) for n in snapshot.nodes()) if constraints else snapshot.count("node")
    else:
        records = (spec.replicas_max or 0) if job is None else job.total_completions
    tasks = min(records, job.max_concurrent) if job is not None and job.max_concurrent else records
    members: list[TaskSpec | Companion] = [task, *task.companions]
    layer_limits = [member.container_spec.layer_limit_bytes for member in members]
    # The scheduler's rule for the peak of a task's reservations holds for its limits too.
    companions = tuple(replace(c, resources=_counted_resources(c)) for c in task.companions)
    peak = reservations_of(replace(task, resources=_counted_resources(task), companions=companions))
    log_disk_bytes, log_memory_bytes = log_bytes_beyond_defaults(task.log_driver)
    per_task = {
        "tasks": 1,
        "memory_bytes": peak.memory_bytes + log_memory_bytes * len(members),
        "nano_cpus": peak.nano_cpus,
        "disk_bytes": sum(layer_limits) + (log_disk_bytes or 0) * len(members),
        "no_memory_limit": sum(not member.resources.limits.memory_bytes for member in members),
        "no_layer_limit": layer_limits.count(0),
        "no_log_limit": log_disk_bytes is None,
        "overlapping_runs": spec.schedule is not None and spec.schedule.concurrency is Concurrency.ALLOW,
        "no_user_namespace": task.container_spec.user_namespace != AUTO,
    }
    totals = {field: amount * tasks for field, amount in per_task.items()}
    return Counter(totals | {"store_bytes": records * _TASK_BYTES})


def _counted_resources(member: TaskSpec | Companion) -> ResourceRequirements:
    """Return the larger of a container's limit and reservation, for each resource, as a reservation."""
    return ResourceRequirements(reservations=combine(member.resources.limits, member.resources.reservations, max))
