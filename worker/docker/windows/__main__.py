"""`python -m pyswarm.worker.docker.windows`: the entry point of pyswarm-agent.cmd and of the installed service."""

import sys

from pyswarm.worker.docker.windows.main import main

sys.exit(main())
