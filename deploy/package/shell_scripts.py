"""Assemble the install and removal scripts in `scripts/`, which run on the target machine."""

from pathlib import Path

HOME = Path("/opt/pyswarm")
SCRIPTS = Path(__file__).with_name("scripts")


def script(name: str, *, home: Path = HOME) -> str:
    """Return a self-contained script: dpkg runs some scripts while the package's files are not installed."""
    steps, body = ((SCRIPTS / f"{part}.sh").read_text() for part in ("steps", name))
    return f"#!/bin/sh\nset -eu\nhome={home}\n\n{steps}\n{body}"


def write_program(file: Path, text: str) -> None:
    file.write_text(text)
    file.chmod(0o755)
