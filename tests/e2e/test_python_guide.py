"""With an installed wheel, the examples of docs/guides/python.md type-check and print what the guide shows."""

import re
import shutil
import subprocess
import sys
import sysconfig
import textwrap
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.laptop import Laptop
from lib.labs.startup import formed_lab
from lib.source_checks.source import ROOT

from pyswarm.deploy.lab.images import build_image, busybox_files
from pyswarm.deploy.package.pure_wheel import write_pure_wheel

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]

GUIDE = (ROOT / "docs/guides/python.md").read_text()


def blocks(language: str, guide: str = GUIDE) -> list[str]:
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", guide)


def program_with(fragment: str) -> str:
    """Return the first example, with `fragment` as the body of its `async with` block."""
    head = blocks("python")[0].partition("as client:\n")[0]
    return f"{head}as client:\n{textwrap.indent(fragment, ' ' * 8)}\nasyncio.run(main())\n"


def programs(guide: str = GUIDE) -> list[str]:
    first, *fragments = blocks("python", guide)
    return [first, *map(program_with, fragments)]


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of a new virtual environment, with the pure wheel and this environment's libraries."""
    folder = tmp_path_factory.mktemp("wheel")
    source, python = folder / "source", folder / "venv/bin/python"
    # Build in a copy: setuptools reuses whatever an earlier build has left in the source tree.
    for name in run("git", "ls-files", ":!tests", ":!docs", cwd=ROOT).splitlines():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, source / name)
    pip, offline = (sys.executable, "-m", "pip"), ("--no-index", "--no-deps")
    run(*pip, "wheel", *offline, "--no-build-isolation", ".", cwd=source)
    wheel = write_pure_wheel(next(source.glob("*.whl")), folder)
    run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=folder)
    run(*pip, "--python", python, "install", *offline, "--no-compile", wheel, cwd=folder)
    # Python does not read the .pth files in a folder that is added this way, so the checkout stays invisible.
    (next(folder.glob("venv/lib/*/site-packages")) / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    return python


def test_the_examples_type_check(python: Path, tmp_path: Path) -> None:
    # With --strict, an unused `ignore` is an error: mypy must see this mistake.
    mistake = program_with('await client.scale("web", "2")  # type: ignore[arg-type]')
    for number, program in enumerate([*programs(), mistake]):
        (tmp_path / f"example_{number}.py").write_text(program)
    run(sys.executable, "-m", "mypy", "--strict", "--python-executable", python, ".", cwd=tmp_path)


def test_the_examples_print_what_the_guide_shows(python: Path, tmp_path: Path) -> None:
    with formed_lab(managers=1, workers=0) as lab:
        image = push_to_lab(lab, build_image(busybox_files(), {"Env": ["PATH=/bin"]}), "busybox:1")
        guide = GUIDE.replace("example.com/busybox", image)
        (tmp_path / "shop.yaml").write_text(blocks("yaml", guide)[0])
        laptop = Laptop(lab, tmp_path / "home")
        invited = lab.manager_command("user", "create", "ann", "--role", "operator", "--stack", "shop")
        invitation = re.findall(r"SWMINV-\S+", invited)[0]
        laptop.ok("context", "create", "prod", "--invitation", "-", lab.host("m1").address, input=invitation)

        outputs = []
        for program in programs(guide):
            done = laptop.run("env", "-C", str(tmp_path), str(python), "-c", program)
            output = done.stdout + re.sub(r"Using context prod.*\n", "", done.stderr)
            outputs.append(re.sub(r"task \w{25}", "task …", output))
        assert outputs == blocks("text")

        # The connection's task group must not wrap an error that leaves the block.
        failed = laptop.run(str(python), "-c", program_with('await client.scale("shop_web", 1)'))
        assert "\npyswarm.proto.errors.NotFound: " in failed.stderr
        assert "ExceptionGroup" not in failed.stderr
