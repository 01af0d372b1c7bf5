"""`up` builds on a node: only when the inputs have changed, from the changed files, and within a memory limit."""

import re
import shutil

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive

COMPOSE = """\
services:
  base:
    build: {context: base, secrets: [token]}
    image: acme/base
    command: sleep 600
    init: true
  web:
    build: .
    init: true
    ports: ["8010:80"]
secrets:
  token: {environment: TOKEN}
"""
DOCKERFILE = 'FROM acme/base\nCOPY site /site\nCMD ["httpd", "-f", "-h", "/site"]\n'
BASE_DOCKERFILE = f"""\
FROM {BUSYBOX}
RUN --mount=type=secret,id=token,required mkdir /site && wc -c < /run/secrets/token > /site/token
"""
FILES = {
    "compose.yaml": COMPOSE,
    ".env": "TOKEN=secret\n",
    "base/Dockerfile": BASE_DOCKERFILE,
    "Dockerfile": DOCKERFILE,
    "site/index.html": "one",
    "site/large": "x" * 3_000_000,
}


def up(developer: Developer, *flags: str) -> list[str]:
    """Run `up`, and return how much of each context was sent."""
    result = developer.run("up", *flags)
    assert result.returncode == 0, result.stderr
    return re.findall(r"transferring context: (\S+)", result.stderr)


def task_ids(developer: Developer) -> set[str]:
    return set(developer.ok("stack", "ps", "-q", developer.name).split())


def test_an_image_is_built_again_only_from_changed_files(developer: Developer) -> None:
    developer.write(FILES)
    assert up(developer) == ["3MB"]
    assert developer.get(developer.url(8010, "/token")).strip() == "6"
    tasks = task_ids(developer)

    shutil.rmtree(developer.folder / "site")
    developer.write(FILES | {"notes.txt": "no input", ".env": "TOKEN=rotated\n"})
    assert up(developer) == []
    assert up(developer, "--build") == ["0B"]
    assert task_ids(developer) == tasks

    developer.write({"site/index.html": "two"})
    assert up(developer) == ["3B"]
    assert developer.get(developer.url(8010)) == "two"


def test_a_build_beyond_its_memory_limit_changes_no_service(developer: Developer) -> None:
    compose = 'services:\n  web:\n    build: {x-memory: 32m}\n    init: true\n    ports: ["8011:80"]\n'
    dockerfile = DOCKERFILE.replace("acme/base", BUSYBOX)
    developer.write({"compose.yaml": compose, "Dockerfile": dockerfile, "site/index.html": "one"})
    up(developer)
    tasks = task_ids(developer)

    developer.write({"Dockerfile": f"{dockerfile}RUN x=1; while true; do x=$x$x; done\n", "site/index.html": "two"})
    error = developer.fails("up")
    assert "compose.yaml:3:5: failed to build" in error
    assert "The step ran out of memory: a build may use 32MiB" in error
    assert (task_ids(developer), developer.get(developer.url(8011))) == (tasks, "one")


def test_a_forced_build_picks_up_a_new_base_image(cluster: Cluster, developer: Developer) -> None:
    base = BUSYBOX.replace("busybox", f"base-{developer.name}")

    def push_base(text: str) -> None:
        dockerfile = developer.folder.with_name("base.Dockerfile")
        dockerfile.write_text(f"FROM {BUSYBOX}\nRUN mkdir /site && echo {text} > /site/index.html\n")
        empty = developer.folder.with_name("empty")
        empty.mkdir(exist_ok=True)
        cluster.pyswarm("build", "--network=none", "--push", "-t", base, "-f", str(dockerfile), str(empty))

    push_base("one")
    compose = 'services:\n  web:\n    build: .\n    init: true\n    ports: ["8012:80"]\n'
    developer.write({"compose.yaml": compose, "Dockerfile": f'FROM {base}\nCMD ["httpd", "-f", "-h", "/site"]\n'})
    up(developer)
    push_base("two")
    up(developer)
    assert developer.get(developer.url(8012)) == "one\n"
    up(developer, "--build")
    assert developer.get(developer.url(8012)) == "two\n"
    developer.write({"Dockerfile": f'FROM {base}\nCMD ["httpd", "-fv", "-h", "/site"]\n'})
    up(developer)
    assert developer.get(developer.url(8012)) == "two\n"
