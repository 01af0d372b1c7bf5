"""A world with the stack `shop`, whose leader also makes copies of it, as the API and the loop for copies do."""

from collections.abc import Sequence
from typing import Any

from lib.managers.features import FEATURES
from lib.specs.builders import a_service_spec
from lib.worlds.volume_world import VolumeWorld
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import RESTORE_POINTS, VOLUME_JOBS
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.control.copies import draft_isolated
from pyswarm.manager.core.copies.rehearsal import StackContent
from pyswarm.manager.core.operations.stacks import edit_for_deploy
from pyswarm.manager.core.releases.rollout import advance
from pyswarm.manager.core.releases.submission import Author, Draft, draft_deploy, submit
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.features.copies.lifecycle import advance_copy, deletable_volumes, forget_node, nodes_to_clean
from pyswarm.manager.features.volumes import transitions
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.local.stack_volumes import forget_volume
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.copies import CopyRequest, StackCopy
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.releases import ReleaseOptions, ReleasePolicy
from pyswarm.proto.model.spec import ContainerSpec, Mount, SecretSpec, ServiceSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import OperationPhase, VolumeOperation
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJobResult

REHEARSAL = CopyRequest(is_rehearsal=True)


def volume(name: str, target: str = "/data", **fields: Any) -> Mount:
    return Mount(MountType.VOLUME, name, target, **fields)


def service(stack: str, key: str, *mounts: Mount, on: Sequence[str] | None = None, **options: Any) -> ServiceSpec:
    """`on` are its networks, by default the stack's own."""
    container = ContainerSpec(options.pop("image", f"{key}:1"), mounts=mounts, **options.pop("container", {}))
    spec = a_service_spec(f"{stack}_{key}", labels={STACK_LABEL: stack}, container=container, **options)
    names = [f"{stack}_default"] if on is None else on
    networks = tuple(NetworkReference(network_name=name, aliases=(key,) * (name != "host")) for name in names)
    return replace(spec, task_template=replace(spec.task_template, container_spec=container, networks=networks))


def copy_of_shop(*allowed: str) -> CopyRequest:
    return CopyRequest("shop", allowed)


class CopyWorld(VolumeWorld):
    def __init__(self) -> None:
        super().__init__()
        for node in list(self.snapshot.nodes()):
            features = (*node.description.features, VOLUME_JOBS, RESTORE_POINTS)
            self.apply([Update(replace(node, description=replace(node.description, features=features)))])
        self.copy_error: str | None = ""
        """What the nodes answer when they copy volumes: "" for success, and None if they do not."""
        self.runs_jobs = False
        """Whether operations take their real steps instead, with one second for each job."""
        self._started_job_ids: set[str] = set()
        self.deleted: list[str] = []
        self._stopwatches: dict[str, Any] = {}

    def submit(
        self,
        stack: str,
        *specs: ServiceSpec,
        copy: CopyRequest | None = None,
        secrets: Sequence[SecretSpec] = (),
        rights: Rights = UNRESTRICTED,
    ) -> Draft:
        def draft_specs(context: Context, services: Sequence[ServiceSpec], networks: Sequence[NetworkSpec]) -> Draft:
            edit = edit_for_deploy(
                context.snapshot, stack, services, payloads=secrets, networks=networks, prune=False, new_id=self.new_id
            )
            return draft_deploy(context, edit, ReleaseOptions(ReleasePolicy.UNDO.value))

        context = Context(self.snapshot, now=self.clock.now(), new_id=self.new_id, hooks=FEATURES)
        content = StackContent(specs, [NetworkSpec(f"{stack}_default")], secrets)
        draft = draft_isolated(context, rights, stack, copy, content, draft_specs)
        changes = submit(context, draft, Author("root")).plan.changes
        authorize(rights, self.snapshot, [*draft.plan.changes, *draft.copy_changes])
        self.apply(changes)
        return draft

    def up(self, stack: str, *specs: ServiceSpec, **request: Any) -> Draft:
        draft = self.submit(stack, *specs, **request)
        self.finish()
        return draft

    def finish(self) -> None:
        for _ in range(600):
            if not any(each.is_releasing for each in self.snapshot.stacks()):
                return
            self.lead_for(1)
        raise AssertionError("a release has not finished")

    def lead_for(self, seconds: int) -> None:
        for _ in range(seconds):
            self.run_for(1)
            if self.runs_jobs:
                self._run_jobs()
            else:
                self._finish_operations()
            for name in [copy.id for copy in self.snapshot.all(StackCopy)]:
                self.apply(advance_copy(self.snapshot, name, now=self.clock.now(), new_id=self.new_id).changes)
                for volume_name, node_id in deletable_volumes(self.snapshot, name):
                    self.deleted.append(volume_name)
                    self.apply(forget_volume(self.snapshot, volume_name, node_id).changes)
                for node_id in nodes_to_clean(self.snapshot, name):
                    self.apply(forget_node(self.snapshot, name, node_id).changes)
            for name in [stack.id for stack in self.snapshot.stacks() if stack.is_releasing]:
                self._advance_release(name)

    def mounts(self, name: str) -> list[str]:
        return [mount.source for mount in self.service(name).spec.task_template.container_spec.mounts]

    def elect(self) -> None:
        """A new leader has only the store, and the nodes start their jobs again."""
        self._stopwatches.clear()
        self._started_job_ids.clear()

    def _run_jobs(self) -> None:
        now = self.clock.now()
        for node_id in [node.id for node in self.snapshot.nodes() if node.id not in self.dead]:
            for job in jobs_on(self.snapshot, node_id):
                if job.id in self._started_job_ids:
                    result = VolumeJobResult(job_id=job.id, volumes=[{"name": each.name} for each in job.volumes])
                    self.apply(apply_result(self.snapshot, node_id, result, now=now).changes)
                self._started_job_ids.add(job.id)
        for operation in transitions.unfinished_operations(self.snapshot):
            self.apply(transitions.advance(self.snapshot, operation.id, leading_since=0.0, now=now).changes)

    def _finish_operations(self) -> None:
        for operation in list(self.snapshot.all(VolumeOperation)) if self.copy_error is not None else ():
            if not operation.is_finished:
                phase = OperationPhase.FAILED if self.copy_error else OperationPhase.SUCCEEDED
                self.apply([Update(replace(operation, phase=phase, error=self.copy_error))])

    def _advance_release(self, name: str) -> None:
        stack = self.snapshot.stack(name)
        assert stack is not None
        step = advance(
            self.snapshot,
            stack,
            stopwatches=self._stopwatches.get(name, {}),
            answers={},
            now=self.clock.now(),
            new_id=self.new_id,
            hooks=FEATURES,
            authorize=lambda *_: None,
        )
        self._stopwatches[name] = step.stopwatches
        self.apply(step.plan.changes)
