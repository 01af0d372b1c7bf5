"""runc's own integration tests, run on `pyswarm-oci`.

They are bats files in the source of Debian's package. What they would download is made here from Debian's packages: two
root file systems, and the Go programs that take a terminal or a seccomp listener.

    python tests/peers/runc_suite.py              # all, in some minutes; exits with 1 if any outcome is a surprise
    python tests/peers/runc_suite.py exec tty     # some of the files
    python tests/peers/runc_suite.py --runtime /usr/sbin/runc    # for comparison, where nothing is expected to fail

Needs root. Each file runs in process and mount namespaces of its own, with which all ends that its tests leave behind.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.images.busybox import make_rootfs
from lib.runtime.oci_command import PROGRAM
from lib.runtime.oci_peers import remove_cgroups
from peers.outcomes import kernel_ignores_soft_limits, summarize
from peers.source_package import PEERS, ROOT, source

PACKAGES = ("bats", "busybox-static", "gawk", "golang-github-opencontainers-runc-dev", "golang-go", "jq")
_SECONDS = 1200.0
"""For one file, on a very busy machine: the longest takes one minute otherwise."""
_CGROUPS = ("runc-cgroups-integration-test", "pyswarm-oci/test_busybox")
"""The parent that some tests choose, and the default cgroup of the container that most of them run."""
EXPECTED = {
    "it looks for words that are runc's alone": (
        "cgroups: runc run (cgroup v1 + unified resources should fail)", "debug: global --debug",
        "debug: global --debug to --log", "debug: global --debug to --log --log-format 'text'",
        "debug: global --debug to --log --log-format 'json'", "exec: runc --debug exec",
        "exec: runc --debug --log exec", "exec: runc exec --cgroup sub-cgroups [v1]", "help: runc -h",
        "help: runc command -h", "help: runc foo -h", "mask: mask paths [prohibit symlink /proc]",
        "seccomp: runc run [seccomp] (startContainer hook)",
        "seccomp-notify: runc run [seccomp] (SCMP_ACT_NOTIFY no seccompagent)",
        "seccomp-notify: runc run [seccomp] (SCMP_ACT_NOTIFY write)", "version: runc version",
    ),
    "exec ends with a shell's code when its program is missing, and with 1 for other reasons": (
        "cgroups: runc exec should refuse a paused container", "exec: runc exec [exit codes]",
    ),
    "beside cgroup v2, the freezer of v1 is not used": (
        "cgroups: runc run/create should refuse pre-existing frozen cgroup",
        "delete: runc delete --force in cgroupv1 with subcgroups",
    ),
    "it asks for an access to devices that the specification does not know": (
        "update: update devices [minimal transition rules]",
    ),
    "there is no internet": ("spec: spec validator",),
}  # fmt: skip
"""Tests that cannot pass, by reason."""


class Outcome(NamedTuple):
    test: str
    result: str
    """`passed`, `failed` or `skipped`."""
    output: str


def prepare() -> Path:
    """Return the folder of the tests, with all they need in place."""
    subprocess.run([ROOT / "deploy" / "install-prerequisites.sh", *PACKAGES], check=True)
    tree = source("runc")
    tests = tree / "tests" / "integration"
    architecture = subprocess.run(["go", "env", "GOARCH"], check=True, capture_output=True, text=True).stdout.strip()
    for image in ("busybox", "debian"):
        # tar looks into a file to see how it is compressed, whatever its name.
        _make_image(tests / "testdata" / f"{image}-{architecture}.tar.xz")
    _compile_helpers(tree)
    # One test hangs unless the first event comes within a second, in which Python may not start on a busy machine.
    events = tests / "events.bats"
    events.write_text(events.read_text().replace('retry 10 "$retry_every"', 'retry 100 "$retry_every"'))
    return tests


def _make_image(archive: Path) -> None:
    """Write the file system of both images: busybox, and a static ldconfig for the one test that wants Debian's."""
    with tempfile.TemporaryDirectory() as folder:
        rootfs = make_rootfs(Path(folder))
        shutil.copy2("/sbin/ldconfig", rootfs / "bin")
        (rootfs / "lib").mkdir()
        # The tests count on a user 1000 without a name, and on making the places for /proc and /sys themselves.
        (rootfs / "etc/passwd").write_text("root:x:0:0:root:/root:/bin/sh\n")
        (rootfs / "etc/group").write_text("root:x:0:\n")
        for name in ("proc", "sys"):
            (rootfs / name).rmdir()
        with tarfile.open(archive, "w") as file:
            file.add(rootfs, arcname=".")


