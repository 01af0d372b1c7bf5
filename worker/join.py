"""The one-shot helper that pyswarmd runs for `pyswarm join` (docs/contributing/internal-interfaces.md).

    echo '{"token": "SWMTKN-1-…", "remote": "10.0.0.1:2377"}' | python -m pyswarm.worker.join --root ROOT

It tells the managers whether this machine can encrypt, so that they refuse it before the cluster lists it. It prints
one JSON object with the node's ids and role, or the error with its remedy.
"""

import asyncio
import socket
from typing import Any

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.daemon import one_shot
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.enroll import enroll
from pyswarm.worker.network.node.kernel_probe import missing_support


def main() -> None:
    """Entry point: JSON options on standard input, JSON result on standard output."""
    repair_timeouts()
    one_shot.run(_join, description="obtain this machine's certificate with a join token", creates_node=True)


def _join(paths: NodePaths, options: dict[str, Any]) -> dict[str, Any]:
    data_path = DataPath(str(options.get("data_path_addr", "")), can_encrypt=missing_support().can_encrypt)
    description = NodeDescription(hostname=socket.gethostname(), data_path=data_path)
    return asyncio.run(enroll(paths, options, SYSTEM_CLOCK, description=description))


if __name__ == "__main__":
    main()
