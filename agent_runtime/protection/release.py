"""Remove the containers' parent cgroup, and with it their caps, on a node that no longer runs pyswarm's runtime.

    python -m pyswarm.agent_runtime.protection.release --root ROOT

A one-shot program that pyswarmd runs for `pyswarm join --runtime docker`, after it has stopped the runtime.
"""

from contextlib import suppress
from typing import Any

from pyswarm.agent_runtime.kernel.cgroups import layout as cgroup_layout
from pyswarm.agent_runtime.kernel.cgroups.delegation import find_parent
from pyswarm.common.daemon import one_shot
from pyswarm.common.node.settings_file import peek_startup_settings
from pyswarm.proto.paths import NodePaths


def _release(paths: NodePaths) -> dict[str, Any]:
    layout = cgroup_layout.detect()
    parent = find_parent(peek_startup_settings(paths).cgroup_parent, layout, paths.delegated_cgroup_file).parent
    for top in {*layout.hierarchies, *filter(None, [layout.cpuset])}:
        # The kernel refuses to remove a cgroup that is in use.
        with suppress(FileNotFoundError):
            (top / parent).rmdir()
    return {}


if __name__ == "__main__":
    one_shot.run(lambda paths, _: _release(paths), description="remove the containers' parent cgroup")
