"""Boot a lab host again after it has shut down for a reboot. Run as `python -m pyswarm.deploy.lab.reboot LAB_DIR HOST`.

Nothing inside a host survives its init process, so `machine.py` leaves a shell outside that waits to run this.
Further arguments are the host's extra environment, as NAME=VALUE.
"""

import sys
from pathlib import Path

from pyswarm.common import set_up_process
from pyswarm.deploy.lab.lab import Lab

if __name__ == "__main__":
    set_up_process()
    Lab.reboot_host(Path(sys.argv[1]), sys.argv[2], dict(word.split("=", 1) for word in sys.argv[3:]))
