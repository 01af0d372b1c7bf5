"""Run a team's steps with real git on a lab, and collect the violations of `team_checks.py`.

The invariant is checked here: content that leaves the container's folders comes back by the command that was printed.
"""

import base64
import io
import json
import re
import shlex
import shutil
import stat
import subprocess
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from lib.projects import team_checks as checks
from lib.projects.project_lab import BUSYBOX, Developer
from lib.projects.team_checks import Deploy, Entry, Snapshot
from lib.projects.team_steps import (
    ALICE,
    BOB,
    CI,
    COMMIT,
    DIRECTORIES,
    IGNORED_FILES,
    OWNERS,
    ROOT_UID,
    Checkout,
    CopyBack,
    DownVolumes,
    Edit,
    Program,
    Rollback,
    Setup,
    TeamStep,
    Up,
)

SNAPSHOT_SCRIPT = "cat /tmp/start; tar c . | base64"

_SERVER = "[ -z '${BROKEN:-}' ] && cat /proc/sys/kernel/random/uuid > /tmp/start && exec httpd -f"
_GIT_CONFIG = """\
[user]
name = A Developer
email = developer@example.com
[init]
defaultBranch = main
[safe]
directory = *
"""
_FIRST_FILES = {
    ".gitignore": "\n".join((*IGNORED_FILES, "uploads/", "storage/*.png", "")),
    **{f"{name}/README": f"About {name}\n" for name in DIRECTORIES if name != "uploads"},
    **{path: f"V={path}\n" for path in ("src/app.py", "src/lib/util.py", "config/app.conf", "storage/logo.svg")},
}


def compose_file(setup: Setup) -> str:
    web = {
        "image": BUSYBOX,
        "command": ["sh", "-c", _SERVER],
        "user": f"{setup.uid}:{setup.uid}",
        "volumes": [f"./{path}:{Path('/app', path)}" for path in setup.mounts],
        "working_dir": "/app",
        "tmpfs": ["/tmp:mode=1777"],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "2s"}},
    }
    return json.dumps({"services": {"web": web}})


def parse_snapshot(output: str, setup: Setup) -> Snapshot:
    """Parse the output of `SNAPSHOT_SCRIPT`."""
    start_id, _, encoded = output.partition("\n")
    entries = {}
    with tarfile.open(fileobj=io.BytesIO(base64.b64decode(encoded))) as archive:
        for member in archive:
            if setup.is_mounted(path := member.name.removeprefix("./")):
                file = archive.extractfile(member)
                entries[path] = Entry(file.read().decode() if file else None, member.mode, member.uid, member.gid)
    return Snapshot(entries, start_id)


