"""Plan the control API's writes of services: create, update, roll back, pause and remove (pure).

Specs arrive validated (common/validation/specs.py). What depends on the rest of the cluster is checked here: names,
ports, networks and versions. Stacks are handled in stacks.py.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.rules.node_support.platforms import has_same_images
from pyswarm.common.rules.node_support.rootless import is_rootless_cluster, needs_root, root_requirements
from pyswarm.common.rules.node_support.windows import check_windows_settings
from pyswarm.common.specs.autoscale import manual_scaling_error
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, without_inferred
from pyswarm.common.specs.storage.backup_labels import TARGET_LABEL, lacks_target, policy_of
from pyswarm.common.specs.storage.database_files import check_database_mounts
from pyswarm.common.specs.storage.image_mounts import service_without_seeds
from pyswarm.common.specs.storage.volume_options import CLUSTER
from pyswarm.common.values.image_reference import parse_reference, without_digest
from pyswarm.manager.core.allocator.port_access import closable_ports, differ_only_in_privacy, spec_to_return_to
from pyswarm.manager.core.allocator.ports import allocate_ports
from pyswarm.manager.core.allocator.virtual_ips import allocate_virtual_ips, with_retained_virtual_ips
from pyswarm.manager.core.hooks import Hooks, checked, resource_steps
from pyswarm.manager.core.operations.defaults import with_defaults
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.operations.rollback_target import with_rollback_target
from pyswarm.manager.core.operations.secrets import with_preconditions
from pyswarm.manager.core.operations.shared_volumes import with_shared_volumes
from pyswarm.manager.core.operations.storage_changes import check_storage_changes
from pyswarm.manager.core.orchestrator.cron import with_manual_run
from pyswarm.manager.core.orchestrator.named_volumes import with_named_volumes
from pyswarm.manager.core.orchestrator.stopping import started
from pyswarm.manager.core.orchestrator.updates.in_place import with_in_place_files
from pyswarm.manager.core.orchestrator.updates.port_privacy import privacy_changes
from pyswarm.manager.core.orchestrator.updates.rolling_update import revision_for
from pyswarm.manager.core.orchestrator.updates.working_version import working_version_for_update
from pyswarm.manager.core.references.networks import restore_removed_networks, with_networks
from pyswarm.manager.core.references.payloads import with_references
from pyswarm.manager.core.references.proxy_network import (
    PROXY_NETWORK,
    has_routes_after,
    joins_proxy_network,
    prepare_proxy_network,
    with_proxy_network,
    without_proxy_network,
)
from pyswarm.manager.core.tasks.keeps import with_keeps
from pyswarm.manager.core.tasks.managed_objects import check_unmanaged
from pyswarm.manager.core.tasks.removals import record_removals
from pyswarm.manager.core.tasks.replica_count import scale_changes, with_current_count
from pyswarm.manager.core.volumes.kept_options import check_keeps_options
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    OutOfSequence,
    Reason,
    no_such_object,
)
from pyswarm.proto.model.objects import (
    AS_SENT_BYTES_MAX,
    PROJECT_LABEL,
    STACK_LABEL,
    AsSent,
    CronStatus,
    Hold,
    JobStatus,
    Service,
    UpdateStatus,
)
from pyswarm.proto.model.spec import ServiceSpec, images_of, mounts_of, payload_ids_of
from pyswarm.proto.model.states import UpdateState


def create_service(
    snapshot: Snapshot, spec: ServiceSpec, *, new_id: NewId, hooks: Sequence[Hooks], as_sent: AsSent | None = None
) -> Plan:
    """Raises AlreadyExists when the name or a port is taken."""
    spec = with_defaults(snapshot, with_networks(snapshot, with_references(snapshot, spec)))
    spec = with_named_volumes(snapshot, spec)
    existing = snapshot.service_by_name(spec.name)
    if existing is not None:
        raise AlreadyExists(
            f"a service called {existing.spec.name} already exists",
            remedy=f"Choose another name, or change it with `pyswarm service update {existing.spec.name}`.",
            reason=Reason.NAME_TAKEN,
        )
    check_storage_changes(snapshot, None, spec)
    (spec,) = with_shared_volumes(snapshot, [spec])
    pending, network = prepare_proxy_network(snapshot, (spec,))
    service = replace(new_service(pending, spec, new_id), as_sent=_storable(as_sent))
    changes = _completed(snapshot, (*created_service(snapshot, service), *network), hooks)
    return Plan(changes, why=f"service {spec.name} was created")


def new_service(snapshot: Snapshot, spec: ServiceSpec, new_id: NewId) -> Service:
    """Return a service of this spec, with its ports and addresses; `created_service` writes it."""
    check_windows_settings(spec)
    _check_root(snapshot, spec)
    _check_backup_targets(snapshot, spec, None)
    check_database_mounts(spec, None)
    runs_immediately = spec.mode.is_job and spec.schedule is None
    job_status = JobStatus(iteration=1) if runs_immediately else JobStatus()
    service = Service(
        id=new_id(),
        spec=spec,
        spec_version=1,
        ports=allocate_ports(snapshot, spec, None),
        job_status=job_status,
        cron=CronStatus(forced=spec.task_template.force_update),  # the schedule starts when it is first reconciled
        hold=Hold() if spec.depends_on else None,
        virtual_addresses=allocate_virtual_ips(snapshot, spec, None),
    )
    return with_keeps(service)


def created_service(snapshot: Snapshot, service: Service) -> tuple[Change, ...]:
    return (Create(service), Create(revision_for(snapshot, service)), *scale_changes(snapshot, service))


def update_service(
    snapshot: Snapshot,
    service_id: str,
    version: int,
    spec: ServiceSpec,
    *,
    hooks: Sequence[Hooks],
    rollback: bool = False,
    as_sent: AsSent | None = None,
    has_login: bool = False,
) -> Plan:
    """Raises OutOfSequence if the service is not at `version`, and InvalidArgument if an immutable field changes.

    Docker's clients, which pass `as_sent`, update all services on each deploy, so an unchanged service keeps its
    previous spec. The same applies to an update that only replaces the registry login (`has_login`).
    Any update starts a stopped service. Raising the `force_update` of a scheduled job is the request to run it now.
    """
    service = _require_service(snapshot, service_id, version)
    if rollback:
        if service.previous_spec is None:
            raise FailedPrecondition(
                f"service {service.spec.name} has no previous spec to roll back to",
                remedy="Only the last update of a service can be rolled back, once.",
            )
        spec = with_current_count(snapshot, service, service.previous_spec)
    elif service.spec.autoscale and spec.autoscale and spec.mode.replicated and spec.mode != service.spec.mode:
        raise manual_scaling_error(service.spec)
    is_on_proxy_network = PROXY_NETWORK in service.spec.task_template.networks
    if is_on_proxy_network or rollback:
        spec = without_proxy_network(spec)
    pending, restored = restore_removed_networks(snapshot, service, spec) if rollback else (snapshot, ())
    spec = with_networks(pending, with_references(snapshot, spec), is_rollback=rollback)
    check_immutable_fields(service, spec)
    if not rollback:
        check_storage_changes(snapshot, service, spec)
        (spec,) = with_shared_volumes(snapshot, [spec], is_edit=True)
    if not (rollback and service.update_status.state is UpdateState.PAUSED):  # the defaults may be why it failed
        spec = with_defaults(snapshot, spec, is_edit=True, is_rollback=rollback)
    spec = with_named_volumes(snapshot, spec)
    if is_on_proxy_network and has_routes_after(snapshot, (spec,)):
        spec = with_proxy_network_kept(service, spec)
    is_deploy = not rollback and _is_deploy(service, spec, as_sent)
    if is_deploy and (service.deferred_defaults or closable_ports(snapshot, service)):
        service = replace(service, deferred_defaults=())
    elif (as_sent is not None or has_login) and spec == service.spec and not rollback:
        if as_sent is not None and not service.is_stopped:
            return record_repeated_update(snapshot, service.id, version, is_repeated=True)
        return Plan((Update(started(service)),) if service.is_stopped else (), why=f"service {spec.name} is unchanged")
    pending, network = prepare_proxy_network(snapshot, (spec,))
    as_sent = _storable(as_sent)
    runs_now = not rollback and _is_run_request(service, spec)
    changed = changed_service(
        pending, started(service), spec, rollback=rollback, as_sent=as_sent, runs_now=runs_now, is_deploy=is_deploy
    )
    return Plan(_completed(snapshot, (*changed, *restored, *network), hooks), why=f"service {spec.name} was updated")


def _is_run_request(service: Service, spec: ServiceSpec) -> bool:
    """A job that was stopped during a run repeats that run when it is started, and needs no other."""
    is_forced = spec.task_template.force_update > service.spec.task_template.force_update
    resumes_run = service.is_stopped and service.job_status.is_active
    return spec.schedule is not None and is_forced and not resumes_run


def _is_deploy(service: Service, spec: ServiceSpec, as_sent: AsSent | None) -> bool:
    """Whether an update brings the deferred defaults. Scaling and restarting do not.

    A project gets them only from `up`. A recreation counts only outside a stack, where there is no file to deploy.
    """
    if PROJECT_LABEL in spec.labels:
        return False

    stored = service.spec.task_template
    is_resent = as_sent is not None and spec == service.spec and not spec.mode.is_job
    is_edited = with_counters_of(spec, service.spec).task_template != stored
    is_recreated = spec.task_template.force_update != stored.force_update
    return is_resent or is_edited or (is_recreated and not service.stack)


def with_proxy_network_kept(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Keep a service on the proxy's network after its last route, until a later update replaces its tasks anyway.

    The proxy sends it requests until the route's new service is ready (handover.py). `spec` is resolved.
    """
    if joins_proxy_network(spec) or PROXY_NETWORK not in service.spec.task_template.networks:
        return spec
    old, new = without_proxy_network(service.spec).task_template, spec.task_template
    # Other networks or nodes may not allow the proxy's network.
    can_stay = (old.networks, old.placement.constraints) == (new.networks, new.placement.constraints)
    should_stay = service.spec.endpoint_spec.routes or with_in_place_files(old, new) == new
    return with_proxy_network(spec) if can_stay and should_stay else spec


