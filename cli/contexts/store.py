"""Contexts on disk, below the user's configuration directory.

    current-context                       the name that `context use` set
    contexts/NAME/context.json            the credentials and the tunnel; only `context` commands write it
    contexts/NAME/learned-DIGEST.json     a cache of the certificate, roots and managers last reported
    learned/learned-DIGEST.json           the same for PYSWARM_CREDENTIALS, whose key is never stored
    deployment-keys/                      see deployment_keys.py

Every file is replaced atomically, and there are no locks. DIGEST identifies the configuration that the file extends, so
a command that is still running cannot affect a context that was updated or created again in the meantime.
"""

import hashlib
import os
import re
import shutil
import sys
from contextlib import suppress
from itertools import chain, count
from pathlib import Path
from typing import Final, Literal

import msgspec

from pyswarm.cli.contexts.addresses import Address, SshDestination, parse_address, parse_ssh_destination
from pyswarm.cli.contexts.credentials import Credentials, check_pem, parse_credentials
from pyswarm.cli.settings import (
    CONTEXT_FILE,
    DEFAULT_CONTEXT,
    SelectedContext,
    config_directory,
    current_context,
    current_context_file,
    give_to_home_owner,
    no_such_context,
)
from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.values.firewall_ports import FirewallPorts, FirewallRule
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.paths import NodePaths

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.+-]{0,63}(?<!\.)")


class DeploymentLink(msgspec.Struct, frozen=True, kw_only=True):
    """The cloud deployment that a context leads to. `pyswarm deploy` updates and removes such a context.

    `open_ports` are the ranges that the firewall admits from the networks in `open_to`.
    `own_rules` are the ports with other sources. Without any the field is omitted, which keeps the context's DIGEST.
    `public_addresses` is keyed by the machines' private addresses.
    """

    name: str
    provider: str
    directory: str
    cluster_id: str
    ssh_flags: tuple[str, ...] = ()
    open_ports: tuple[FirewallPorts, ...] = ()
    open_to: tuple[str, ...] = ()
    own_rules: tuple[FirewallRule, ...] | msgspec.UnsetType = msgspec.UNSET
    public_addresses: dict[str, str] = {}

    @property
    def rules(self) -> tuple[FirewallRule, ...]:
        return (*(FirewallRule(ports, self.open_to) for ports in self.open_ports), *(self.own_rules or ()))

    @property
    def start_remedy(self) -> str:
        return (
            "The machines may be stopped, or their addresses or yours may have changed. "
            f"`pyswarm deploy start --name {self.name}` starts them and repairs this context."
        )


class ContextConfig(msgspec.Struct, frozen=True, kw_only=True):
    """`via` is an ssh destination, or "" for direct connections.

    `lab_directory` marks the context of a lab on this machine, and `deployment` that of a cloud deployment. Other
    contexts omit them, which keeps their DIGEST.
    """

    version: Literal[1] = 1
    credentials: Credentials
    via: str = ""
    lab_directory: str | msgspec.UnsetType = msgspec.UNSET
    deployment: DeploymentLink | msgspec.UnsetType = msgspec.UNSET


class ContextCache(msgspec.Struct, frozen=True, kw_only=True):
    """The data that the managers last reported. `preferred` is the address of the last manager that answered."""

    roots_pem: str = ""
    certificate_pem: str = ""
    managers: tuple[str, ...] = ()
    preferred: str = ""
    cluster_id: str = ""
    user: str = ""
    renewal_failed_at: float = 0.0