class Team:
    """A project that Alice has deployed. All members use the credentials of `developer`, a scoped operator."""

    def __init__(self, developer: Developer, setup: Setup) -> None:
        self.setup = setup
        self.violations: list[str] = []
        self.written = frozenset[str]()
        """The paths whose content a program has ever changed."""
        self._developer = developer
        self._home = developer.laptop.home
        self._step_count = 0
        self._revertible: Deploy | None = None
        self._create_clones()
        self._ok(ALICE, "up")
        self.deployed = self.checkout(ALICE)
        self.snapshot = self._take_snapshot()

    @property
    def can_roll_back(self) -> bool:
        return self._revertible is not None

    def run(self, *steps: TeamStep) -> None:
        for step in steps:
            self._step_count += 1
            print(f"step {self._step_count}: {step}")
            self.report(self._apply(step))

    def report(self, violations: Iterable[str]) -> None:
        for violation in violations:
            self.violations.append(f"step {self._step_count}: {violation}")
            print(f"VIOLATION {self.violations[-1]}")

    def checkout(self, member: str) -> Checkout:
        folder = self._folder(member)
        files = {path: text for path, text in _read_files(folder).items() if self.setup.is_mounted(path)}
        tracked = files.keys() & self._shell(member, "git ls-files").splitlines()
        executable = (path for path in files if (folder / path).stat().st_mode & stat.S_IXUSR)
        private = (path for path in files if not (folder / path).stat().st_mode & stat.S_IROTH)
        umask = int(self.setup.umask(member), 8)
        restricted = (path for path in files if not ((folder / path).stat().st_mode | umask) & stat.S_IWGRP)
        return Checkout(files, *map(frozenset, (tracked, executable, private, restricted)))

    # -- steps

    def _apply(self, step: TeamStep) -> Iterator[str]:
        match step:
            case Edit(member, script):
                self._shell(member, script)
            case Program(script, as_root):
                before, self.snapshot = self.snapshot, self._run_program(script, as_root=as_root)
                self.written |= checks.changed_paths(before.files, self.snapshot.files)
            case CopyBack(member, path):
                self._shell(member, f"mkdir -p {Path(path).parent}")
                self._ok(member, "compose", "cp", f"web:/app/{path}", path)
                assert self.checkout(member).files[path] == self.snapshot.files[path]
            case Up():
                yield from self._up(step)
            case Rollback():
                yield from self._roll_back()
            case DownVolumes():
                yield from self._down_and_back(step)

    def _up(self, step: Up) -> Iterator[str]:
        if step.member == CI:
            self._clone(CI)
        checkout, broken = self.checkout(step.member), "1" if step.fails else ""
        status, output = self._pyswarm(step.member, "up", BROKEN=broken)
        if status and "Nothing was deployed" in output:
            yield from checks.check_question(checkout, self.snapshot, self.written, output.partition("Error")[2])
            status, answered = self._pyswarm(step.member, "up", step.answer, BROKEN=broken)
            output += answered
        assert status == int(step.fails), output
        deploy = self._observe(checkout, output)
        if step.fails:
            self._revertible = None
            yield from checks.check_restored(deploy.before, deploy.after)
        else:
            self.deployed = checkout
            self._revertible = deploy if deploy.before.start_id != deploy.after.start_id else None
            yield from checks.check_deploy(deploy)
        yield from self._check_recovery(deploy)

    def _roll_back(self) -> Iterator[str]:
        undone = self._revertible
        assert undone is not None, "the last deploy has changed nothing"
        rollback = self._observe(undone.previous, self._ok(ALICE, "stack", "rollback", self._developer.name))
        self.deployed, self._revertible = undone.previous, rollback
        yield from checks.check_rollback(undone, rollback)
        yield from self._check_recovery(rollback)

    def _down_and_back(self, step: DownVolumes) -> Iterator[str]:
        if self.deployed != self.checkout(step.member):  # the `up` on the way back must have no edits to merge
            yield from self._up(Up(step.member))
        before, self._revertible = self.snapshot, None
        commands = _printed_commands(self._ok(step.member, "compose", "down", "-v"), verb="data restore")
        if step.starts_afresh:
            self._ok(step.member, "up", "--empty-data")
            if leftovers := self._take_snapshot().files.items() - self.deployed.files.items():
                yield f"the fresh start has files that are not the author's: {sorted(leftovers)}"
        for words in commands:
            self._ok(step.member, *words)
        self._ok(step.member, "up", "--empty-data")
        self.snapshot = self._take_snapshot()
        yield from checks.check_restored(before, self.snapshot)

    def _observe(self, checkout: Checkout, output: str) -> Deploy:
        before, self.snapshot = self.snapshot, self._take_snapshot()
        return Deploy(
            previous=self.deployed,
            checkout=checkout,
            before=before,
            after=self.snapshot,
            written=self.written,
            output=output,
        )

    # -- the invariant

    def _check_recovery(self, deploy: Deploy) -> Iterator[str]:
        """Run the printed commands in an empty directory, and look there for each file that was destroyed."""
        folder = self._empty_folder("rescue")
        for words in _printed_commands(deploy.output, verb="data restore"):
            self._ok("rescue", *words)
        rescued = {(Path(path).name, content) for path, content in _read_files(folder).items()}
        for path, content in deploy.destroyed.items():
            if (Path(path).name, content) not in rescued and content not in deploy.after.files.values():
                yield f"{content!r} of {path} is gone, and no printed command brings it back"

    # -- the container

    def _run_program(self, script: str, *, as_root: bool) -> Snapshot:
        self._execute(f"umask 022; {script}", uid=ROOT_UID if as_root else self.setup.uid)
        return self._take_snapshot()

    def _take_snapshot(self) -> Snapshot:
        return parse_snapshot(self._execute(SNAPSHOT_SCRIPT, uid=ROOT_UID), self.setup)

    def _execute(self, script: str, *, uid: int) -> str:
        service = f"{self._developer.name}_web"
        return self._developer.laptop.ok("service", "exec", f"--user={uid}:{uid}", service, "sh", "-ec", script)

    # -- the clones

    def _create_clones(self) -> None:
        (self._home / ".gitconfig").write_text(_GIT_CONFIG)
        self._developer.write({"compose.yaml": compose_file(self.setup), **_FIRST_FILES})
        self._shell(".", f"git init; {COMMIT}; git clone --bare . ~/origin.git")
        for member in (ALICE, BOB):
            self._clone(member)
            self._shell(member, "git branch feature")
            for path in IGNORED_FILES:
                self._shell(member, f"echo V={member}:{path} > {path}")

    def _clone(self, member: str) -> None:
        self._empty_folder(member).chmod(0o777 & ~int(self.setup.umask(member), 8))
        self._shell(member, "git clone ~/origin.git .")

    def _folder(self, member: str) -> Path:
        return self._home / member / self._developer.name

    def _empty_folder(self, member: str) -> Path:
        if (folder := self._folder(member)).exists():
            shutil.rmtree(folder)
        folder.mkdir(parents=True)
        return folder

    def _ok(self, member: str, *arguments: str) -> str:
        status, output = self._pyswarm(member, *arguments)
        assert status == 0, output
        return output

    def _pyswarm(self, member: str, *arguments: str, **variables: str) -> tuple[int, str]:
        """Return the exit status and both outputs."""
        if member in OWNERS:  # the test writes as root
            self._shell(member, f"chown -R {OWNERS[member]} .")
        command = shlex.join(("pyswarm", *arguments))
        result = self._run(member, f"exec {command} 2>&1", **variables)
        print(f"{member}$ {command}\n{result.stdout}")
        assert "Traceback" not in result.stdout
        return result.returncode, result.stdout

    def _shell(self, member: str, script: str) -> str:
        result = self._run(member, script)
        assert result.returncode == 0, result
        return result.stdout

    def _run(self, member: str, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        script = f'cd "$0"; umask {self.setup.umask(member)}; {script}'
        return self._developer.laptop.run("sh", "-ec", script, str(self._folder(member)), **variables)


def _printed_commands(output: str, *, verb: str) -> list[list[str]]:
    """Return the arguments of the commands with this verb, each of which ends with its line or with a backtick."""
    commands = dict.fromkeys(re.findall(r"pyswarm ([^`\n]+)", output))
    return [shlex.split(command) for command in commands if verb in command]


def _read_files(folder: Path) -> dict[str, str]:
    files = (path for path in folder.rglob("*") if ".git" not in path.parts and path.is_file())
    return {str(path.relative_to(folder)): path.read_text() for path in files}
