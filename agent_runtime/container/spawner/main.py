"""The spawner's entry point: `python -I -S -E spawner/main.py SOCKET_FD native|python SCRATCH_DIRECTORY`.

It runs as a file, without site-packages, to keep the process small, and sets up the `pyswarm` package from this file's
location. All imports must happen here, because the spawner later has no file system to import from.
"""

import sys
from types import ModuleType

_AGENT_RUNTIME = __file__.rsplit("/", 3)[0]


def _package(name: str, directory: str) -> None:
    module = ModuleType(name)
    module.__path__ = [directory]
    sys.modules[name] = module


_package("pyswarm", _AGENT_RUNTIME.rpartition("/")[0])
# These two `__init__.py` would set the process up for gRPC, which the spawner does not use.
_package("pyswarm.agent_runtime", _AGENT_RUNTIME)
_package("pyswarm.common", f"{_AGENT_RUNTIME.rpartition('/')[0]}/common")

from pyswarm.agent_runtime.container.spawner import spawner  # noqa: E402

if __name__ == "__main__":
    spawner.main(socket_descriptor=int(sys.argv[1]), native=sys.argv[2] == "native", scratch=sys.argv[3])
