"""One task's container as the runtime tells of it, and its end in order.

The service's pre-stop hook comes first, then the stop signal, and in the end SIGKILL; hook and container share the
grace period. Keeping new connections away, and waiting for the old ones, comes before (`controller.py`).
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.log import get_logger
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.runtime.port import RuntimePort

log = get_logger(__name__)

HOOK_LEAVES_SECONDS = 1.0
"""What a pre-stop hook that took all of the grace period leaves to the container itself."""


class TaskContainer:
    def __init__(self, runtime: RuntimePort, task_id: str, report_wait: Callable[[str], None]) -> None:
        self._report_wait = report_wait
        self._runtime = runtime
        self._task_id = task_id
        self.seen: pb.Container | None = None
        """What the runtime said last; None: there is none."""
        self._ended = asyncio.Event()

    @property
    def is_alive(self) -> bool:
        return self.seen is not None and self.seen.state in (pb.CONTAINER_RUNNING, pb.CONTAINER_PAUSED)

    @property
    def is_running(self) -> bool:
        """Whether programs go on in it: a paused one is alive, and does nothing."""
        return self.seen is not None and self.seen.state == pb.CONTAINER_RUNNING

    def see(self, container: pb.Container | None) -> None:
        self.seen = container
        if container is None or container.state == pb.STOPPED:
            self._ended.set()
        else:
            # Of a new task the agent has told that there is no container.
            self._ended.clear()

    def see_answer(self, answer: pb.Container) -> None:
        """Take what is newer: the runtime's answer to a call, or what the watch has told meanwhile.

        A container that ends at once may be seen to have stopped before the answer that it was started is here.
        """
        if self.seen is None or self.seen.state <= answer.state:
            self.see(answer)

    async def start(self) -> None:
        self.see_answer(await self._runtime.start(self._task_id))

    async def wait_for_end(self, seconds: float) -> None:
        """Wait until it has ended by itself, at most `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._ended.wait()

    async def end(self, spec: ContainerSpec) -> None:
        """Stop it. The hook is for one that still runs."""
        clock = asyncio.get_running_loop()
        grace = spec.stop_grace_period_seconds
        ends_at = clock.time() + grace
        if spec.pre_stop and not self._ended.is_set():
            self._report_wait(f"running its pre-stop hook, for up to {grace:g} s")
            await self._run_hook(spec.pre_stop, grace)
            grace = max(min(HOOK_LEAVES_SECONDS, grace), ends_at - clock.time())
        self._report_wait(f"waiting up to {round(grace, 1):g} s for it to exit (stop grace period)")
        self.see(await self._runtime.stop(self._task_id, grace_seconds=grace))

    async def _run_hook(self, args: Sequence[str], seconds: float) -> None:
        """A hook that fails keeps no container from stopping, but is told."""
        try:
            done = await self._runtime.execute(self._task_id, args, timeout_seconds=seconds)
        except SwarmError as error:
            log.warning("the pre-stop hook could not be executed", container=self._task_id, reason=error.message)
            return
        if done.exit_code or done.timed_out:
            how = "it took too long" if done.timed_out else f"exit code {done.exit_code}"
            log.warning("the pre-stop hook failed", container=self._task_id, reason=how, output=done.output[-200:])
