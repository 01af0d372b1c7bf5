"""Two releases of HEAD, signed with a throw-away key. PYSWARM_RELEASES names a folder with two built ones."""

import os
import shutil
import subprocess
from collections.abc import Iterator

import pytest
from lib.installation.releases import URL, Releases, signing_key
from lib.source_checks.source import ROOT


@pytest.fixture(scope="session")
def releases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Releases]:
    clone = tmp_path_factory.mktemp("release")
    # Without tags, so that any version can be built on any commit.
    subprocess.run(["git", "clone", "--quiet", "--no-tags", ROOT, clone], check=True)
    with signing_key() as key:
        environment = {"PATH": os.environ["PATH"], "RELEASE_URL": URL, **key}
        if given := os.environ.get("PYSWARM_RELEASES"):
            shutil.copytree(given, clone / "dist")
            # In order: apt ignores an index that is dated before the one it has.
            for folder in sorted((clone / "dist").iterdir()):
                subprocess.run([ROOT / "release/sign.sh", folder], env=environment, check=True)
        else:
            for version in ("9.0.0", "9.0.1"):
                subprocess.run(["make", "-C", clone, "release", f"VERSION={version}"], env=environment, check=True)
    yield Releases(*sorted((clone / "dist").iterdir()))
    shutil.rmtree(clone)