def _completed(snapshot: Snapshot, changes: Sequence[Change], hooks: Sequence[Hooks]) -> tuple[Change, ...]:
    """Return a service's changes with their preconditions, and with what the features add."""
    changes = checked(hooks, snapshot, changes)
    resources = [step.change for step in resource_steps(hooks, snapshot, changes)]
    return with_preconditions(snapshot, (*changes, *resources))


def _storable(as_sent: AsSent | None) -> AsSent | None:
    """Return the record of the client's original spec if it can be stored. Without it, inspect shows the defaults."""
    if as_sent is None or len(as_sent.kept) + len(as_sent.spec_hash) > AS_SENT_BYTES_MAX:
        return None
    return as_sent


def _check_root(snapshot: Snapshot, spec: ServiceSpec) -> None:
    """Refuse a service that needs root if no node has it, since its tasks would wait for ever."""
    subject = next(root_requirements(spec.task_template), "")
    if subject and is_rootless_cluster(snapshot.nodes()):
        raise needs_root(f"service {spec.name}: {subject}")


def _check_backup_targets(snapshot: Snapshot, spec: ServiceSpec, old: Service | None) -> None:
    """Raise FailedPrecondition if a label newly names a target that does not exist, or a schedule lacks one."""
    for mount in mounts_of(spec.task_template):
        policy = policy_of(mount)
        target, old_policies = (
            policy.target,
            map(policy_of, mounts_of(old.spec.task_template) if old is not None else ()),
        )
        if lacks_target(policy) and policy not in old_policies:
            raise FailedPrecondition(
                f"service {spec.name}: volume {mount.source} has backup settings, but no target in {TARGET_LABEL}",
                remedy="Name a target of `pyswarm volume target ls`, or empty the other backup labels too.",
            )
        if target and snapshot.get("target", target) is None and all(other.target != target for other in old_policies):
            raise FailedPrecondition(
                f"service {spec.name}: the backup target {target} of volume {mount.source} does not exist",
                remedy="Create it with `pyswarm volume target create`, or name one of `pyswarm volume target ls`.",
            )


