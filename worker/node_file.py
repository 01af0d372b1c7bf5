"""Write `node.json` atomically and durably, and delete the state that goes with it."""

import json
import shutil
from pathlib import Path

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.node.kept_volumes import remember_former_volumes
from pyswarm.common.node.node_record import NodeRecord, to_json
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)


def write(path: Path, record: NodeRecord) -> None:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    atomic_write(path, json.dumps(to_json(record), indent=1), sync=Sync.FULL)


def remove_cluster_state(paths: NodePaths) -> None:
    """Delete the node's certificates, and the state of its manager and its agent. Prunes still spare services' data."""
    try:
        remember_former_volumes(paths)
    except OSError as error:
        # A node with a full disk must be able to leave.
        log.error("failed to record which volumes hold services' data; a prune would remove them", reason=error)

    names = ("certificates", "certificates.new", "certificates.old")
    for directory in (*(paths.certificates.with_name(name) for name in names), paths.manager, paths.worker):
        shutil.rmtree(directory, ignore_errors=True)
