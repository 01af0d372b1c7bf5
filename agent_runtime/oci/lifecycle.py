"""The `pyswarm-oci` commands `start`, `kill`, `delete`, `pause` and `resume`."""

import os
import select
import signal
from collections.abc import Callable
from contextlib import suppress

import msgspec

from pyswarm.agent_runtime.bundle.runtime_spec import Hook, Process
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.process import exit_code, open_pidfd, send_signal, wait_for_exit
from pyswarm.agent_runtime.kernel.program_format import FAILURE
from pyswarm.agent_runtime.oci import hooks, scope, terminal
from pyswarm.agent_runtime.oci.abandoned import remove_cgroup
from pyswarm.agent_runtime.oci.cgroup import ContainerCgroup
from pyswarm.agent_runtime.oci.launch import explain_report
from pyswarm.agent_runtime.oci.state import Container, StateRoot
from pyswarm.agent_runtime.oci.status import CREATED, PAUSED, RUNNING, STOPPED, oci_state, status_of
from pyswarm.common import libc
from pyswarm.common.interpreter import python_command
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

_EXIT_TIMEOUT_SECONDS = 10.0


def require_status(status: str, allowed: tuple[str, ...], verb: str, container_id: str) -> None:
    if status not in allowed:
        remedy = {CREATED: "Start it first.", PAUSED: "Resume it first.", STOPPED: "Delete it and create it again."}
        raise FailedPrecondition(
            f"cannot {verb} container {container_id}: it is {status}",
            remedy=remedy.get(status, f"It has to be {' or '.join(allowed)}."),
        )


def start(root: StateRoot, container: Container, warn: Callable[[str], None]) -> None:
    """Let a created container execute its program. Raises SwarmError naming what failed."""
    require_status(status_of(root, container), (CREATED,), "start", container.id)
    spec = root.config(container.id)
    start_hooks = [
        _wrap_in_exec(root, container, spec.process, hook, f"hook-{index}")
        for index, hook in enumerate(spec.hooks.start_container)
    ]
    try:
        hooks.run_hooks("startContainer", start_hooks, oci_state(container, CREATED))
    except hooks.HookFailed:
        _destroy(root, container, warn)
        raise
    with closing_descriptor(os.open(root.report(container.id), os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)) as report:
        go = os.open(root.go(container.id), os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        os.unlink(root.go(container.id))
        os.write(go, b"1")
        os.close(go)
        poll = select.poll()
        poll.register(report, select.POLLIN)
        poll.poll()  # a failure record, or EOF once it has reached execve
        failure = os.read(report, FAILURE.size)
    explain_report(failure, container.steps, spec.process, first=container.first_step)
    hooks.run_and_warn("poststart", spec.hooks.poststart, oci_state(container, RUNNING), warn)


def _wrap_in_exec(root: StateRoot, container: Container, process: Process, hook: Hook, name: str) -> Hook:
    """Wrap a hook so that it runs through `exec`. It may come from the image, so it must have no more privileges than
    the container, as with runc.
    """
    env = process.env if hook.env is None else hook.env
    hook_process = msgspec.structs.replace(
        process, args=(hook.path, *hook.args[1:]), env=env, cwd="/", terminal=False, console_size=None
    )
    file = root.directory(container.id) / name
    file.write_bytes(msgspec.json.encode(hook_process))
    args = ("--root", str(root.path), "exec", "--process", str(file), container.id)
    command = python_command("-m", "pyswarm.agent_runtime.oci.main", *args)
    return Hook(command[0], tuple(command), (), hook.timeout)


def kill(root: StateRoot, container: Container, number: int, *, all_processes: bool) -> None:
    """Send a signal to the first process, or to every process of the container."""
    status = status_of(root, container)
    if all_processes:
        for pid in ContainerCgroup.of(container.cgroup).processes():
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        if status == STOPPED:
            return  # in a shared PID namespace, other processes can outlive the main one
    if all_processes and container.cgroup:
        pass  # already signalled above
    elif status == STOPPED:
        raise FailedPrecondition(
            f"cannot kill container {container.id}: it is {STOPPED}: process already finished",
            remedy=f"Delete it: `delete {container.id}`.",
        )
    else:
        send_signal(container.process, number)
    if status == PAUSED and number == signal.SIGKILL:
        # In a v1 hierarchy a frozen process does not die before it is thawed.
        ContainerCgroup.of(container.cgroup).freeze(frozen=False)


def signal_number(text: str) -> int:
    """Return the number of a signal given as `9`, `KILL` or `SIGKILL`."""
    if text.isdecimal() and int(text) < signal.NSIG:  # 0 only checks that the process exists
        return int(text)
    name = text.upper()
    try:
        return int(signal.Signals[name if name.startswith("SIG") else f"SIG{name}"])
    except KeyError:
        if name.removeprefix("SIG").startswith("RTMIN+") and name.partition("+")[2].isdecimal():
            return int(signal.SIGRTMIN) + int(name.partition("+")[2])
        raise InvalidArgument(f"invalid signal {text!r}", remedy="Give a number, or a name such as TERM.") from None


def delete(root: StateRoot, container: Container, warn: Callable[[str], None], *, force: bool) -> None:
    """Remove a stopped container; `force` kills it first."""
    status = status_of(root, container)
    if status != STOPPED and not force:
        raise FailedPrecondition(
            f"cannot delete container {container.id}: it is not stopped, but {status}",
            remedy=f"Stop it first, or use `delete --force {container.id}`.",
        )
    _destroy(root, container, warn)


def _destroy(root: StateRoot, container: Container, warn: Callable[[str], None]) -> None:
    cgroup = ContainerCgroup.of(container.cgroup)
    if status_of(root, container) != STOPPED:
        kill(root, container, signal.SIGKILL, all_processes=False)
        _wait_for_exit(container)
    remove_cgroup(cgroup)
    scope.forget(container.scope, warn)
    spec = root.config(container.id)
    root.forget(container.id)
    hooks.run_and_warn("poststop", spec.hooks.poststop, oci_state(container, STOPPED), warn)


def _wait_for_exit(container: Container) -> None:
    pidfd = open_pidfd(container.process)
    if pidfd is None:
        return
    with closing_descriptor(pidfd):
        if not wait_for_exit(pidfd, _EXIT_TIMEOUT_SECONDS):
            raise FailedPrecondition(
                f"container {container.id} could not be killed",
                remedy="Use `ps` to see what its processes are waiting for.",
            )


def pause(root: StateRoot, container: Container) -> None:
    require_status(status_of(root, container), (RUNNING, CREATED), "pause", container.id)
    ContainerCgroup.required(container.cgroup, "pause it").freeze(frozen=True)


def resume(root: StateRoot, container: Container) -> None:
    require_status(status_of(root, container), (PAUSED,), "resume", container.id)
    ContainerCgroup.of(container.cgroup).freeze(frozen=False)


def wait_in_foreground(pid: int, terminals: list[int]) -> int:
    """Forward signals to our child and relay its terminal, if it has one, until it exits. Return its exit code."""

    def forward(number: int, _frame: object) -> None:
        with suppress(ProcessLookupError):
            os.kill(pid, number)

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, forward)
    if terminals:
        pidfd = libc.pidfd_open(pid)
        with terminal.raw(0):
            terminal.relay(terminals[0], pidfd)
        os.close(pidfd)
    while True:
        reaped, status = os.waitpid(-1, 0)  # also reaps orphans that were reparented to us
        if reaped == pid:
            return exit_code(status)