class Context:
    """A loaded context. Updates from the managers are cached in memory, and on disk if possible."""

    def __init__(self, selected: SelectedContext, config: ContextConfig) -> None:
        self.selected = selected
        self.config = config
        self.via: SshDestination | None = parse_ssh_destination(config.via) if config.via else None
        self.deployment = config.deployment if isinstance(config.deployment, DeploymentLink) else None
        if self.via and self.deployment:
            self.via = self.via._replace(flags=self.deployment.ssh_flags, remedy=self.deployment.start_remedy)
        self.lab_directory = Path(config.lab_directory) if isinstance(config.lab_directory, str) else None
        self._configured = [parse_address(address) for address in config.credentials.addresses]
        self.is_stored = selected.credentials is None
        directory = _stored_directory(selected) if self.is_stored else config_directory() / "learned"
        self.learned_file = directory / f"learned-{hashlib.sha256(msgspec.json.encode(config)).hexdigest()[:32]}.json"
        self.learned = _read_learned(self.learned_file)

    @property
    def key_pem(self) -> str:
        return self.config.credentials.key_pem

    @property
    def roots_pem(self) -> str:
        return self.learned.roots_pem or self.config.credentials.roots_pem

    @property
    def addresses(self) -> list[Address]:
        """The managers in the order to try. Configured addresses are kept, as the advertised ones may be private."""
        addresses = list(self._configured)
        # A lab's own addresses mean something else on this machine's networks.
        for text in () if self.lab_directory else self.learned.managers:
            with suppress(InvalidArgument):
                addresses.append(parse_address(text))
        return sorted(dict.fromkeys(addresses), key=lambda address: str(address) != self.learned.preferred)

    def learn(self, **changes: object) -> None:
        learned = msgspec.structs.replace(self.learned, **changes)
        if learned == self.learned:
            return
        self.learned = learned
        with suppress(OSError):  # a read-only context still works: the next command fetches the data again
            if not self.is_stored:
                make_private_directory(self.learned_file.parent)
            _write(self.learned_file, msgspec.json.encode(learned), Sync.CONTENT)


def load_context(selected: SelectedContext) -> Context:
    """Raises NotFound, InvalidArgument, and FailedPrecondition if the context is damaged."""
    if selected.credentials is not None:
        credentials = parse_credentials(selected.credentials, source=selected.name)
        return Context(selected, ContextConfig(credentials=credentials))
    file = _stored_directory(selected) / CONTEXT_FILE
    try:
        content, mode = file.read_bytes(), file.stat().st_mode
    except FileNotFoundError:
        raise no_such_context(selected.name) from None
    if sys.platform != "win32" and mode & 0o077:
        selected.warn(f"other users may be able to read the key in {file}: run `chmod 600` on it")
    try:
        config = msgspec.json.decode(content.decode("utf-8-sig"), type=ContextConfig)
        check_pem(config.credentials)
        return Context(selected, config)
    except (ValueError, msgspec.DecodeError, InvalidArgument):
        # Omit the original exception, whose text could contain the key.
        raise FailedPrecondition(
            f"{file} is damaged, or was written by a newer version of pyswarm",
            remedy=f"Run `pyswarm context rm {selected.name}`, and create the context again with a new invitation.",
        ) from None


def create_context(name: str, config: ContextConfig) -> Context:
    """Store a new context, completely or not at all. Raises AlreadyExists, OSError."""
    check_name_is_free(name)
    directory = directory_of(name)
    make_private_directory(directory.parent)
    staging = _temporary_path(directory)
    staging.mkdir(mode=0o700)
    try:
        _write(staging / CONTEXT_FILE, msgspec.json.encode(config), Sync.FULL)
        staging.rename(directory)  # fails if another command has just taken the name
    except OSError:
        shutil.rmtree(staging, ignore_errors=True)
        check_name_is_free(name)
        raise
    return Context(SelectedContext(name), config)


def replace_context(old: Context, config: ContextConfig, learned: ContextCache) -> None:
    """Overwrite a stored context. Raises OSError."""
    new = Context(old.selected, config)
    _write(new.learned_file, msgspec.json.encode(learned), Sync.CONTENT)
    _write(directory_of(old.selected.name) / CONTEXT_FILE, msgspec.json.encode(config), Sync.FULL)
    if old.learned_file != new.learned_file:
        old.learned_file.unlink(missing_ok=True)


def remove_context(name: str) -> None:
    """Remove a context, even a damaged one. Raises NotFound, OSError."""
    directory = directory_of(name)
    removed = _temporary_path(directory)
    try:
        directory.rename(removed)
    except FileNotFoundError:
        raise no_such_context(name) from None
    if current_context() == name:
        set_current_context(DEFAULT_CONTEXT)
    if removed.is_symlink():
        removed.unlink()
    else:
        shutil.rmtree(removed)


