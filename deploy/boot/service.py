"""Setup steps of `pyswarm-boot.service`.

python -m pyswarm.deploy.boot.service enable    install and start the unit, and the timer of --stop-after
python -m pyswarm.deploy.boot.service fence     tell the worker that the metadata service has the join tokens
"""

import argparse
import shutil
import subprocess
import sys
import time
from pathlib import Path

from pyswarm.deploy.boot import files, settings, stop_timer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.firewall.firewall import CLOUD_MACHINE_FILE

_UNIT = "pyswarm-boot.service"


def enable() -> None:
    # An error here fails the deployment, whereas in the unit it would only be logged.
    boot_settings = settings.parse(settings.FILE.read_bytes())
    stop_timer.configure(boot_settings.stop_after_seconds, uptime_seconds=time.monotonic())
    files.BootFiles(files.DIRECTORY).clear_failure()
    shutil.copyfile(Path(__file__).with_name(_UNIT), Path("/etc/systemd/system", _UNIT))
    stop_timer.systemctl("enable", "--now", _UNIT)


def fence() -> None:
    """The worker then also blocks the service for other software's containers, and for services from older releases."""
    run = NodePaths.from_environment().run
    run.mkdir(parents=True, exist_ok=True)
    (run / CLOUD_MACHINE_FILE).touch()


def main() -> None:
    steps = {step.__name__: step for step in (enable, fence)}
    parser = argparse.ArgumentParser(description="A step of starting pyswarm-boot.service.")
    parser.add_argument("step", choices=steps)
    try:
        steps[parser.parse_args().step]()
    except (SwarmError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"pyswarm: {error}")


if __name__ == "__main__":
    main()
