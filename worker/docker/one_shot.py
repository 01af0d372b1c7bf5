"""The one-shot helper that pyswarmd runs when a node that uses Docker Engine joins or leaves.

    echo '{"op": "leave", "has_agent_left": true}' | python -m pyswarm.worker.docker.one_shot --root ROOT

Any other `op` enrols the node, with the options and the result of `agent/enroll.py`.
See docs/contributing/internal-interfaces.md.
"""

import asyncio
from typing import Any

from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon import one_shot
from pyswarm.common.node.settings_file import check_settings
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.docker.membership import enroll_engine_node, remove_tasks
from pyswarm.worker.docker.metadata_guard import NftMetadataGuard
from pyswarm.worker.secrets.files import SecretFiles


async def _work(paths: NodePaths, options: dict[str, Any]) -> dict[str, Any]:
    if options["op"] == "leave":
        files = SecretFiles(paths.run / "secrets")
        warnings = await remove_tasks(paths, files=files, has_agent_left=options["has_agent_left"])
        await NftMetadataGuard().block_only(frozenset())
        return {"warnings": warnings}
    check_settings(paths)
    return await enroll_engine_node(paths, options)


def main() -> None:
    """Entry point: JSON options on standard input, JSON result on standard output."""
    repair_timeouts()
    one_shot.run(
        lambda paths, options: asyncio.run(_work(paths, options)),
        description="join or leave a cluster as a node that uses Docker Engine",
    )


if __name__ == "__main__":
    main()
