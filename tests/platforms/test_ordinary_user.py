"""An ordinary user can run the quick tests, lint and build the site in a new, shallow clone, without apt."""

import subprocess
from pathlib import Path

import pytest
from lib.installation.fresh_machine import System, fresh_machine
from lib.source import ROOT

pytestmark = pytest.mark.kernel

CLONE = "home/dev/pyswarm"
PREPARE = f"""
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends python3-venv passwd
useradd dev
chown -R dev: /{Path(CLONE).parent}
rm /usr/bin/apt*
"""


def test_an_ordinary_user_needs_only_git_make_and_python(tmp_path: Path):
    with fresh_machine(System("trixie"), at=tmp_path) as machine:
        subprocess.run(["git", "clone", "--quiet", "--depth=1", ROOT.as_uri(), machine.root / CLONE], check=True)
        machine.shell(PREPARE)
        for target in ("docs-site", "lint", "test-quick"):
            command = machine.command("runuser", "--login", "dev", "--command", f"make -C /{CLONE} {target}")
            subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
        assert (machine.root / CLONE / "build/site/html/index.html").is_file()
