"""Run `make package` on a new machine of each suite, and collect the results in one folder.

   python tests/platforms/build_packages.py FOLDER

The packages are those of HEAD. A suite whose package is in the folder is not built again.
"""

import shutil
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.installation.fresh_machine import CLONE, PYTHON_OF, System, fresh_machine


def main(folder: Path) -> None:
    for suite, python in PYTHON_OF.items():
        if not list(folder.glob(f"*-py{python}_*.deb")):
            build(suite, folder)


def build(suite: str, folder: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="pyswarm-") as at, fresh_machine(System(suite), at=Path(at)) as machine:
        machine.clone_repository()
        machine.make("package")
        shutil.copytree(machine.root / CLONE.lstrip("/") / "dist", folder, dirs_exist_ok=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