def uses_shared_resources(spec: ServiceSpec) -> bool:
    """Whether validating a spec depends on other ports, routes, secrets, configs, networks or volumes."""
    template = spec.task_template
    mounts = mounts_of(template)
    if mounts and STACK_LABEL in spec.labels:
        return True
    if mounts and any(mount.volume is not None and mount.volume.driver == CLUSTER for mount in mounts):
        return True
    endpoint = spec.endpoint_spec
    return bool(endpoint.ports or endpoint.routes or template.networks or payload_ids_of(template))


def stop_or_start_service(snapshot: Snapshot, service_id: str, *, is_stopped: bool) -> Plan:
    """Neither the spec nor the previous spec changes."""
    service = _require_service(snapshot, service_id)
    check_unmanaged(service)
    changed = replace(service, is_stopped=True) if is_stopped else started(service)
    why = f"service {service.spec.name} was {'stopped' if is_stopped else 'started'}"
    return Plan((Update(changed),) if changed != service else (), why=why)


def record_pulled_images(snapshot: Snapshot, service_id: str, images: Sequence[str]) -> Plan:
    """Only other digests of the service's own tags are recorded, one for each."""
    service = _require_service(snapshot, service_id)
    by_tag = {without_digest(image): image for image in (*service.pulled_images, *images)}
    pairs = ((old, by_tag.get(without_digest(old), old)) for old in images_of(service.spec.task_template))
    pulled = {new for old, new in pairs if new != old and parse_reference(new).digest}
    changed = replace(service, pulled_images=tuple(sorted(pulled)))
    return Plan((Update(changed),) if changed != service else (), why=f"images of {service.spec.name} were pulled")


