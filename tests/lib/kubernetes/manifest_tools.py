"""The real Helm and Kustomize, to render manifests. Run this file to install them."""

import subprocess
import sys
from pathlib import Path

PREFIX = Path(__file__).parents[3] / "build/manifest-tools"
PACKAGES = ("kubernetes-helm=4.2.0", "kustomize=5.8.1")


def render(program: str, *arguments: str, directory: Path) -> str:
    """Run `helm` or `kustomize` in `directory`, which is also its home, and return its output. It sees no cluster."""
    command, environment = [str(PREFIX / "bin" / program), *arguments], {"HOME": str(directory)}
    return subprocess.run(command, cwd=directory, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout


if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])
    from lib.util.conda_forge import install_packages

    sys.exit(0 if install_packages(PREFIX, PACKAGES) else "Install micromamba, then run this again.")
