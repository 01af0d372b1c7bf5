"""Run a `pyswarm` command and kill it with SIGKILL after a step.

    python -m lib.docker_migration.killed_migration FILE ARGUMENTS…

A step is a request that changes Docker or pyswarm, or the start of a program on a machine, which then outlives the
command. The command dies at the first step that FILE does not list, and appends that step. Repeated runs therefore die
at each step once, and the last one completes. The command is unaware of this.
"""

import asyncio
import os
import re
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from pyswarm.cli.main import main as run_command
from pyswarm.cli.transport import stubs
from pyswarm.cli.transport.channel import READ_VERBS
from pyswarm.deploy.migrate.machines import Machine
from pyswarm.worker.docker.engine.client import EngineClient

_DOCKER_ID = re.compile(r"\b([0-9a-f]{64}|[0-9a-z]{25})\b")
"""Temporary objects have other ids in each run, so a step is identified by its number within a run."""
_READING_ACTIONS = ("find ", "list ", "look ", "measure ", "read ")


class _Killer:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._survived = set(file.read_text().splitlines())
        self._counts: Counter[str] = Counter()

    def step(self, kind: str) -> None:
        self._counts[kind] += 1
        if (name := f"{kind} #{self._counts[kind]}") not in self._survived:
            with self._file.open("a") as file:
                print(name, file=file)
            os.kill(os.getpid(), signal.SIGKILL)

    def watch_docker(self) -> None:
        stream = EngineClient.stream

        @asynccontextmanager
        async def watched(client: EngineClient, method: str, path: str, **options: Any) -> AsyncIterator[Any]:
            async with stream(client, method, path, **options) as content:
                if method != "GET":
                    self.step(_DOCKER_ID.sub("ID", f"{client.address} {method} {path}: {options['action']}"))
                yield content

        EngineClient.stream = watched

    def watch_pyswarm(self) -> None:
        look_up = stubs._Stub.__getattr__

        def watched(stub: Any, name: str) -> Any:
            call, method = look_up(stub, name), stub._service.methods_by_name[name]
            if name.startswith((*READ_VERBS, "Inspect", "Plan")) or method.server_streaming:
                return call

            async def change(*arguments: Any, **options: Any) -> Any:
                response = await call(*arguments, **options)
                self.step(name)
                return response

            return change

        stubs._Stub.__getattr__ = watched

    def watch_programs(self) -> None:
        run = Machine.run

        async def watched(machine: Machine, *arguments: str, action: str, **options: Any) -> bytes:
            if action.startswith(_READING_ACTIONS):
                return await run(machine, *arguments, action=action, **options)
            running = asyncio.ensure_future(run(machine, *arguments, action=action, **options))
            await asyncio.wait([running], timeout=0.1)  # long enough for the program to start
            self.step(f"{machine.name}: {action}")
            return await running

        Machine.run = watched


if __name__ == "__main__":
    killer = _Killer(Path(sys.argv.pop(1)))
    killer.watch_docker()
    killer.watch_pyswarm()
    killer.watch_programs()
    run_command()
