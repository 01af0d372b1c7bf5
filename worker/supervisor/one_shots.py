"""Run one-shot subprocesses (common/daemon/one_shot.py) for work whose imports would make pyswarmd large."""

import asyncio
import json
from collections.abc import Mapping
from typing import Any, Protocol

from pyswarm.common.interpreter import python_command
from pyswarm.proto import errors
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths

_ERRORS = {cls.code: cls for cls in vars(errors).values() if isinstance(cls, type) and issubclass(cls, SwarmError)}


class OneShotRunner(Protocol):
    async def __call__(self, module: str, options: Mapping[str, Any]) -> dict[str, Any]:
        """Run the module with the options and return its result. Raises the SwarmError that it reports."""


def one_shot_runner(paths: NodePaths) -> OneShotRunner:

    async def run(module: str, options: Mapping[str, Any]) -> dict[str, Any]:
        paths.state.mkdir(parents=True, exist_ok=True, mode=0o700)
        process = await asyncio.create_subprocess_exec(
            *python_command("-m", module, "--root", str(paths.root), needs_pythonpath=True),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            cwd="/",
        )
        output, stderr = await process.communicate(json.dumps(dict(options)).encode())
        try:
            result: dict[str, Any] = json.loads(output)
        except ValueError as error:
            lines = stderr.decode(errors="replace").strip().splitlines()
            raise errors.Internal(f"{module} failed: {lines[-1] if lines else 'no output'}") from error
        if not result.get("ok"):
            cls = _ERRORS.get(result.get("code", ""), errors.Internal)
            raise cls(result.get("message", "failed"), remedy=result.get("remedy"))
        return result

    return run
