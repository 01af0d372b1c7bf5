"""The second half of `pyswarm up`: build the images, submit the release, and watch the leader carry it out.

Builds change no service, and the submission is one write, so `up` can be interrupted anywhere.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.releases import error_of
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.git_commit import commit_of
from pyswarm.cli.library.projects.images import build_images, with_images
from pyswarm.cli.library.stacks.networks import without_implied_network_on_windows
from pyswarm.cli.library.stacks.request import explaining_refusals
from pyswarm.cli.library.up.conflicts import prepare_merges
from pyswarm.cli.library.up.failure_report import report_failure_output, service_states_text
from pyswarm.cli.library.up.first_merges import expect_first_merges
from pyswarm.cli.library.up.plan import DeployedStack, ProjectPlan, UpOptions, read_stack, starting_specs
from pyswarm.cli.library.up.progress import UpProgress
from pyswarm.cli.library.up.stale_folders import stale_volumes
from pyswarm.cli.library.waits.releases import report_end
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.releases import ReleaseProgress
from pyswarm.common.concurrency.dedicated_task import run_together
from pyswarm.common.specs.storage.image_mounts import first_merges
from pyswarm.proto.errors import FailedPrecondition, OutOfSequence, SwarmError
from pyswarm.proto.model.releases import Phase, ReleaseOptions, ReleasePolicy
from pyswarm.proto.model.spec import images_of


class Outcome(Struct, frozen=True):
    """`error` is what the command fails with. The status "undone" means that the previous version serves again."""

    status: Literal["submitted", "deployed", "undone", "failed"]
    error: SwarmError | None = None
    failed_service: str = ""


class Submitter:
    """Turns one plan into a release."""

    def __init__(
        self, settings: Settings, client: ControlClient, plan: ProjectPlan, options: UpOptions, progress: UpProgress
    ) -> None:
        self._settings = settings
        self._client = client
        self._plan = plan
        self._options = options
        self._progress = progress
        self._stack = plan.deploy.name

    async def prepare(self) -> tuple[StackDeploy, DeployedStack] | None:
        """Return the final request and the stack as it is now, or None if the plan must be made again."""
        deploy = await self.final_deploy()
        deployed = await read_stack(self._client, self._stack)

        # An earlier release has gone on during the builds, or somebody has changed a service.
        if deployed.specs != self._plan.deployed.specs:
            await self.check(deploy)
            return None

        await prepare_folders(self._client, self._plan)
        return deploy, deployed

    async def check(self, deploy: StackDeploy) -> None:
        """Raise SwarmError if the managers would refuse the request."""
        with self._explaining_refusals(deploy):
            await self._client.releases.plan(deploy)

    async def submit(self, deploy: StackDeploy, policy: ReleasePolicy = ReleasePolicy.UNDO) -> int:
        """Return the number of the release, or 0 if there is nothing to do. Raises SwarmError."""
        plan = self._plan
        stale_before = stale_volumes(plan.deployed.rows, plan.deployed.tasks, plan.deployed_mounts)
        options = ReleaseOptions(
            policy=policy.value,
            commit=commit_of(plan.directory),
            timeout_seconds=self._options.wait_seconds if policy == ReleasePolicy.UNDO else 0.0,
            reverts_hand_changes=self._options.reverts_hand_changes,
            watched_services=tuple(sorted(plan.kept)),
            pulling_services=tuple(sorted(plan.images.services_with_new_images(deploy.services))),
            stale_services=tuple(sorted(stale_before)),
            stale_volumes=tuple(sorted({each.name for volumes in plan.stale_volumes.values() for each in volumes})),
            seeded_volumes=tuple(sorted(plan.data_volumes)),
        )
        with self._explaining_refusals(deploy):
            result = await self._client.releases.submit(replace(deploy, options=options))
        notices.warn_each(warning for warning in result.warnings if warning not in plan.summary.warnings)
        return result.release

    async def final_deploy(self) -> StackDeploy:
        """Build what is missing, and return the request with the final digests and the user's registry logins."""
        plan = self._plan
        services = plan.deploy.services

        unbuilt = {name for name, status in plan.builds.items() if not status.reference}
        # On a node, pinning may also push one of its images to the cluster, which planning has left out.
        has_node = self._settings.context is None or self._settings.is_lab_host
        outdated = [spec for spec in plan.specs if has_node or not unbuilt.isdisjoint(images_of(spec.task_template))]

        if outdated:
            pinned = await plan.images.pin(with_images(outdated, await self._build()))
            by_name = {spec.name: spec for spec in without_implied_network_on_windows(pinned, plan.request.parsed)}
            services = [by_name.get(spec.name, spec) for spec in services]
            notices.warn_each(plan.images.take_warnings())
            if error := plan.images.unknown_volumes(starting_specs(services, plan.summary, self._options)):
                raise error
        return replace(plan.deploy, services=services, logins=await plan.images.logins(services))

    async def _build(self) -> dict[str, str]:
        """Return the pinned references of all images. Files are shipped while the Dockerfiles are built."""
        plan = self._plan
        references: dict[str, str] = {}

        files = [build for build in plan.summary.builds if build.has_files]
        if any(build.is_needed for build in files):
            self._progress.step("Uploading files")
        file_images = {build.image for build in files}

        async def build(*, has_files: bool) -> None:
            statuses = {name: status for name, status in plan.builds.items() if (name in file_images) == has_files}
            pull = self._options.pull == "always"
            follow = partial(self._progress.build, ships_files=has_files)
            references.update(await build_images(self._settings, self._client, statuses, pull=pull, follow=follow))

        await run_together(partial(build, has_files=False), partial(build, has_files=True))
        return references

    @contextmanager
    def _explaining_refusals(self, deploy: StackDeploy) -> Iterator[None]:
        try:
            with explaining_refusals(self._plan.request, deploy.policy):
                yield
        except OutOfSequence as error:
            raise FailedPrecondition(
                f"another command has changed stack {self._stack} since the plan was made, so the plan was not applied",
                remedy="Run the command again for a new plan. Finished builds are not repeated.",
            ) from error


async def watch_release(client: ControlClient, stack: str, number: int, progress: Progress) -> Outcome:
    """Follow a release until it has finished. Raises SwarmError if the connection is lost or the stack is removed."""
    show_release = progress.release(stack)
    has_failed = False

    async def show(state: ReleaseProgress) -> None:
        nonlocal has_failed
        failure = state.status.failure
        if failure is not None and failure.service and not has_failed:
            has_failed = True
            await report_failure_output(client, failure)
        show_release(state)

    with progress.waiting():
        status = await client.releases.wait(stack, number, show)
    report_end(status)

    failed = status.failure.service if status.failure is not None else ""
    details = ""
    if status.phase == Phase.FAILED and status.stage:
        states = service_states_text(await read_stack(client, stack), failed=failed)
        details = f"The services stay as they are now:\n{states}"
    if (error := error_of(stack, status, details=details)) is None:
        return Outcome("deployed")
    return Outcome("undone" if status.phase == Phase.UNDONE else "failed", error, failed)


async def prepare_folders(client: ControlClient, plan: ProjectPlan) -> None:
    """Tell the nodes what they must know before new tasks merge files into the project's folders. Raises SwarmError.

    Call it only once the builds have succeeded: it makes the nodes forget earlier merges, from which the next `up` or
    a rollback would learn what to repair.
    """
    stack = plan.deploy.name
    await prepare_merges(client, stack, plan.conflicts)
    folders = first_merges(old=plan.deployed.specs.values(), new=plan.deploy.services)
    await expect_first_merges(client, stack, folders)
