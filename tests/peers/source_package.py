"""Fetch the source of a Debian package: runc, crun and podman are tested there by suites that also take our runtime.

Their files stay below `build/peers` and are no part of this repository.
"""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
PEERS = ROOT / "build" / "peers"


def source(package: str) -> Path:
    """Return the folder with the unpacked source of `package`, in the version that this distribution has.

    Raises:
        subprocess.CalledProcessError: apt cannot fetch it; apt has printed the reason.
    """
    held = PEERS / package
    if not held.exists():
        subprocess.run([ROOT / "deploy" / "install-prerequisites.sh", "dpkg-dev"], check=True)
        held.mkdir(parents=True)
        try:
            _fetch(package, held)
        except BaseException:
            subprocess.run(["rm", "-rf", held], check=True)
            raise
    return next(path for path in held.iterdir() if path.is_dir())


def _fetch(package: str, into: Path) -> None:
    """Let apt unpack it in `into`. The machine's own lists of packages, which mostly lack sources, stay as they are."""
    apt = PEERS / "apt"
    (apt / "lists" / "partial").mkdir(parents=True, exist_ok=True)
    (apt / "parts").mkdir(exist_ok=True)
    for known in (Path("/etc/apt/sources.list"), *Path("/etc/apt/sources.list.d").glob("*.*")):
        if known.suffix == ".sources":
            lines = ["Types: deb-src" if line.startswith("Types:") else line for line in known.read_text().splitlines()]
        elif known.suffix == ".list" and known.exists():
            lines = ["deb-src" + line[3:] for line in known.read_text().splitlines() if line.startswith("deb ")]
        else:
            continue
        (apt / "parts" / known.name).write_text("\n".join(lines) + "\n")
    options = {
        "Dir::Etc::SourceList": os.devnull,
        "Dir::Etc::SourceParts": apt / "parts",
        "Dir::State::Lists": apt / "lists",
        "APT::Sandbox::User": "root",
    }
    command = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    subprocess.run([*command, "update"], check=True)
    subprocess.run([*command, "source", package], cwd=into, check=True, stdout=subprocess.DEVNULL)
