"""Seeded random input for the parsers of `up`: valid text keeps its meaning, and anything else is refused cleanly.

FUZZ_EXAMPLES sets the number of examples, for a longer run.
"""

import copy
import json
import os
import random
import re
import shlex
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from lib.projects.project_folder import Folder

from pyswarm.cli.compose.conventions.command_lines import split_command
from pyswarm.cli.compose.conventions.copies import as_preview
from pyswarm.cli.compose.dot_env import parse_dot_env_exactly
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.library.projects.building.dockerfile_reads import predict_reads
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts.git_status import GitStatus
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.common.dockerfile.instructions import parse_dockerfile
from pyswarm.common.dockerfile.location import InvalidDockerfile
from pyswarm.proto.errors import FailedPrecondition, InvalidStackFile, SwarmError

EXAMPLES = int(os.environ.get("FUZZ_EXAMPLES", "100"))
PUNCTUATION = (*"ab é\t\n\"'`\\$(){}#=:-?;&|<>", "\r\n", "${", "$(", "export ")

PROJECT = {
    "name": "shop",
    "include": [{"path": ["more.yaml"], "env_file": "web.env", "project_directory": "."}],
    "x-pyswarm": {"./cache": "data"},
    "services": {
        "web": {
            "extends": {"file": "more.yaml", "service": "db"},
            "build": {"context": ".", "args": ["A=1"], "secrets": ["key"], "additional_contexts": {"b": "service:job"}},
            "command": "serve 'a b'",
            "container_name": "www",
            "env_file": ["web.env", {"path": "none.env", "required": False, "format": "raw"}],
            "label_file": "web.env",
            "environment": {"A": "${A:-1}"},
            "links": ["db:database"],
            "depends_on": {"job": {"condition": "service_completed_successfully"}},
            "networks": {"default": {"aliases": ["w"], "ipv4_address": "10.9.0.2"}},
            "ports": ["127.0.0.1:80-81:80-81", {"target": 90, "published": "90", "host_ip": "::1"}],
            "volumes": ["./cache:/cache", "/tmp", {"type": "bind", "source": "./web.env", "target": "/e", "bind": {}}],
            "pull_policy": "build",
        },
        "job": {"build": ".", "volumes": ["files:/files:ro"], "deploy": {"mode": "replicated"}, "restart": "no"},
        "proxy": {"image": "a", "network_mode": "service:web", "volumes_from": ["job:ro"], "user": "1"},
        "debug": {"image": "a", "profiles": ["debug"]},
    },
    "networks": {"default": {"name": "shop", "ipam": {"config": [{"subnet": "10.9.0.0/24"}]}}},
    "volumes": {"files": {"name": "files", "driver_opts": {"type": "none", "o": "bind", "device": "./files"}}},
    "secrets": {"key": {"file": "web.env"}},
}
ODD_VALUES = (None, "", 0, -1, True, [], {}, [None], [[]], {"a": None}, "web", "service:", ":", ".", "\0", "$", "é {{")


def random_texts(pieces: Sequence[str], count: int, *, length_max: int = 12) -> Iterator[str]:
    generator = random.Random(0)
    for _ in range(count):
        yield "".join(generator.choices(pieces, k=generator.randrange(length_max)))


def test_quoted_words_are_split_into_the_same_words() -> None:
    for text in random_texts(PUNCTUATION, 5 * EXAMPLES):
        words = text.split("b")
        assert split_command(shlex.join(words)) == (words, "")
        with suppress(ValueError):
            assert text.endswith(split_command(text)[1])


def test_a_quoted_value_of_an_env_file_is_read_back() -> None:
    for value in random_texts([piece for piece in PUNCTUATION if piece not in ("\\", "\r\n")], 5 * EXAMPLES):
        escaped = value.replace('"', '\\"').replace("$", "$$")
        assert parse_dot_env_exactly(".env", f'A="{escaped}" # note\nB=1', {}, Warnings()) == {"A": value, "B": "1"}


def test_any_env_file_is_read_or_refused() -> None:
    for text in random_texts((*PUNCTUATION, "a=", "\nb="), 5 * EXAMPLES):
        with suppress(InvalidStackFile):
            parse_dot_env_exactly(".env", f"a={text}", {"b": "1"}, Warnings())


