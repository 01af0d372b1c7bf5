"""An edit in a large writable folder makes the node read none of the other files, as counted by the kernel."""

import json
import re

import pytest
from lib.docker_api.docker_hosts import IMAGE, lab_with_image
from lib.images.build_host import write_files
from lib.labs.cluster import daemon_pid
from lib.projects.compose_hosts import boot_pyswarm
from lib.projects.folder_project import folder_service

from pyswarm.cli.library.projects.building.folder_increments import FILES_MIN

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

FILES = FILES_MIN + 10
FILE_BYTES = 128 * 1024


def test_the_node_does_not_read_unchanged_files_again() -> None:
    with lab_with_image() as lab:  # on a shared lab, other projects' reads would count
        host = boot_pyswarm(lab, "m1")
        folder = host.state / "shop"
        web = folder_service("./src:/app") | {"image": IMAGE, "deploy": {"update_config": {"monitor": "1s"}}}
        write_files(folder, {"compose.yaml": json.dumps({"services": {"web": web}})})
        write_files(folder, {f"src/{number}.py": f"{number}\n".rjust(FILE_BYTES) for number in range(FILES)})

        def bytes_read() -> int:
            files = (f"/proc/{daemon_pid(host, daemon)}/io" for daemon in ("pyswarm-runtime", "pyswarm-worker"))
            return sum(map(int, re.findall(r"rchar: ([0-9]+)", host.run("cat", *files).stdout)))

        def share_read_by_up() -> float:
            before = bytes_read()
            cache = f"XDG_CACHE_HOME={host.state}/cache"
            host.run("env", "-C", str(folder), cache, "pyswarm", "up", timeout_seconds=120)
            return (bytes_read() - before) / (FILES * FILE_BYTES)

        assert share_read_by_up() >= 1
        write_files(folder, {"src/0.py": "edited\n"})
        assert share_read_by_up() < 0.1
        (folder / "src/1.py").rename(folder / "src/renamed.py")
        assert share_read_by_up() < 0.1
        script = "cd /app; test ! -e 1.py && cat 0.py renamed.py 2.py"
        output = host.run("pyswarm", "service", "exec", "shop_web", "sh", "-c", script).stdout
        assert output.split() == ["edited", "1", "2"]
