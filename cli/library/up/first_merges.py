"""Have the nodes record what the first files that are merged into a folder change there.

The version before mounts the folder without an image, which by itself changes nothing in it. With the record, an undo
or a rollback can take the files back (manager/core/releases/folders.py).
"""

from collections.abc import Collection
from typing import Final

import msgspec

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import list_stack_volumes, query_folder
from pyswarm.common.specs.storage.folder_manifest import Manifest
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1.runtime_pb2 import FolderQuery

_NO_FILES: Final = msgspec.msgpack.encode(Manifest({}))


async def expect_first_merges(client: ControlClient, stack: str, folders: Collection[tuple[str, str]]) -> None:
    """`folders` are volumes and subpaths. A node that is down must not prevent a deploy."""
    for volume in await list_stack_volumes(client, stack) if folders else ():
        for subpath in sorted(subpath for name, subpath in folders if name == volume.name):
            try:
                await query_folder(
                    client, stack, volume, subpath=subpath, manifest=_NO_FILES, first_merge=FolderQuery.EXPECT
                )
            except SwarmError as error:
                notices.warn(f"a rollback may not restore the files in volume {volume.name}: {error.message}")
