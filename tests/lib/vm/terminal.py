"""Run a script in a pseudo-terminal, and press Ctrl-C once a condition holds. Runs in a guest.

    python3 terminal.py SCRIPT CONDITION

Both are shell commands. An empty condition never holds. A signal would not do: sudo relays the key to its own terminal.
"""

import errno
import os
import pty
import subprocess
import sys
import threading
import time


def main(script: str, condition: str) -> int:
    shell, terminal = pty.fork()
    if shell == 0:
        os.execvpe("bash", ["bash", "-ec", script], {**os.environ, "TERM": "dumb"})

    if condition:
        threading.Thread(target=_press_ctrl_c, args=(terminal, condition), daemon=True).start()
    _copy_output(terminal)
    return os.waitstatus_to_exitcode(os.waitpid(shell, 0)[1])


def _press_ctrl_c(terminal: int, condition: str) -> None:
    while subprocess.run(["sh", "-c", condition], capture_output=True, check=False).returncode != 0:
        time.sleep(0.3)
    os.write(terminal, b"\x03")


def _copy_output(terminal: int) -> None:
    try:
        while output := os.read(terminal, 4096):
            sys.stdout.buffer.write(output)
    except OSError as error:
        if error.errno != errno.EIO:  # the last process has closed the terminal
            raise


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
