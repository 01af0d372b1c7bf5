"""List the shipped files that git does not track (common/specs/storage/untracked_files.py)."""

import json
import os
import stat
from pathlib import PurePosixPath

from pyswarm.cli.library.projects.building.build_inputs import Inputs
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.building.dockerfile_reads import EVERYTHING
from pyswarm.common.specs.storage.untracked_files import UNTRACKED_FILE_BYTES_MAX, UNTRACKED_FILES_MAX, UNTRACKED_LABEL


def untracked_label(build: ImageBuild, inputs: Inputs) -> dict[str, str]:
    """Files that are untracked by themselves come before those of ignored directories, and outer before inner ones."""
    if not build.untracked or (listing := inputs.directories[""].listing) is None:
        return {}
    hashes = {
        path: entry.sha256
        for entry in listing(EVERYTHING)
        if stat.S_ISREG(entry.mode) and entry.size <= UNTRACKED_FILE_BYTES_MAX
        if (path := os.fsdecode(entry.path)).isprintable()
        if path in build.untracked or not build.untracked.isdisjoint(map(str, PurePosixPath(path).parents))
    }
    paths = sorted(hashes, key=lambda path: (path not in build.untracked, path.count("/"), path))[:UNTRACKED_FILES_MAX]
    return {UNTRACKED_LABEL: json.dumps({path: hashes[path].hex() for path in paths})}