def test_the_reads_of_any_dockerfile_are_predicted_or_it_is_refused() -> None:
    lines = ("\nFROM ", "\nCOPY ", "\nADD ", "\nARG ", "\nENV ", "\nRUN --mount=", "--from=", " AS a", "from=", "a b")
    for text in random_texts((*lines, *lines, *"ab01²  $,=[\"'", "${a:?}", "<<a"), 5 * EXAMPLES):
        with suppress(InvalidDockerfile):
            reads = predict_reads(parse_dockerfile(f"FROM b{text}", "Dockerfile"), target="a", arguments={"b": "."})
            assert all(path.startswith("/") for paths in reads.values() for path in paths)


@pytest.mark.long
def test_random_ignore_rules_match_as_in_git(tmp_path: Path) -> None:
    names = ("a", "b.a", "ab/a", "ab/b/a", "ab/b/1", "b/ab", "b/-", "b/]", "A")
    # Known differences from git are left out: `\/`, `a**/`, and a slash or an escaped bracket between brackets.
    pieces = (*"aab//**?!\n\n\n.\\ ", "**/", "/**", "[ab]", "[!a]", "[a-]", "[]]", "[[:digit:]]")
    texts = random_texts(pieces, EXAMPLES, length_max=9)
    rules = dict(enumerate(text for text in texts if not re.search(r"\\/|[^/\n]\*\*/", text)))
    for number, text in rules.items():
        (tmp_path / str(number)).mkdir()
        (tmp_path / f"{number}/.gitignore").write_text(text)
    paths = [f"{number}/{name}" for number in rules for name in names]
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    command = ["git", "-c", "core.excludesFile=", "check-ignore", "--stdin"]
    for number in rules:
        (tmp_path / f"{number}/ab/b").mkdir(parents=True)
        (tmp_path / f"{number}/b").mkdir()
    output = subprocess.run(command, cwd=tmp_path, input="\n".join(paths), capture_output=True, text=True, check=True)

    status = GitStatus(tmp_path)
    ignored = {path for path in paths if status.ignore_state(tmp_path / path, is_directory=False).is_ignored}
    assert not {rules[int(path.partition("/")[0])] for path in ignored ^ set(output.stdout.split())}


@pytest.mark.long
@pytest.mark.parametrize("version", ["2", "4"])
def test_a_damaged_git_index_without_a_checksum_is_read_or_refused(tmp_path: Path, version: str) -> None:
    for name in ("a", "ab", "abc"):
        (tmp_path / name).touch()
    for arguments in (["init", "-q"], ["add", "."], ["update-index", "--index-version", version]):
        subprocess.run(["git", *arguments], cwd=tmp_path, check=True)
    original, generator = (tmp_path / ".git/index").read_bytes(), random.Random(0)
    for _ in range(EXAMPLES):
        damaged = bytearray(original)
        for position in generator.sample(range(8, len(damaged)), 8):
            damaged[position] = generator.choice(b"\0/\x7f\xff")
        (tmp_path / ".git/index").write_bytes(damaged[:-20] + bytes(20))
        with suppress(FailedPrecondition):
            tracked = GitStatus(tmp_path).tracked_paths(tmp_path)
            assert all(path.startswith(str(tmp_path)) for path in tracked.folded)


def places_in(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each container and key of a document."""
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from places_in(value[key])


@pytest.mark.long
def test_a_project_with_an_odd_value_is_planned_or_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = Folder(tmp_path, monkeypatch)
    folder.write({"more.yaml": "services: {db: {image: db}}", "web.env": "B=2", "Dockerfile": "FROM scratch"})

    def translate(document: object, name: str) -> None:
        folder.write({"compose.yaml": json.dumps(document)})
        translate_project(as_preview(load_project(ProjectOptions(name=name))), DeployedMounts())

    translate(PROJECT, "")
    generator = random.Random(0)
    for _ in range(EXAMPLES):
        document = copy.deepcopy(PROJECT)
        container, key = generator.choice(list(places_in(document)))
        container[key] = generator.choice(ODD_VALUES)
        with suppress(SwarmError):
            translate(document, generator.choice(["", "preview"]))
