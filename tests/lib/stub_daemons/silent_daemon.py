"""A daemon that only runs: `python -m lib.stub_daemons.silent_daemon --root ROOT`."""

import signal

if __name__ == "__main__":
    signal.pause()
