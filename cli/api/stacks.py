"""The client's methods for stacks and their releases."""

import os
from collections.abc import Sequence
from typing import Final, Literal

from pyswarm.cli import notices
from pyswarm.cli.api.arguments import FilePath, naming_arguments, require_booleans, require_paths, require_strings
from pyswarm.cli.api.connection import ConnectedClient
from pyswarm.cli.client.releases import error_of
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.stacks import releases
from pyswarm.cli.library.stacks.data_rollback import plan_data_rollback
from pyswarm.cli.library.stacks.deploy import submit_stack
from pyswarm.cli.library.stacks.inputs import Inputs
from pyswarm.cli.library.stacks.releases import RollbackPlan
from pyswarm.cli.library.stacks.removal import remove_stack, stack_task_ids
from pyswarm.cli.library.stacks.request import read_request
from pyswarm.cli.library.volumes.kept_warnings import warning_about_kept_files
from pyswarm.cli.library.waits.releases import release_number, routed_services, wait_for_end, wait_for_success
from pyswarm.cli.library.waits.routes import report_routes, wait_until_served
from pyswarm.cli.library.waits.tasks import wait_until_stopped
from pyswarm.cli.records import StackChange, StackResult
from pyswarm.cli.view.services.releases import ObjectDiff
from pyswarm.common.clients.image_pinning import ALWAYS
from pyswarm.common.rules.releases import StackHistory
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.releases import ReleaseStatus

_ROUTE_WAIT_SECONDS: Final = 60.0


class StackClient(ConnectedClient):
    """A part of `Client`. A release goes on in the cluster if its wait is cancelled."""

    async def deploy(
        self,
        stack: str,
        file: FilePath,
        *more_files: FilePath,
        env_files: Sequence[FilePath] = (),
        prune: bool = False,
        secrets: Literal["keep", "replace"] | None = None,
        recursive: bool = False,
        namespace: str = "",
        networks: Sequence[str] = (),
        skip: Sequence[str] = (),
        wait: bool = True,
    ) -> list[StackChange]:
        """Deploy Compose files or Kubernetes manifests, as `pyswarm stack deploy` does."""
        require_booleans(prune=prune, recursive=recursive)
        require_strings(networks, 'networks=["shop_default"]')
        require_strings(skip, 'skip=["RoleBinding"]')
        if secrets not in (None, "keep", "replace"):
            raise InvalidArgument("invalid value for secrets", remedy='Pass "keep" or "replace", or omit it.')
        inputs = Inputs(
            files=[os.fspath(path) for path in (file, *more_files)],
            env_files=require_paths(env_files, 'env_files=[".env"]'),
            recursive=recursive,
            namespace=namespace,
            networks=networks,
            skips=skip,
        )

        with naming_arguments():
            request = read_request(inputs, stack, secrets)
            result = await submit_stack(self._settings, self, request, prune=prune, resolve=ALWAYS, with_logins=False)
        return await self._changes_of(stack, result, wait=wait)

    async def remove_stack(self, name: str, *, wait: bool = False) -> list[StackChange]:
        """Remove a stack and keep its volumes, as `pyswarm stack rm` does. `wait` lasts until its tasks have ended."""
        require_booleans(wait=wait)
        task_ids = await stack_task_ids(self, name) if wait else []
        changes = await remove_stack(self, name)
        await wait_until_stopped(self, task_ids, notify=notices.note)
        return changes

    async def history(self, stack: str) -> StackHistory:
        """Return a stack's releases, its changes by hand and its lock."""
        return await self.releases.history(stack)

    async def diff(self, stack: str, old: int = 0, new: int = 0) -> list[ObjectDiff]:
        """Compare two releases. `old` is the current one by default, and `new` what runs."""
        return await self.releases.diff(stack, old, new)

    async def plan_rollback(self, stack: str, *, to: int = 0) -> RollbackPlan:
        """Return what `rollback_stack` would do, and change nothing."""
        return await releases.plan_rollback(self, stack, to=to)

    async def rollback_stack(
        self, name: str, *, to: int = 0, with_data: bool = False, wait: bool = False
    ) -> list[StackChange]:
        """Return a stack to an earlier release, as `pyswarm stack rollback --yes` does."""
        require_booleans(with_data=with_data, wait=wait)
        services = [row.service for row in await self.services(stack=name)] if wait else []
        async with warning_about_kept_files(self, services):
            if with_data:
                plan = await plan_data_rollback(self, name, to=to)
                notices.warn_each(plan.uncovered)
                result = await plan.apply(self)
            else:
                result = await releases.roll_back(self, name, to=to)
            return await self._changes_of(name, result, wait=wait)

    async def promote(
        self, source: str, target: str, *, release: int = 0, overwrite_hand_changes: bool = False, wait: bool = True
    ) -> list[StackChange]:
        """Deploy the images of one stack's release to another, as `pyswarm stack promote` does."""
        require_booleans(overwrite_hand_changes=overwrite_hand_changes, wait=wait)
        with naming_arguments():
            result = await releases.promote(
                self, source, target, release=release, overwrites_hand_changes=overwrite_hand_changes
            )
        return await self._changes_of(target, result, wait=wait)

    async def wait_for_release(self, stack: str, release: int = 0) -> ReleaseStatus:
        """Wait for a release, by default the newest. Raises FailedPrecondition unless it succeeds."""
        status = await wait_for_end(self, stack, await release_number(self, stack, release), NO_PROGRESS)
        if error := error_of(stack, status):
            with naming_arguments():
                raise error
        return status

    async def abort_release(self, stack: str, release: int = 0) -> ReleaseStatus:
        """Undo an unfinished release, by default the oldest, and wait. Raises FailedPrecondition if that fails."""
        with naming_arguments():
            return await releases.wait_until_aborted(
                self, stack, await self.releases.abort(stack, release), NO_PROGRESS
            )

    async def lock_stack(self, stack: str, reason: str) -> None:
        """Refuse all deploys of a stack, and tell them this reason."""
        await releases.lock(self, stack, reason)

    async def unlock_stack(self, stack: str) -> None:
        await self.releases.unlock(stack)

    async def _changes_of(self, stack: str, result: StackResult, *, wait: bool) -> list[StackChange]:
        if wait:
            with naming_arguments():
                await wait_for_success(self, stack, result, NO_PROGRESS)
            # The command only warns of an unserved route, which a program would not notice.
            if routed := await routed_services(self, stack, result):
                overview = await wait_until_served(self, routed, NO_PROGRESS, timeout_seconds=_ROUTE_WAIT_SECONDS)
                report_routes(overview, NO_PROGRESS)
        return list(result.changes)
