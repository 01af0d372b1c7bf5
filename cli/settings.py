"""Global options (`--root`, `--host`, `--context`, `--node`), passed to every command, and the choice of the cluster.

Every command imports this module, so it only selects a context. `cli/contexts` loads and uses it.
"""

import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyswarm.cli import notices
from pyswarm.common import is_root_in_users_folder
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.paths import NodePaths

DEFAULT_CONTEXT: Final = "default"
"""Stands for this machine's own node, as in Docker."""

CREDENTIALS_VARIABLE: Final = "PYSWARM_CREDENTIALS"

CONTEXT_FILE: Final = "context.json"

DEFAULT_LAB_HOST: Final = "m1"


class SelectedContext:
    """The selected context: either the stored context `name`, or `credentials` from the environment variable `name`.

    `config` replaces the user's configuration directory, for the context of a temporary lab.
    """

    def __init__(self, name: str, credentials: str | None = None, *, config: Path | None = None) -> None:
        self.name = name
        self.config = config
        self.credentials = credentials
        self._reported: set[str] = set()
        self._is_announced = False

    def __str__(self) -> str:
        return f"context {self.name}" if self.credentials is None else f"the cluster in {self.name}"

    def require_existing(self) -> None:
        """Raise NotFound for a misspelled name, before an error that would describe it as another cluster."""
        directory = (self.config or config_directory()) / "contexts" / self.name
        if self.credentials is None and not os.path.exists(directory):
            raise no_such_context(self.name)

    def announce(self, detail: str = "") -> None:
        """Tell the user, once, which cluster the command is about to change."""
        if not self._is_announced:
            self._is_announced = True
            self.notify(f"Using {self}{detail}")

    def notify(self, message: str) -> None:
        """Report a note only once, even if the command connects several times."""
        if message not in self._reported:
            self._reported.add(message)
            notices.note(message)

    def warn(self, message: str) -> None:
        """Like `notify`, for a warning."""
        if message not in self._reported:
            self._reported.add(message)
            notices.warn(message)


@dataclass(frozen=True)
class Settings:
    """`host` is the address of a manager to talk to. Without it or a `context`, commands use this node's manager.

    With the context of a lab, `paths` are those of one of its hosts, whose sockets the lab's uplink relays.
    """

    paths: NodePaths
    host: str = ""
    context: SelectedContext | None = None

    @property
    def is_remote(self) -> bool:
        return bool(self.host) or self.context is not None

    @property
    def is_lab_host(self) -> bool:
        """Whether `paths` are those of a lab's host, and this process runs outside that host."""
        hosts = self.paths.root.parent
        is_in_lab = hosts.name == "hosts" and os.path.exists(hosts.with_name("lab.json"))
        return is_in_lab and not os.path.ismount(self.paths.run)  # inside the host, it is a tmpfs

    def announce_context(self) -> None:
        if self.context is not None:
            self.context.announce()


def select_settings(*, root: str, host: str, context: str, node: str = "") -> Settings:
    """Choose the cluster and the node. Raises InvalidArgument or FailedPrecondition for a `node` outside a lab."""
    settings = _select_cluster(root=root, host=host, context=context)
    lab_directory = _lab_directory(settings.context) if settings.context else None
    if lab_directory is None:
        if node and settings.context:
            settings.context.require_existing()
        if node:
            raise _not_a_lab(settings)
        return settings

    if not node:
        return Settings(NodePaths(lab_directory / "hosts" / DEFAULT_LAB_HOST), context=settings.context)
    if not node.isalnum():
        raise InvalidArgument(f'invalid host name "{node}" for --node', remedy="Give a name such as m1 or w1.")
    return Settings(NodePaths(lab_directory / "hosts" / node))


def _select_cluster(*, root: str, host: str, context: str) -> Settings:
    """Flags take precedence over environment variables, and those over `context use`."""
    paths = NodePaths(Path(root).absolute())
    if not host and not context:
        host = os.environ.get("PYSWARM_HOST", "")
    if host:
        return Settings(paths, host)
    # Use the variable even if it is empty: a CI job whose secret is missing must fail, not act on another cluster.
    if not context and CREDENTIALS_VARIABLE in os.environ:
        return Settings(paths, context=SelectedContext(CREDENTIALS_VARIABLE, os.environ[CREDENTIALS_VARIABLE]))
    # `--root` names a node on this machine, such as one of a lab, so the current context does not apply.
    name = context or os.environ.get("PYSWARM_CONTEXT") or (current_context() if root == "/" else "")
    return Settings(paths, context=SelectedContext(name) if name and name != DEFAULT_CONTEXT else None)


def _lab_directory(context: SelectedContext) -> Path | None:
    """Return the folder of the context's lab, without the imports that loading a context needs."""
    if context.credentials is not None:
        return None
    try:
        stored = (config_directory() / "contexts" / context.name / CONTEXT_FILE).read_bytes()
        if b'"lab_directory"' not in stored:
            return None
        import json

        return Path(json.loads(stored)["lab_directory"])
    except (OSError, ValueError, LookupError, TypeError):
        return None  # connecting through the context reports what is wrong with it


def _not_a_lab(settings: Settings) -> FailedPrecondition:
    return FailedPrecondition(
        f"--node selects a host of a lab, but {settings.host or settings.context or 'this machine'} is not a lab",
        remedy="Select the context of a lab with an uplink: see `pyswarm context ls`. "
        "In any other cluster, run the command on that node, as with `ssh NODE pyswarm …`.",
    )


def no_such_context(name: str) -> NotFound:
    return NotFound(
        f"no such context: {name}",
        remedy="Run `pyswarm context ls` to list the contexts, and `pyswarm context use NAME` to choose one.",
    )


def current_context() -> str:
    """Return the name that `context use` has set, or ""."""
    try:
        return current_context_file().read_bytes().decode("utf-8-sig", errors="replace").strip()
    except (FileNotFoundError, NotADirectoryError, PermissionError):  # PermissionError: HOME is another user's
        return ""


def current_context_file() -> Path:
    return config_directory() / "current-context"


def config_directory() -> Path:
    """Return `PYSWARM_CONFIG`, or else the platform's directory for a user's configuration."""
    if override := os.environ.get("PYSWARM_CONFIG"):
        return Path(override)

    if sys.platform == "win32":
        base = os.environ.get("APPDATA", os.path.expanduser("~"))
    elif sys.platform == "darwin":
        base = os.path.expanduser("~/Library/Application Support")
    else:
        base = os.environ.get("XDG_CONFIG_HOME", "")
    # The XDG specification says to ignore an empty or relative XDG_CONFIG_HOME.
    return Path(base if os.path.isabs(base) else os.path.expanduser("~/.config"), "pyswarm")


def give_to_home_owner(path: Path) -> None:
    """After `sudo -E`, give a new file in a user's HOME, and root's folders above it, to that user. Raises OSError."""
    home = os.environ.get("HOME", "")
    if sys.platform == "win32" or not is_root_in_users_folder(home):
        return

    home_directory, owner = Path(home).resolve(), os.stat(home)
    path = path.resolve()
    while home_directory in path.parents and path.lstat().st_uid == 0:
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
        path = path.parent