def _compile_helpers(tree: Path) -> None:
    path = PEERS / "go"
    package = path / "src/github.com/opencontainers/runc"
    package.parent.mkdir(parents=True, exist_ok=True)
    if not package.exists():
        package.symlink_to(tree)
    environment = {
        **os.environ, "GO111MODULE": "off", "GOPATH": f"{path}:/usr/share/gocode", "GOCACHE": str(path / "cache"),
    }  # fmt: skip
    for name in ("recvtty", "seccompagent"):
        folder = f"contrib/cmd/{name}"
        command = ["go", "build", "-tags", "seccomp", "-o", f"{folder}/program", f"./{folder}"]
        subprocess.run(command, check=True, cwd=package, env=environment)
        # bats waits for every process that holds its descriptor 3, and a failing test leaves them running.
        (tree / folder / name).unlink(missing_ok=True)
        (tree / folder / name).write_text('#!/bin/sh\nexec "${0%/*}/program" "$@" 3>&-\n')
        (tree / folder / name).chmod(0o755)


def run(file: Path, runtime: Path) -> list[Outcome]:
    """Run one file of tests."""
    alone = ["setsid", "--ctty", "--wait", "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    master, terminal = os.openpty()  # some tests want to be called from one
    with tempfile.TemporaryDirectory() as scratch:
        try:
            output = subprocess.run(
                [*alone, "bats", "--formatter", "tap", str(file)],
                env={**os.environ, "RUNC": str(runtime), "TMPDIR": scratch},
                stdin=terminal, stdout=subprocess.PIPE, check=False, timeout=_SECONDS,
            ).stdout  # fmt: skip
        except subprocess.TimeoutExpired as error:
            output = (error.stdout or b"") + f"\nnot ok 0 ends within {_SECONDS:.0f} s".encode()
        finally:
            os.close(master)
            os.close(terminal)
            for cgroup in _CGROUPS:
                remove_cgroups(cgroup)
    return parse(file.stem, output.decode(errors="replace"))


def parse(name: str, tap: str) -> list[Outcome]:
    """Return the outcomes that bats has written in the Test Anything Protocol."""
    outcomes: list[Outcome] = []
    for line in tap.splitlines():
        if test := re.fullmatch(r"(not )?ok \d+ (.*?)( # skip ?(.*))?", line):
            result = "failed" if test[1] else "skipped" if test[3] else "passed"
            outcomes.append(Outcome(f"{name}: {test[2]}", result, test[4] or ""))
        elif line.startswith("#") and outcomes:
            outcomes[-1] = outcomes[-1]._replace(output=f"{outcomes[-1].output}\n   {line[1:]}")
    return outcomes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", nargs="*", help="names of bats files, without .bats; all when none is given")
    parser.add_argument("--runtime", type=Path, default=PROGRAM)
    arguments = parser.parse_args()
    expected = {test: reason for reason, tests in EXPECTED.items() for test in tests}
    if arguments.runtime != PROGRAM:
        expected = {}
    if kernel_ignores_soft_limits():
        expected["update: update cgroup v1/v2 common limits"] = "this kernel ignores the soft memory limit"
    tests = prepare()
    outcomes = []
    for name in arguments.files or sorted(path.stem for path in tests.glob("*.bats")):
        for test, result, output in run(tests / f"{name}.bats", arguments.runtime):
            outcomes.append((test, result))
            if result == "failed" and test in expected:
                output = f"as expected: {expected[test]}"
            if result != "passed":
                print(f"{result} {test}: {output}", flush=True)
    sys.exit(summarize(outcomes, expected))


if __name__ == "__main__":
    main()
