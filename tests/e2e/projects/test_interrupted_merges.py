"""A node's daemons die in the middle of a large merge, and the same deploy or a rollback follows."""

from pathlib import Path

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.projects.folder_project import FolderProject, folder_service
from lib.projects.project_lab import Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

FILES = 4000
RECOVERY_SECONDS = 120
COUNTER = "httpd; while :; do cat /proc/uptime > /site/uptime.new; mv /site/uptime.new /site/uptime; sleep 0.2; done"

MOMENTS = {
    "copying": "[ -e ../merge-staging/100 ]",
    "renaming": '{ read -r text < part00/0100.txt && [ "$text" = second ]; }',
}
"""Shell conditions in the volume's directory. The merge copies all files, and then renames them in sorted order."""


def version(text: str) -> dict[str, str]:
    """Between two versions, most files change, and some are deleted, added, or replaced by a directory."""
    files = {f"part{number // 200:02}/{number:04}.txt": text for number in range(FILES)}
    files |= {f"{prefix}-{text}/file.txt": text for prefix in ("a", "z")}
    return files | {f"{prefix}-kind{'/inside.txt' * (text == 'second')}": text for prefix in ("a", "z")}


def check_out(developer: Developer, text: str) -> None:
    developer.laptop.run("rm", "-rf", str(developer.folder / "site")).check_returncode()
    developer.write({f"site/{path}": f"{line}\n" for path, line in version(text).items()})


def stop_runtime_during_deploy(developer: Developer, volume: Path, moment: str) -> None:
    """SIGSTOP holds the merge where it is, so that the test can look at it before the daemon dies."""
    host = developer.cluster.lab.host("w1")
    script = f'cd "$0"; until {MOMENTS[moment]}; do :; done; kill -STOP {daemon_pid(host, "pyswarm-runtime")}'
    with host.popen("timeout", "180", "sh", "-c", script, str(volume)) as watcher:
        developer.ok("up", "--no-wait", "web")
        assert watcher.wait() == 0
    texts = {file.read_text() for file in volume.glob("part*/*.txt")}
    assert texts == ({"first\n", "second\n"} if moment == "renaming" else {"first\n"})


@pytest.mark.parametrize(
    ("moment", "fault", "rolls_back"),
    [
        ("copying", "daemons", False),
        ("renaming", "daemons", False),
        ("renaming", "daemons", True),
        ("renaming", "power", False),
        ("copying", "power", True),
    ],
)
def test_an_interrupted_merge_is_completed_or_undone(
    cluster: Cluster, developer: Developer, moment: str, fault: str, rolls_back: bool
) -> None:
    """`worker` is left out of the deploy, so the merge has paused it when the daemons die."""
    host = cluster.lab.host("w1")
    services = {"web": folder_service("./site:/site"), "worker": folder_service("./site:/site", script=COUNTER)}
    project = FolderProject(developer, services, {})
    check_out(developer, "first")
    developer.ok("up")
    own_files = {"part00/upload": "program", "part19/upload": "program", "upload": "program"}
    project.execute("; ".join(f"echo {text} > /site/{path}" for path, text in own_files.items()))
    (volume,) = (host.state / "var/lib/pyswarm").glob(f"*/volumes/{developer.name}_dir.site/_data")

    def check(text: str) -> None:
        def site(service: str) -> dict[str, str]:
            script = "cd /site; find . -type f ! -name 'uptime*' -exec grep -H '' {} +"
            return dict(line[2:].split(":") for line in project.execute(script, service=service).splitlines())

        cluster.until(lambda: site("web") == version(text) | own_files, f"the {text} version", RECOVERY_SECONDS)
        assert site("worker") == version(text) | own_files
        uptime = (volume / "uptime").read_text()
        cluster.until(lambda: (volume / "uptime").read_text() != uptime, "the worker to write again")

    check_out(developer, "second")
    try:
        stop_runtime_during_deploy(developer, volume, moment)
        if rolls_back:
            developer.ok("stack", "rollback", "--detach", developer.name)
    finally:
        if fault == "power":
            cluster.lab.kill("w1")
        else:
            host.run("kill", "-9", *(str(daemon_pid(host, name)) for name in ("pyswarm-worker", "pyswarm-runtime")))
        cluster.recover()
    if not rolls_back:
        developer.ok("up", "web")
    check("first" if rolls_back else "second")

    # Had a half-merged file passed for the program's, this would be a conflict.
    check_out(developer, "third")
    developer.ok("up")
    check("third")
    assert [files for files in project.kept() if "program" in files.values()] == []
    assert not volume.with_name("merge-staging").exists()