def record_repeated_update(snapshot: Snapshot, service_id: str, version: int, *, is_repeated: bool) -> Plan:
    """Record an update that changes nothing, or undo it. As in Docker, the service gets a new version each time.

    During a rollout nothing is recorded, so that one rollback still ends it. Raises OutOfSequence.
    """
    service = _require_service(snapshot, service_id, version)
    check_unmanaged(service)
    is_rolling_out = service.update_status.state in (*PAUSES, *RESUMES)
    is_recorded = not (is_repeated and is_rolling_out)
    changes = (Update(replace(service, is_update_repeated=is_repeated)),) if is_recorded else ()
    return Plan(changes, why=f"service {service.spec.name} is unchanged")


def pause_or_resume_update(snapshot: Snapshot, service_id: str, version: int, *, resume: bool, now: float) -> Plan:
    """Pause an update or rollback in progress, or resume a paused one. Earlier failures no longer count after a resume.

    Raises FailedPrecondition when there is nothing to pause or resume, and OutOfSequence like `update_service`.
    """
    service = _require_service(snapshot, service_id, version)
    state = service.update_status.state
    transitions = RESUMES if resume else PAUSES
    if state not in transitions:
        expected_state = "paused" if resume else "under way"
        raise FailedPrecondition(
            f"no update of service {service.spec.name} is {expected_state}",
            remedy=f"`pyswarm service inspect --pretty {service.spec.name}` shows its update status.",
        )
    # Only failures of tasks created since `started_at` count against an update.
    status = UpdateStatus(transitions[state], now if resume else service.update_status.started_at)
    status = replace(status, message="resumed by request" if resume else "paused by request")
    return Plan((Update(replace(service, update_status=status)),), why=f"the update of {service.spec.name} was held")


PAUSES = {
    UpdateState.UPDATING: UpdateState.PAUSED,
    UpdateState.ROLLBACK_STARTED: UpdateState.ROLLBACK_PAUSED,
}
RESUMES = {paused: under_way for under_way, paused in PAUSES.items()}


def check_immutable_fields(service: Service, spec: ServiceSpec) -> None:
    """Raise InvalidArgument if `spec` changes the service's name or mode."""
    if spec.name != service.spec.name:
        raise InvalidArgument("a service cannot be renamed", remedy="Create a new service and remove the old one.")
    if spec.mode.name != service.spec.mode.name:
        raise InvalidArgument(
            f"service {spec.name} is {service.spec.mode.name} and cannot become {spec.mode.name}",
            remedy="Remove it and create it again.",
        )
    if spec.task_template.one_off != service.spec.task_template.one_off:
        raise InvalidArgument(
            f"service {spec.name} cannot become a one-off job, or stop being one",
            remedy="Remove it, or use another name.",
        )


