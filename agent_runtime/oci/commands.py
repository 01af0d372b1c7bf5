"""The `pyswarm-oci` commands: dispatch parsed arguments and return the exit code.

`main.py` parses the command line, and the modules named after the commands implement them.
"""

import argparse
import json
import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pyswarm.agent_runtime.bundle.runtime_spec import OCI_VERSION
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel import syscalls
from pyswarm.agent_runtime.oci import abandoned, execute, lifecycle, observe, rootless, update
from pyswarm.agent_runtime.oci.create import CreateOptions, create, load
from pyswarm.agent_runtime.oci.example import features, write_spec
from pyswarm.agent_runtime.oci.messages import Messages
from pyswarm.agent_runtime.oci.state import Container, StateRoot
from pyswarm.agent_runtime.oci.status import full_state, is_alive
from pyswarm.proto.errors import InvalidArgument, NotFound

__all__ = ["OCI_VERSION", "REEXEC_FLAG", "UPDATE_FLAGS", "run"]

REEXEC_FLAG = rootless.REEXEC_FLAG
UPDATE_FLAGS = update.FLAGS
DEFAULT_ROOT = Path("/run/pyswarm-oci")


def run(arguments: argparse.Namespace, messages: Messages) -> int:
    """Carry out one command. Raises SwarmError, OSError."""
    root = StateRoot((arguments.root or _default_root(arguments)).absolute())
    if rootless.is_unprivileged():
        _enter_user_namespace(root, arguments)
    command: str = arguments.command
    if command == "spec":
        write_spec(arguments.bundle, rootless=arguments.rootless_spec)
    elif command == "features":
        print(json.dumps(features(), indent=2))
    elif command == "list":
        observe.show_list(root, as_json=arguments.format == "json", quiet=arguments.quiet)
    elif command == "create":
        create(root, _create_options(arguments), messages.warn)
    elif command == "run":
        return _run(root, arguments, messages)
    elif command == "delete":
        _delete(root, arguments, messages)
    else:
        return _dispatch(root, root.load(arguments.id), arguments, messages)
    return 0


def _default_root(arguments: argparse.Namespace) -> Path:
    is_rootless = arguments.in_user_namespace or rootless.is_unprivileged() or rootless.is_root_in_user_namespace()
    return rootless.default_root() if is_rootless else DEFAULT_ROOT


def _enter_user_namespace(root: StateRoot, arguments: argparse.Namespace) -> None:
    """Re-execute in a user namespace, for the commands that need more privileges than an ordinary user has."""
    if arguments.command in ("create", "run"):
        rootless.enter_new(load(arguments.bundle / "config.json", lambda _warning: None))
    elif arguments.command in ("start", "exec"):
        container = root.load(arguments.id)
        if is_alive(container.process):
            rootless.enter_existing(container.pid)


def _dispatch(root: StateRoot, container: Container, arguments: argparse.Namespace, messages: Messages) -> int:
    command = arguments.command
    if command == "start":
        lifecycle.start(root, container, messages.warn)
    elif command == "state":
        print(json.dumps(full_state(root, container), indent=2))
    elif command == "kill":
        number = lifecycle.signal_number(arguments.signal)
        lifecycle.kill(root, container, number, all_processes=arguments.all)
    elif command == "pause":
        lifecycle.pause(root, container)
    elif command == "resume":
        lifecycle.resume(root, container)
    elif command == "exec":
        return execute.execute(root, container, execute.request_of(arguments), messages.warn)
    elif command == "ps":
        observe.show_processes(container, as_json=arguments.format == "json", options=arguments.options)
    elif command == "events":
        observe.show_events(root, container, interval=arguments.interval, once=arguments.stats)
    elif command == "update":
        update.update(root, container, arguments, messages.warn)
    return 0


def _create_options(arguments: argparse.Namespace) -> CreateOptions:
    listen_fds = os.environ.get("LISTEN_FDS", "")
    sockets = int(listen_fds) if listen_fds.isdecimal() else 0
    preserved = arguments.preserve_fds + sockets
    for number in range(3, 3 + preserved):
        try:
            os.set_inheritable(number, True)
        except OSError as error:
            raise InvalidArgument(
                f"descriptor {number} is not open",
                remedy="Set --preserve-fds to the number of open descriptors, counting from descriptor 3.",
            ) from error
    return CreateOptions(
        id=arguments.id, bundle=arguments.bundle, console_socket=arguments.console_socket,
        pid_file=arguments.pid_file, preserved=preserved, sockets=sockets, pivot=not arguments.no_pivot,
        new_keyring=not arguments.no_new_keyring, is_in_user_namespace=arguments.in_user_namespace,
        systemd_cgroup=arguments.systemd_cgroup,
    )  # fmt: skip


def _delete(root: StateRoot, arguments: argparse.Namespace, messages: Messages) -> None:
    try:
        container = root.load(arguments.id)
    except NotFound:
        if not abandoned.clean(root, arguments.id, messages.warn) and not arguments.force:
            raise
        return
    lifecycle.delete(root, container, messages.warn, force=arguments.force)


def _run(root: StateRoot, arguments: argparse.Namespace, messages: Messages) -> int:
    """Create and start a container, wait for it and delete it. Return the program's exit code."""
    terminals: list[int] = []
    options = _create_options(arguments)
    if not arguments.detach and not arguments.console_socket:
        options = replace(options, on_terminal=terminals.append)
    if not arguments.detach:
        syscalls.prctl(n.PR_SET_CHILD_SUBREAPER, 1)
    container = create(root, options, messages.warn)
    try:
        lifecycle.start(root, container, messages.warn)
        if arguments.detach:
            return 0
        return lifecycle.wait_in_foreground(container.pid, terminals)
    except BaseException:
        arguments.detach = False
        raise
    finally:
        if not arguments.detach and not arguments.keep:
            with suppress(NotFound):
                lifecycle.delete(root, root.load(container.id), messages.warn, force=True)
