"""Run the OCI lifecycle hooks of a config.json.

Each hook gets the container's state on stdin, its configured environment and its timeout. Container hooks run in the
container's namespaces, the others in ours.
"""

import os
import subprocess
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from pyswarm.agent_runtime.bundle.runtime_spec import Hook
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel import syscalls
from pyswarm.proto.errors import FailedPrecondition

_FAILED = 125


class HookFailed(FailedPrecondition):
    code = "hook-failed"
    remedy = "Check the hook's output, or remove the hook from the bundle's config.json."


def run_hooks(kind: str, hooks: Sequence[Hook], state: Mapping[str, Any]) -> None:
    """Run hooks one after the other. Raises HookFailed."""
    for index, hook in enumerate(hooks):
        _run(f"hooks.{kind}[{index}]", hook, state)


def run_inside(
    kind: str, hooks: Sequence[Hook], state: Mapping[str, Any], *, pidfd: int, cwd: str, env: Sequence[str]
) -> None:
    """Run hooks in the namespaces of a container's process, in the directory `cwd` there. A hook without its own
    environment gets the container's, `env`, so that ours does not leak into the container. Raises HookFailed.
    """
    for index, hook in enumerate(hooks):
        with_env = hook if hook.env is not None else msgspec.structs.replace(hook, env=tuple(env))
        in_namespaces(pidfd, cwd, partial(_run, f"hooks.{kind}[{index}]", with_env, state))


def _run(name: str, hook: Hook, state: Mapping[str, Any]) -> None:
    environment = None if hook.env is None else dict(line.split("=", 1) for line in hook.env if "=" in line)
    command = list(hook.args) or [hook.path]
    try:
        result = subprocess.run(
            command, executable=hook.path, env=environment, input=msgspec.json.encode(state), timeout=hook.timeout,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise HookFailed(f"{name}: {hook.path} timed out after {hook.timeout} s") from None
    except OSError as error:
        raise HookFailed(f"{name}: cannot execute {hook.path}: {os.strerror(error.errno or 0)}") from error
    if result.returncode != 0:
        output = result.stdout.decode(errors="replace").strip()[-2000:]
        raise HookFailed(f"{name}: {hook.path} exited with status {result.returncode}: {output}")


def in_namespaces(pidfd: int, cwd: str, work: Callable[[], None]) -> None:
    """Run `work` in a child that has joined all namespaces of a process, below its root. Raises HookFailed."""
    read, write = os.pipe2(os.O_CLOEXEC)
    child = os.fork()
    if child == 0:
        code = _FAILED
        try:
            os.close(read)
            # Processes in the container must not be able to inspect us.
            syscalls.prctl(n.PR_SET_DUMPABLE, 0)
            flags = (
                n.CLONE_NEWNS | n.CLONE_NEWUTS | n.CLONE_NEWIPC | n.CLONE_NEWNET | n.CLONE_NEWPID | n.CLONE_NEWCGROUP
            )
            syscalls.syscall("setns", pidfd, flags)
            os.chdir(cwd)
            work()
            code = 0
        except BaseException as error:  # noqa: BLE001 - a child must not return into its parent's code
            os.write(write, str(getattr(error, "message", error)).encode()[:4000])
        finally:
            os._exit(code)
    os.close(write)
    with os.fdopen(read, "rb") as pipe:
        output = pipe.read().decode(errors="replace")
    _, status = os.waitpid(child, 0)
    if status != 0:
        raise HookFailed(output or f"the hook's helper process exited with status {os.waitstatus_to_exitcode(status)}")


def run_and_warn(kind: str, hooks: Sequence[Hook], state: Mapping[str, Any], warn: Callable[[str], None]) -> None:
    """Run hooks whose failure only causes a warning."""
    for index, hook in enumerate(hooks):
        try:
            _run(f"hooks.{kind}[{index}]", hook, state)
        except HookFailed as error:
            warn(error.message)