def changed_service(
    snapshot: Snapshot,
    service: Service,
    spec: ServiceSpec,
    *,
    rollback: bool,
    as_sent: AsSent | None = None,
    runs_now: bool = False,
    is_deploy: bool = False,
) -> tuple[Change, ...]:
    """Return the changes that give a service another spec: a new revision only if its tasks are affected.

    A scheduled job gets the spec with its next run, which `runs_now` begins at once. Only a deploy closes the ports
    that an upgrade has left open.
    """
    check_windows_settings(spec)
    _check_root(snapshot, spec)
    check_keeps_options(snapshot, service, spec)
    if not rollback:
        _check_backup_targets(snapshot, spec, service)
        check_database_mounts(spec, service.spec)
    ports = allocate_ports(snapshot, spec, service, is_deploy=is_deploy)
    affects_tasks = spec.task_template != service.spec.task_template or not differ_only_in_privacy(ports, service.ports)
    is_job = spec.mode.is_job
    unseeded, unseeded_before = service_without_seeds(spec), service_without_seeds(service.spec)
    has_changed = _work_of(unseeded) != _work_of(unseeded_before)
    previous_spec = spec_to_return_to(service, spec) if affects_tasks else _rollback_spec(service, spec)
    begins_update = affects_tasks and not is_job
    if affects_tasks and unseeded == unseeded_before and not rollback:
        # A change of seed images is no version to go back to, and must not expose a finished update to a rollback.
        previous_spec = service.previous_spec or previous_spec
        begins_update &= service.update_status.state is not UpdateState.COMPLETED
    runs_again = is_job and spec.schedule is None and has_changed and spec.task_template.one_off is None
    cron = service.cron if spec.schedule == service.spec.schedule else CronStatus()
    state = UpdateState.ROLLBACK_STARTED if rollback else UpdateState.UNSET
    working_version = service.fallback_version if affects_tasks else service.working_version
    if begins_update:
        working_version = working_version_for_update(snapshot, service)
    changed = replace(
        service,
        spec=spec,
        as_sent=as_sent,
        previous_spec=previous_spec,
        is_update_repeated=False,
        pulled_images=service.pulled_images if has_same_images(spec, service.spec) else (),
        ports=ports,
        virtual_addresses=allocate_virtual_ips(snapshot, spec, service),
        spec_version=service.spec_version + 1 if affects_tasks else service.spec_version,
        # Only a change of tasks begins an update; the reconciler stamps its start.
        update_status=UpdateStatus(state) if begins_update else service.update_status,
        working_version=working_version,
        # Any change runs a job again (SwarmKit controlapi/service.go), unless it has a schedule, or only its
        # dependencies or seed images have changed.
        job_status=JobStatus(iteration=service.job_status.iteration + 1) if runs_again else service.job_status,
        runs=() if runs_again else service.runs,
        cron=replace(cron, forced=spec.task_template.force_update),
    )
    if begins_update and not rollback:
        changed = with_rollback_target(snapshot, changed, stored=service)
    if runs_now:
        changed = with_manual_run(changed)
    changed = with_keeps(with_retained_virtual_ips(snapshot, changed, stored=service))
    revisions = (Create(revision_for(snapshot, changed)),) if affects_tasks else ()
    privacy = privacy_changes(snapshot, changed, stored=service)
    return (Update(changed), *revisions, *privacy, *scale_changes(snapshot, changed))


def _work_of(spec: ServiceSpec) -> ServiceSpec:
    """Leave out what a job can gain or lose without being run again."""
    return replace(without_inferred(spec, RESTART_LABEL), depends_on=())


IN_PROGRESS = (UpdateState.UNSET, UpdateState.UPDATING, UpdateState.PAUSED)
"""States in which an update's new tasks are not yet known to work. UNSET means that it is about to begin."""


def _rollback_spec(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the previous spec of a service whose tasks are not affected by its change to `spec`.

    While an update is in progress, that is still what ran before the update, at the new scale. Otherwise a service that
    is scaled meanwhile would be rolled back to the very version that fails.
    """
    previous, current = service.previous_spec, spec_to_return_to(service, spec)
    if previous is not None and spec == current:
        return previous  # a deploy that only brings deferred defaults
    if previous is None or service.update_status.state not in IN_PROGRESS:
        return current
    endpoint = replace(previous.endpoint_spec, routes=current.endpoint_spec.routes)  # routes alone start no update
    if (previous.task_template, endpoint) == (current.task_template, current.endpoint_spec):
        return current
    return replace(spec, task_template=previous.task_template, endpoint_spec=previous.endpoint_spec)


def remove_service(snapshot: Snapshot, service_id: str) -> Plan:
    """Delete a service at once. The reaper then stops its tasks, after those of removed dependents, and deletes them.

    The tasks are not part of the plan: they may not fit one write, and every status report would conflict with it.
    """
    service = _require_service(snapshot, service_id)
    check_unmanaged(service)
    changes = (*removed_service(service), *record_removals(snapshot, [service]))
    return Plan(changes, why=f"service {service.spec.name} was removed")


def removed_service(service: Service) -> tuple[Change, ...]:
    scales = () if service.spec.autoscale is None else (Delete("scale", service.id),)
    return (Delete("service", service.id, service.version), *scales)


def _require_service(snapshot: Snapshot, service_id: str, version: int = 0) -> Service:
    service = snapshot.service(service_id)
    if service is None:
        raise no_such_object("service", service_id)
    if version and service.version != version:
        raise OutOfSequence(f"service {service.spec.name} is at version {service.version}, not {version}")
    return service
