"""The client's methods that act on a stack as it is deployed: one-off commands, backups and maintenance."""

from collections.abc import Mapping, Sequence

from pyswarm.cli import notices
from pyswarm.cli.api.arguments import require_booleans, require_strings, string_mapping
from pyswarm.cli.api.execution import ExecResult, collect
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.library.stacks import backup, maintenance
from pyswarm.cli.library.stacks.backup import BackupPlan, BackupResult
from pyswarm.cli.library.stacks.maintenance import MaintenancePlan
from pyswarm.cli.library.stacks.one_off import OneOffCommand, OneOffPlan, plan_one_off
from pyswarm.cli.library.waits.one_off import OneOffRun
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1.runtime_pb2 import AttachConfig


class OnCallClient(ControlClient):
    """Each `plan_…` method returns what its counterpart would do, and changes nothing."""

    async def run(
        self,
        stack: str,
        service: str,
        *args: str,
        input: bytes | str | None = None,
        entrypoint: Sequence[str] | None = None,
        env: Mapping[str, str] | None = None,
        user: str = "",
        workdir: str = "",
        no_deps: bool = False,
    ) -> ExecResult:
        """Run a command in a new container of a deployed service, as `pyswarm compose -p STACK run --rm` does."""
        require_booleans(no_deps=no_deps)
        require_strings(args, 'run("shop", "web", "ls", "/")')
        require_strings(entrypoint or (), 'entrypoint=["sh", "-c"]')
        command = OneOffCommand(
            args=args,
            entrypoint=entrypoint,
            env=string_mapping(env, 'env={"PORT": "80"}'),
            user=user,
            workdir=workdir,
            auto_remove=True,
            reads_input=input is not None,
            no_deps=no_deps,
        )
        plan = await plan_one_off(self, stack, service, command)
        notices.warn_each(plan.warnings)

        run = _CollectingRun(self, plan, input.encode() if isinstance(input, str) else input)
        exit_code = await run.follow(await plan.apply(self))
        return ExecResult(exit_code, run.output.stdout, run.output.stderr)

    async def plan_run(self, stack: str, service: str) -> OneOffPlan:
        return await plan_one_off(self, stack, service, OneOffCommand())

    async def backup_stack(self, stack: str, *, target: str = "") -> BackupResult:
        """Back up a stack's volumes, as `pyswarm stack backup` does. Raises FailedPrecondition if one fails."""
        plan = await backup.plan_backup(self, stack, target=target)
        notices.warn_each(plan.warnings)
        result = await backup.wait_for_backup(self, await plan.apply(self))
        result.check()
        return result

    async def plan_backup_stack(self, stack: str, *, target: str = "") -> BackupPlan:
        return await backup.plan_backup(self, stack, target=target)

    async def maintenance_on(self, stack: str, *, page: str | None = None, message: str = "") -> None:
        """Answer a stack's routes with `page`, which is HTML, or with the standard page and the text `message`."""
        await self._change_maintenance(await self.plan_maintenance_on(stack, page=page, message=message))

    async def plan_maintenance_on(self, stack: str, *, page: str | None = None, message: str = "") -> MaintenancePlan:
        require_strings([message, "" if page is None else page], 'page=Path("page.html").read_text()')
        return await maintenance.plan_maintenance_on(self, stack, page=page, message=message)

    async def maintenance_off(self, stack: str) -> None:
        """Send a stack's requests to its services again. A service that is down causes a warning."""
        await self._change_maintenance(await self.plan_maintenance_off(stack))

    async def plan_maintenance_off(self, stack: str) -> MaintenancePlan:
        return await maintenance.plan_maintenance_off(self, stack)

    async def _change_maintenance(self, plan: MaintenancePlan) -> None:
        notices.warn_each(plan.warnings)
        await plan.apply(self)
        await plan.wait(self)


class _CollectingRun(OneOffRun):
    def __init__(self, client: ControlClient, plan: OneOffPlan, input: bytes | None) -> None:
        super().__init__(client, plan.options, quiet=False)
        self._input = input
        self.output = ExecResult(0, b"", b"")

    async def attach(self, task: Task) -> int:
        config = AttachConfig(stdin=self._input is not None, keeps_stdin=True)
        async with RelayClient(self._client.channel).attach(task.id, config) as stream:
            self.output = await collect(stream, self.noting_start(stream.process_outputs()), self._input)
        return self.output.exit_code