def set_current_context(name: str) -> None:
    if name == DEFAULT_CONTEXT:
        current_context_file().unlink(missing_ok=True)
    else:
        _write(current_context_file(), f"{name}\n".encode(), Sync.CONTENT)


def select_if_first(name: str, paths: NodePaths) -> bool:
    """Make a context the current one, unless commands already act on another context or on this machine's node."""
    if current_context() or any(map(os.path.exists, (paths.node_file, paths.supervisor_socket))):
        return False
    set_current_context(name)
    return True


def context_names() -> list[str]:
    files = (config_directory() / "contexts").glob(f"*/{CONTEXT_FILE}")
    return sorted(file.parent.name for file in files if _is_name(file.parent.name))


def free_name(preferred: str) -> str:
    taken = {name.lower() for name in (DEFAULT_CONTEXT, *context_names())}
    candidates = chain([preferred], (f"{preferred}-{n}" for n in count(2)))
    return next(name for name in candidates if name.lower() not in taken)


def readable_contexts() -> list[Context]:
    contexts = []
    for name in context_names():
        with suppress(FailedPrecondition, NotFound, OSError):
            contexts.append(load_context(SelectedContext(name)))
    return contexts


def lab_contexts() -> list[Context]:
    """Return the contexts that lead to labs on this machine. One that cannot be read may be another cluster's."""
    return [context for context in readable_contexts() if context.lab_directory]


def new_config(credentials: Credentials, via: SshDestination | None) -> ContextConfig:
    """A context with the same address and roots as a lab's belongs to that lab too, and is removed with it."""
    for other in (context.config for context in lab_contexts()) if via is None else ():
        if other.credentials == msgspec.structs.replace(credentials, key_pem=other.credentials.key_pem):
            return msgspec.structs.replace(other, credentials=credentials)
    return ContextConfig(credentials=credentials, via=str(via or ""))


def check_name_is_free(name: str) -> None:
    if (directory_of(name) / CONTEXT_FILE).exists():
        raise AlreadyExists(
            f"context {name} already exists", remedy=f"Choose another name, or run `pyswarm context rm {name}` first."
        )


def _stored_directory(selected: SelectedContext) -> Path:
    return directory_of(selected.name) if selected.config is None else selected.config / "contexts" / selected.name


def directory_of(name: str) -> Path:
    """Return a stored context's directory. Raises InvalidArgument if the name is invalid or reserved."""
    if name.lower() == DEFAULT_CONTEXT:
        raise InvalidArgument(
            f"the context name {DEFAULT_CONTEXT} is reserved for this machine's own node",
            remedy="Name another context; `pyswarm context ls` lists them.",
        )
    if not _is_name(name):
        quoted = "" if name.startswith("SWM") else f' "{name}"'  # do not print a token that was passed by mistake
        raise InvalidArgument(
            f"invalid context name{quoted}",
            remedy="Use up to 64 letters, digits and the characters _.+-, beginning with a letter or digit.",
        )
    return config_directory() / "contexts" / name


def _is_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None and name.lower() != DEFAULT_CONTEXT


def _read_learned(file: Path) -> ContextCache:
    """Read the cache. If it is missing or damaged, the data is fetched from the managers again."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=ContextCache)
    except (OSError, ValueError, msgspec.DecodeError):
        return ContextCache()


def _write(path: Path, content: bytes, sync: Sync) -> None:
    with open_atomic(path, sync=sync, mode=0o600, temporary=_temporary_path(path)) as file:
        file.write(content)
    give_to_home_owner(path)


def make_private_directory(directory: Path) -> None:
    config_directory().mkdir(mode=0o700, parents=True, exist_ok=True)
    directory.mkdir(mode=0o700, exist_ok=True)


def _temporary_path(path: Path) -> Path:
    return path.with_name(f".{path.name}-{os.urandom(6).hex()}")
