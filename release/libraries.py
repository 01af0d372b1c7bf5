"""Print the libraries that Debian packages of pyswarm bundle, with their versions and licences, as Markdown.

    python3 release/libraries.py PACKAGE.deb...

It reads the built packages rather than the lock files, so that it lists what is shipped. Imports only the standard
library.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import NamedTuple

_HEAD = """\
# Libraries bundled with pyswarm

The Debian packages and the tarballs contain these. The wheels contain only those from npm. Licences are as each library
declares them; the texts are below `/opt/pyswarm/lib`, in its `.dist-info` folder or beside its files.

Libraries with compiled code may link others statically, as cryptography does with OpenSSL. Those are not listed.

| library | version | licence | from | compiled code |
|---|---|---|---|---|"""
_MAX_NAME_LENGTH = 60
"""A longer `License` field is the licence's text."""
_UNDECLARED = {"requests-unixsocket": "Apache-2.0"}
"""From the LICENSE files of libraries whose metadata names none."""


class Library(NamedTuple):
    name: str
    version: str
    licence: str
    registry: str
    compiled: str = ""


def main(packages: list[str]) -> None:
    libraries: set[Library] = set()
    for package in packages:
        with tempfile.TemporaryDirectory() as root:
            subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
            (site,) = Path(root).glob("opt/pyswarm/lib/*/site-packages")
            libraries.update(libraries_in(site))
    if unknown := sorted({library.name for library in libraries if not library.licence}):
        sys.exit(f"make release: {', '.join(unknown)}: no licence in the metadata. Extend _UNDECLARED in {__file__}.")
    print(_HEAD)
    for library in sorted(libraries):
        print(f"| {' | '.join(library)} |")


def libraries_in(site: Path) -> Iterator[Library]:
    for library in distributions(path=[str(site)]):
        if library.name != "pyswarm-cluster":
            compiled = "yes" if any(".so" in file.suffixes for file in library.files or ()) else ""
            yield Library(library.name.lower(), library.version, licence_of(library), "PyPI", compiled)
    lock = json.loads((site / "pyswarm/cli/dashboard/terminal/xterm/package-lock.json").read_text())
    for path, entry in lock["packages"].items():
        if path:
            yield Library(path.removeprefix("node_modules/"), entry["version"], entry.get("license", ""), "npm")


def licence_of(library: Distribution) -> str:
    """Return the licence from the most precise field that the library has, or "" if it has none."""
    for field in ("License-Expression", "License"):
        for name in library.metadata.get_all(field, []):
            if 0 < len(name) <= _MAX_NAME_LENGTH and "\n" not in name and name != "UNKNOWN":
                return str(name)
    classifiers = library.metadata.get_all("Classifier", [])
    names = [line.rpartition(" :: ")[2] for line in classifiers if line.startswith("License ::")]
    return ", ".join(names) or _UNDECLARED.get(library.name, "")


if __name__ == "__main__":
    main(sys.argv[1:])
