"""Store and remove a lab's context.

This runs as the lab's owner, in a process of its own, so that root writes nothing into their home folder.
"""

import os
import subprocess
import sys

import msgspec
from msgspec.structs import replace

from pyswarm.cli.contexts import store
from pyswarm.cli.contexts.credentials import parse_credentials
from pyswarm.cli.settings import current_context
from pyswarm.common import set_up_process
from pyswarm.common.interpreter import python_command
from pyswarm.deploy.lab.uplink.record import Owner


class ContextRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Point the lab's contexts at `address`, and with `credentials` create one.

    `name` is the one that was created before. Without it, all contexts for this folder are removed first: the lab is
    going down, or they are left from an earlier lab.
    """

    lab_directory: str
    name: str = ""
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
        python_command("-m", __name__),
        input=msgspec.json.encode(request),
        capture_output=True,
        check=False,
        cwd="/",
        env=owner.environment,
        user=owner.uid,
        group=owner.gid,
        extra_groups=None if owner.uid == os.getuid() else os.getgrouplist(owner.name, owner.gid),
    )
    if result.returncode != 0:
        raise OSError(result.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    return msgspec.json.decode(result.stdout, type=ContextState)


def apply(request: ContextRequest) -> ContextState:
    name = ""
    for context in store.lab_contexts():
        if context.config.lab_directory != request.lab_directory:
            continue
        if request.name:
            name = request.name if context.selected.name == request.name else name
            credentials = replace(context.config.credentials, addresses=(request.address,))
            store.replace_context(context, replace(context.config, credentials=credentials), context.learned)
        else:
            store.remove_context(context.selected.name)
    if request.credentials:
        name = store.free_name(os.path.basename(request.lab_directory))
        credentials = replace(parse_credentials(request.credentials, source="the key"), addresses=(request.address,))
        store.create_context(name, store.ContextConfig(credentials=credentials, lab_directory=request.lab_directory))
        if request.may_select and not current_context():
            store.set_current_context(name)
    return ContextState(name, current_context())


if __name__ == "__main__":
    set_up_process()
    sys.stdout.buffer.write(msgspec.json.encode(apply(msgspec.json.decode(sys.stdin.read(), type=ContextRequest))))
