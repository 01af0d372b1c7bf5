"""The first half of `pyswarm up`: read the cluster, and work out what to build and deploy. Nothing is changed here.

The managers plan the same request that submission.py later sends, so they refuse it before any image is built.
planned_services.py selects the services, and planned_builds.py finds their images.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.copies import get_copy
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.client.storage.stack_volumes import StackVolume, list_stack_volumes
from pyswarm.cli.compose.conventions.copies import is_preview
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import running_services
from pyswarm.cli.library.projects.host_folders import with_folder_notes
from pyswarm.cli.library.projects.images import with_images
from pyswarm.cli.library.projects.mounts import MountKind, MountPlan, fetch_deployed
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.previews import check_own_data, with_free_ports, with_own_names
from pyswarm.cli.library.projects.selection import is_switched_on, without_other_payloads
from pyswarm.cli.library.projects.steps import exited_servers, outdated_steps
from pyswarm.cli.library.projects.summary import (
    MountSummary,
    Summary,
    summarize_member_groups,
    summarize_mounts,
    summarize_services,
)
from pyswarm.cli.library.projects.volumes.image_volumes import container_origins, image_volume_rows
from pyswarm.cli.library.projects.volumes.moved_folders import unshared_folders
from pyswarm.cli.library.projects.volumes.renewed_volumes import Generations, with_current_names
from pyswarm.cli.library.projects.volumes.takeover import (
    check_takeover,
    detached_data,
)
from pyswarm.cli.library.stacks.compose_files import secrets_and_configs_of
from pyswarm.cli.library.stacks.networks import unmet_fixed_addresses, without_implied_network_on_windows
from pyswarm.cli.library.stacks.request import StackRequest, adapt_to_cluster, deploy_of, explaining_refusals
from pyswarm.cli.library.up.conflicts import Conflicts, find_conflicts
from pyswarm.cli.library.up.pinning import ProjectImages
from pyswarm.cli.library.up.plan import (
    DeployedStack,
    PlanInputs,
    ProjectPlan,
    UpOptions,
    read_stack,
    starting_specs,
)
from pyswarm.cli.library.up.planned_builds import (
    PLACEHOLDER_DIGEST,
    BuildPlan,
    placeholder_for,
    plan_builds,
    summarize_builds,
)
from pyswarm.cli.library.up.planned_services import ServiceSelection, select_services
from pyswarm.cli.library.up.shipped_changes import find_shipped_changes
from pyswarm.cli.library.up.stale_folders import StaleVolumes, stale_volumes
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.copies import CopyRequest
from pyswarm.proto.model.releases import RestorePoint
from pyswarm.proto.model.spec import ServiceSpec, configs_of, route_secret_names, secrets_of
from pyswarm.proto.v1 import control_pb2 as pb


async def plan_project(settings: Settings, client: ControlClient, project: Project, options: UpOptions) -> ProjectPlan:
    """Raises SwarmError if the project is invalid, or if the managers would refuse it; and OSError."""
    inputs = await _read_inputs(client, project, options)
    selection = await select_services(client, inputs)
    builds = await plan_builds(settings, client, inputs, selection.specs)
    return await _DeployPlanner(settings, client, inputs, selection, builds).plan()


async def _read_inputs(client: ControlClient, project: Project, options: UpOptions) -> PlanInputs:
    """Read the deployed stack, and translate the project into a stack for this cluster."""
    name = project.name
    is_isolated = bool(options.data_from) or (is_preview(project) and await get_copy(client, name) is not None)
    deployed, deployed_mounts, project = await asyncio.gather(
        read_stack(client, name), fetch_deployed(client, name), with_own_names(client, project, is_isolated=is_isolated)
    )

    project = without_other_payloads(project, options.services, no_deps=options.no_deps)
    translation = translate_project(
        project, deployed_mounts, deployed_specs=deployed.specs, start_empty=options.starts_empty
    )
    secrets, configs = secrets_and_configs_of(translation.stack, project.files)
    request = StackRequest(name, translation.stack, secrets, configs, "replace", is_from_manifests=False)

    stack = await adapt_to_cluster(client, request)
    if not is_isolated:
        await check_own_data(client, project, stack.services)
    stack = await with_free_ports(client, project, stack, is_isolated=is_isolated)
    return PlanInputs(
        project=project,
        options=options,
        translation=translation,
        request=request,
        stack=stack,
        deployed=deployed,
        deployed_mounts=deployed_mounts,
    )


class _DeployPlanner:
    """Makes the request for the selected services, has the managers plan it, and describes the result.

    In its methods, `services` are all the selected ones with pinned images, including the kept ones.
    """

    def __init__(
        self,
        settings: Settings,
        client: ControlClient,
        inputs: PlanInputs,
        selection: ServiceSelection,
        builds: BuildPlan,
    ) -> None:
        self._client = client
        self._inputs = inputs
        self._selection = selection
        self._builds = builds
        self._name = inputs.project.name
        self._options = inputs.options
        self._deployed = inputs.deployed
        self._request = _with_used_payloads(inputs.request, selection.specs)

        renewed = selection.named if inputs.options.renew_anon_volumes else ()
        self._images = ProjectImages(
            settings,
            client,
            inputs.translation.mounts.project,
            inputs.deployed.rows,
            pull=inputs.options.pull,
            built=builds.references,
            generations=Generations(inputs.deployed_mounts, renewed=renewed),
        )

    async def plan(self) -> ProjectPlan:
        pinned = await self._pin_images()
        self._check_takeover(pinned)
        services = (*pinned, *self._selection.kept.values())

        stale = self._stale_volumes(services)
        recreated = self._recreation_reasons(services)
        restarted = self._restart_reasons(services, stale)
        deploy = self._deploy_request(services, recreated=recreated, restarted=restarted)
        planned = await self._ask_managers(deploy)

        mounts = self._inputs.translation.mounts
        deployed_mounts = self._inputs.deployed_mounts
        conflicts = await find_conflicts(self._client, self._name, mounts, deployed_mounts, self._builds.statuses)
        summary = await self._summarize_changes(services, planned, restarted | recreated, conflicts)

        # Only now is it known which services get new tasks anyway, and so can get the labels that they lack.
        specs = self._builds.specs
        if not self._options.one_off:
            replaced = self._replaced_services(summary)
            specs = self._selection.labels.add_late(specs, replaced)
            deploy = replace(deploy, services=self._selection.labels.add_late(deploy.services, replaced))

        summary = await self._with_warnings(summary, services=services, specs=specs, from_managers=planned.warnings)
        summary, point = await asyncio.gather(self._with_details(summary), self._predict_point(deploy, planned))
        return ProjectPlan(
            summary=replace(summary, restore_point=point),
            request=self._request,
            deploy=replace(deploy, unchanged_since=planned.version),
            specs=specs,
            builds=self._builds.statuses,
            images=self._images,
            deployed=self._deployed,
            uploads=self._builds.uploads,
            data_volumes=_data_volumes(mounts),
            directory=self._inputs.project.directory,
            reverted_changes=tuple(planned.reverted_changes),
            kept=frozenset(self._selection.kept),
            conflicts=conflicts,
            stale_volumes=stale,
            deployed_mounts=deployed_mounts,
        )

    async def _pin_images(self) -> tuple[ServiceSpec, ...]:
        specs = with_images(self._builds.specs, self._builds.references)
        pinned = await self._images.pin(specs, missing_digest=PLACEHOLDER_DIGEST, dry_run=True)
        return without_implied_network_on_windows(pinned, self._inputs.stack)

    def _check_takeover(self, pinned: Sequence[ServiceSpec]) -> None:
        if self._options.take_over:
            return
        deployed = list(self._deployed.specs.values())
        check_takeover(self._name, self._inputs.project.default_name, pinned, deployed, removed=self._selection.removed)

    def _stale_volumes(self, services: Sequence[ServiceSpec]) -> StaleVolumes:
        if not self._options.updates_services:
            return {}

        # A service that gets other files merges them anyway.
        merges = {spec.name: merges_of(spec.task_template) for spec in services}
        with_same_files = [
            row for row in self._deployed.rows if merges.get(row.spec.name) == merges_of(row.spec.task_template)
        ]
        return stale_volumes(with_same_files, self._deployed.tasks, self._inputs.deployed_mounts)

    def _recreation_reasons(self, services: Sequence[ServiceSpec]) -> dict[str, str]:
        """Return the deployed services that get new containers even if they are unchanged, with the reason of each."""
        deployed = self._deployed
        states = {spec.name: deployed.states[spec.name] for spec in services if spec.name in deployed.states}

        completed = [name for name, state in states.items() if state.has_completed]
        after_deploy = deployed.specs | {spec.name: spec for spec in services}
        by_name = {row.spec.name: row.service for row in deployed.rows}
        outdated = outdated_steps(completed, list(after_deploy.values()), by_name, deployed.tasks)

        flag = _recreating_flag(self._options)
        # Each run of a scheduled job has new containers anyway.
        recreatable = {name for name in states if after_deploy[name].schedule is None}
        forced = dict.fromkeys(self._selection.named & recreatable, flag) if flag else {}

        # Of several reasons, the last is shown.
        return outdated | forced

    def _restart_reasons(self, services: Sequence[ServiceSpec], stale: StaleVolumes) -> dict[str, str]:
        """Return the deployed services that are started again with their files, with the reason of each."""
        deployed = self._deployed
        states = {spec.name: deployed.states[spec.name] for spec in services if spec.name in deployed.states}
        completed = [name for name, state in states.items() if state.has_completed]
        after_deploy = deployed.specs | {spec.name: spec for spec in services}

        with_stale_files = {name: f"{volumes[0].name} has other files" for name, volumes in stale.items()}

        # Compose also starts what has stopped.
        failed = {name: "it has failed" for name, state in states.items() if state.has_given_up}
        exited = dict.fromkeys(exited_servers(completed, list(after_deploy.values())), "it has exited")
        return with_stale_files | failed | exited

    def _deploy_request(
        self, services: Sequence[ServiceSpec], *, recreated: Collection[str], restarted: Collection[str]
    ) -> StackDeploy:
        selection = self._selection
        deployed = self._deployed

        # A kept service that is not even scaled is sent only to be started. It stays retained even then, so that
        # the stack's record keeps its entry.
        untouched = {name for name, spec in selection.kept.items() if spec == deployed.specs[name]}
        started = {*_stopped_services(deployed), *recreated, *restarted}
        sent = [spec for spec in services if spec.name not in untouched or spec.name in started]
        retained = deployed.specs.keys() - (selection.selected - untouched) - selection.removed

        # As under Compose, a changed secret or config file is simply used.
        secret_names = frozenset(secret.name for secret in self._request.secrets)
        deploy = deploy_of(
            self._request,
            sent,
            networks=self._inputs.stack.networks,
            rows=deployed.rows,
            policy=ContentPolicy(rotated_secrets=secret_names, rotates_configs=True),
            prune=bool(selection.removed),
        )
        return replace(
            deploy,
            retained_services=frozenset(retained),
            recreated_services=frozenset(recreated),
            restarted_services=frozenset(restarted).difference(recreated),
            copy=CopyRequest(source, tuple(self._options.allowed)) if (source := self._options.data_from) else None,
        )

    async def _ask_managers(self, deploy: StackDeploy) -> pb.StackPlan:
        with explaining_refusals(self._request, deploy.policy):
            if self._options.one_off:
                deploy = self._options.one_off(deploy, self._deployed)
            return await self._client.plan_deploy(deploy)

    async def _predict_point(self, deploy: StackDeploy, planned: pb.StackPlan) -> RestorePoint:
        """An image that is yet to be built again was planned as it runs, which calls for no restore point."""
        placeholders = {self._builds.references[image]: placeholder_for(image) for image in self._builds.unbuilt}
        with_new_images = with_images(deploy.services, placeholders)
        has_data = any(has_writable_mount(spec.task_template) for spec in self._deployed.specs.values())
        may_lack_point = has_data and not planned.point.volumes and not self._options.one_off
        if may_lack_point and with_new_images != tuple(deploy.services):
            planned = await self._ask_managers(replace(deploy, services=with_new_images))
        return from_message(planned.point, RestorePoint)

    async def _summarize_changes(
        self, services: Sequence[ServiceSpec], planned: pb.StackPlan, renewed: Mapping[str, str], conflicts: Conflicts
    ) -> Summary:
        builds = self._builds
        deployed = self._deployed.specs

        file_changes = conflicts.changes
        if self._options.updates_services:
            file_changes += await find_shipped_changes(self._client, builds.specs, deployed, builds.statuses)

        restarted = {**dict.fromkeys(_stopped_services(self._deployed), "it is stopped"), **renewed}
        return Summary(
            self._name,
            tuple(summarize_services(services, planned, deployed, unbuilt=builds.unbuilt, restarted=restarted)),
            summarize_builds(self._inputs.translation, builds),
            others=tuple(change for change in planned.others if change.action not in ("unchanged", "kept")),
            files=self._inputs.project.read_files,
            file_changes=file_changes,
        )

    def _replaced_services(self, summary: Summary) -> set[str]:
        """Return the services whose tasks the plan replaces, except those that keep their deployed spec."""
        return {service.name for service in summary.services if service.replaces_tasks} - self._selection.kept.keys()

    async def _with_warnings(
        self,
        summary: Summary,
        *,
        services: Sequence[ServiceSpec],
        specs: Sequence[ServiceSpec],
        from_managers: Iterable[str],
    ) -> Summary:
        """`specs` are those of `ProjectPlan`. Raises SwarmError."""
        selection = self._selection
        stack = self._inputs.stack

        warnings = [
            *stack.warnings,
            *self._images.take_warnings(),
            *from_managers,
            *selection.host_folders.warnings,
            *self._builds.warnings,
        ]
        warnings += self._check_image_volumes(services, summary)

        if not self._options.one_off:
            warnings += selection.labels.warnings(selection.selected - self._replaced_services(summary))
            warnings += self._orphan_warnings()

        warnings += await unmet_fixed_addresses(self._client, specs, stack, self._deployed.rows)

        if not self._options.one_off:
            detached = detached_data(services, list(self._deployed.specs.values()), removed=selection.removed)
            warnings += (f"{line}; its data stays on the node" for line in detached)

        updated = selection.selected if self._options.updates_services else frozenset()
        left_alone = [spec for spec in stack.services if spec.name not in updated]
        warnings += unshared_folders(self._name, specs, left_alone, self._deployed.specs)
        return replace(summary, warnings=tuple(warnings))

    def _check_image_volumes(self, services: Sequence[ServiceSpec], summary: Summary) -> list[str]:
        """Raise SwarmError if tasks would start from an image with unknown `VOLUME`s. A dry run gets a warning."""
        error = self._images.unknown_volumes(starting_specs(services, summary, self._options))
        if error is None:
            return []
        if not self._options.dry_run:
            raise error
        return [f"{error.message}. `up` deploys nothing until it knows them"]

    def _orphan_warnings(self) -> list[str]:
        orphans = self._selection.orphans
        if not orphans or self._selection.removed or is_switched_on(self._inputs.project, "COMPOSE_IGNORE_ORPHANS"):
            return []
        return [f"the Compose file no longer defines {', '.join(orphans)}: `--remove-orphans` removes them"]

    async def _with_details(self, summary: Summary) -> Summary:
        """Add the member groups, the mounts, and warnings about what no node offers."""
        groups = summarize_member_groups(summary.services, self._deployed.specs)
        summary = replace(summary, member_groups=tuple(groups))

        # An unchanged `up` saves the calls below, and so does `compose run`.
        needs_mounts = (summary.has_changes or self._options.dry_run) and not self._options.one_off
        if not needs_mounts:
            return summary

        changed = [service.spec for service in summary.services if service.spec and service.action != "unchanged"]
        volumes, unmet = await asyncio.gather(
            list_stack_volumes(self._client, self._name), unmet_needs(self._client, changed)
        )

        # A kept service keeps its deployed mounts and files, whatever the project defines now.
        from_files = self._selection.selected - self._selection.kept.keys()
        mounts = _mount_summaries(summary, self._inputs.translation.mounts, from_files, volumes)
        summary = replace(summary, mounts=mounts)
        summary = with_folder_notes(summary, self._selection.host_folders.notes)

        new_warnings = [warning for warning in unmet if warning not in summary.warnings]
        return replace(summary, warnings=(*summary.warnings, *new_warnings))


def _with_used_payloads(request: StackRequest, specs: Sequence[ServiceSpec]) -> StackRequest:
    """Leave the secrets and configs of other services alone: a later rollback would give them the new content."""
    secrets = {secret.secret_name for spec in specs for secret in secrets_of(spec.task_template)}
    secrets.update(name for spec in specs for name in route_secret_names(spec))
    configs = {config.config_name for spec in specs for config in configs_of(spec.task_template)}
    return replace(
        request,
        secrets=[secret for secret in request.secrets if secret.name in secrets],
        configs=[config for config in request.configs if config.name in configs],
    )


def _recreating_flag(options: UpOptions) -> str:
    """Return the flag that replaces the tasks of the named services, or ""."""
    if options.force_recreate:
        return "--force-recreate"
    if options.renew_anon_volumes:
        return "--renew-anon-volumes"
    return ""


def _stopped_services(deployed: DeployedStack) -> list[str]:
    return [row.spec.name for row in deployed.rows if row.service.is_stopped]


def _data_volumes(mounts: MountPlan) -> frozenset[str]:
    """Return the volumes that replace local paths."""
    return frozenset(row.name for row in mounts.rows if row.kind in (MountKind.DATA, MountKind.MERGE) and row.source)


def _mount_summaries(
    summary: Summary, mounts: MountPlan, selected: Collection[str], volumes: Iterable[StackVolume]
) -> tuple[MountSummary, ...]:
    """Describe the mounts of the `selected` services. `volumes` are those that exist."""
    owners = running_services(mounts.project)
    rows = [row for row in mounts.rows if stack_service_name(summary.stack, owners[row.service]) in selected]

    # The volumes that images declare are not in the Compose file.
    listed = {row.name for row in rows}
    origins = container_origins(mounts.project)
    specs = [service.spec for service in summary.services if service.spec is not None and service.name in selected]
    for spec in specs:
        rows += (row for row in image_volume_rows(spec, origins) if row.name not in listed)
    current = with_current_names(rows, specs)

    volume_nodes: dict[str, list[str]] = {}
    for volume in volumes:
        volume_nodes.setdefault(volume.name, []).append(volume.node_name)
    return tuple(summarize_mounts(current, summary.services, volume_nodes, stack=summary.stack, others=summary.others))
