"""`make test` passes without privileges, and says what it could not run: for an ordinary user, and in a container."""

import subprocess
from pathlib import Path

import pytest
from lib.installation.fresh_machine import CLONE as ROOTS_CLONE
from lib.installation.fresh_machine import System, fresh_machine
from lib.source_checks.source import ROOT

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

CLONE = "home/dev/pyswarm"
PREPARE = f"""
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends python3-venv passwd
useradd dev
chown -R dev: /{Path(CLONE).parent}
rm /usr/bin/apt*
"""
CONTAINER_CAPABILITIES = (
    "-all,+audit_write,+chown,+dac_override,+fowner,+fsetid,+kill,+mknod,+net_bind_service,+net_raw,+setfcap,+setgid,"
    "+setpcap,+setuid,+sys_chroot"
)


def test_an_ordinary_user_needs_only_git_make_and_python(tmp_path: Path):
    with fresh_machine(System("trixie"), at=tmp_path) as machine:
        subprocess.run(["git", "clone", "--quiet", "--depth=1", ROOT.as_uri(), machine.root / CLONE], check=True)
        machine.shell(PREPARE)
        as_user = machine.command("runuser", "--login", "dev", "--command")
        assert "(needs root)" in summary_of_skips([*as_user, f"make -C /{CLONE} test"])
        for target in ("docs-site", "lint"):
            subprocess.run([*as_user, f"make -C /{CLONE} {target}"], stdin=subprocess.DEVNULL, check=True)
        assert (machine.root / CLONE / "build/site/html/index.html").is_file()


def test_root_needs_only_the_default_capabilities_of_a_container(tmp_path: Path):
    with fresh_machine(System("trixie"), at=tmp_path) as machine:
        machine.clone_repository()
        command = machine.command(
            "setpriv", f"--bounding-set={CONTAINER_CAPABILITIES}", "make", "-C", ROOTS_CLONE, "test"
        )
        assert "CAP_SYS_ADMIN" in summary_of_skips(command)


def summary_of_skips(command: list[str]) -> str:
    run = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    print(run.stdout)
    assert run.returncode == 0
    (line,) = (line for line in run.stdout.splitlines() if line.startswith("Tests that could not run: "))
    return line
