"""Run the soak in a mount namespace of its own, so that its disks are unmounted however it ends."""

import signal
import subprocess
from collections.abc import Mapping, Sequence

_INTERRUPTS = (signal.SIGINT, signal.SIGTERM)


def run_isolated(command: Sequence[str], environment: Mapping[str, str]) -> int:
    """Return the command's exit status. It dies with this process, and gets its SIGTERM as SIGINT."""
    variables = [f"{name}={value}" for name, value in environment.items()]
    prefix = ("setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--propagation=private", "env")
    with subprocess.Popen([*prefix, *variables, *command]) as process:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal signals the command directly
        signal.signal(signal.SIGTERM, lambda *_: process.send_signal(signal.SIGINT))
        return process.wait()


def interrupt_once() -> None:
    """Raise KeyboardInterrupt at the first SIGINT or SIGTERM. Further ones must not disturb the saving of logs."""

    def interrupt(*_: object) -> None:
        for number in _INTERRUPTS:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    for number in _INTERRUPTS:
        signal.signal(number, interrupt)
