"""A stub manager daemon: stores some state, reports as a member, and keeps running.


python -m lib.stub_daemons.plain_daemon --root ROOT
"""

import argparse
import json
import signal
import socket
from pathlib import Path

from pyswarm.proto.paths import NodePaths


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--root", required=True)
    paths = NodePaths(Path(parser.parse_args().root))
    (paths.manager / "sealing").mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as pyswarmd:
        pyswarmd.connect(str(paths.supervisor_socket))
        pyswarmd.sendall(json.dumps({"op": "joined"}).encode() + b"\n")
        pyswarmd.recv(1000)
    signal.pause()


if __name__ == "__main__":
    main()
