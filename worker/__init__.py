"""The worker: node supervisor, agent, standalone containers, networking, DNS, and image layers served to peers.

It never imports `manager` or `agent_runtime`.
"""

from pyswarm.proto import legacy_imports

legacy_imports.install()
