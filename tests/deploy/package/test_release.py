"""`make release` refuses bad input before it builds anything. tests/release tests what it builds."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT

from pyswarm.deploy.package.bundle.targets import MIN_GLIBC

pytestmark = pytest.mark.long

_COMMIT = "git -c user.name=test -c user.email=test@example.com commit --quiet --allow-empty --message"


@pytest.mark.parametrize(
    ("preparation", "message"),
    [
        ("echo >> CHANGELOG.md", "not committed"),
        ("touch stray.py", "?? stray.py"),
        ("rm -rf .git", "is not a clone"),
        ("true", "this commit has no tag"),
        ("export VERSION=1.2.0rc1", "not a plain version"),
        ("git tag v1.2.0; export VERSION=1.2.1", "has the tag v1.2.0, but VERSION is 1.2.1"),
        ("git tag v1.2.0", 'CHANGELOG.md begins with "## 1.2.0 (not released yet)"'),
        (f"git tag v1.2.0; {_COMMIT} later; export VERSION=1.2.0", "the tag of another commit"),
        ("mkdir -p dist/1.2.0; export VERSION=1.2.0", "dist/1.2.0 exists"),
        ("export VERSION=1.2.0", "RELEASE_URL is not set"),
        ("export VERSION=1.2.0 RELEASE_URL='https://example.com/a b'", "Use https://HOST/PATH"),
    ],
)
def test_a_release_is_refused(preparation: str, message: str, tmp_path: Path):
    shutil.copytree(ROOT / "release", tmp_path / "release")
    (tmp_path / "CHANGELOG.md").write_text("## 1.2.0 (not released yet)\n")
    script = f"git init --quiet; git add .; {_COMMIT} first; {preparation}; release/build.sh"
    result = subprocess.run(
        ["sh", "-ec", script],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 1
    assert message in result.stderr


def test_a_truncated_install_script_is_a_syntax_error():
    lines = (ROOT / "release/install.sh").read_bytes().splitlines(keepends=True)
    statuses = [
        subprocess.run(["sh", "-n"], input=b"".join(lines[:count]), capture_output=True, check=False).returncode
        for count in range(2, len(lines) + 1)
    ]
    assert statuses.index(0) == len(statuses) - 1


def test_the_install_script_requires_the_glibc_that_the_packages_are_built_for():
    assert f"\nmin_glibc={MIN_GLIBC}\n" in (ROOT / "release/install.sh").read_text()
