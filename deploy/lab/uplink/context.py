"""Store and remove a lab's context.

This runs as the lab's owner, in a process of its own, so that root writes nothing into their home folder.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, count

import msgspec
from msgspec.structs import replace

from pyswarm.cli.contexts import store
from pyswarm.cli.contexts.credentials import parse_credentials
from pyswarm.cli.settings import DEFAULT_CONTEXT, SelectedContext, current_context
from pyswarm.deploy.lab.uplink.record import Owner
from pyswarm.proto.errors import SwarmError


class ContextRequest(msgspec.Struct, frozen=True, kw_only=True):
    """With `credentials`, create the context. With only `address`, update it if it exists. With neither, remove it."""

    lab_directory: str
    address: str = ""
    credentials: str = ""
    may_select: bool = False


class ContextState(msgspec.Struct, frozen=True):
    """`name` is the lab's context, or "" if it has none. `current` is the owner's current context, or ""."""

    name: str
    current: str


def apply_as(owner: Owner, request: ContextRequest) -> ContextState:
    """Raises OSError."""
    result = subprocess.run(
        [sys.executable, "-m", __name__],
        input=msgspec.json.encode(request),
        capture_output=True,
        check=False,
        cwd="/",
        env=owner.environment,
        user=owner.uid,
        group=owner.gid,
        extra_groups=os.getgrouplist(owner.name, owner.gid),
    )
    if result.returncode != 0:
        raise OSError(result.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    return msgspec.json.decode(result.stdout, type=ContextState)


def apply(request: ContextRequest) -> ContextState:
    name = ""
    for context in list(_contexts_of(request.lab_directory)):
        if request.address and not request.credentials:
            name = context.selected.name
            credentials = replace(context.config.credentials, addresses=(request.address,))
            store.replace_context(context, replace(context.config, credentials=credentials), context.learned)
        else:
            store.remove_context(context.selected.name)
    if request.credentials:
        name = _free_name(os.path.basename(request.lab_directory))
        credentials = replace(parse_credentials(request.credentials, source="the key"), addresses=(request.address,))
        store.create_context(name, store.ContextConfig(credentials=credentials, lab_directory=request.lab_directory))
        if request.may_select and not current_context():
            store.set_current_context(name)
    return ContextState(name, current_context())


def _contexts_of(lab_directory: str) -> Iterator[store.Context]:
    for name in store.context_names():
        with suppress(SwarmError, OSError):  # a context that cannot be read may be another cluster's
            if (context := store.load_context(SelectedContext(name))).config.lab_directory == lab_directory:
                yield context


def _free_name(lab: str) -> str:
    taken = {name.lower() for name in (DEFAULT_CONTEXT, *store.context_names())}
    return next(name for name in chain([lab], (f"{lab}-{n}" for n in count(2))) if name.lower() not in taken)


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.json.encode(apply(msgspec.json.decode(sys.stdin.read(), type=ContextRequest))))
