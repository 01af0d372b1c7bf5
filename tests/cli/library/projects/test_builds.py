"""Compose's `build:` becomes image builds, and services get the names of their images."""

from pathlib import Path

import pytest

from pyswarm.cli.compose.reader import Section
from pyswarm.cli.library.projects.building.builds import BuildSecret, ImageBuild, image_name, with_builds
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import Ulimit


def convert(folder: Path, text: str) -> tuple[dict[str, str], tuple[ImageBuild, ...], tuple[str, ...]]:
    (folder / "compose.yaml").write_text(text)
    project, builds = with_builds(load_project(ProjectOptions(files=(str(folder / "compose.yaml"),), name="shop")))
    services = Section(project.tree, "").section("services")
    assert all(services.section(key).get("build") is None for key in services.table.entries)
    return {key: services.section(key).text("image") for key in services.table.entries}, builds, project.warnings


def test_every_option_reaches_the_build(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("FROM_ENV=yes\n")
    _, (base, web), warnings = convert(
        tmp_path,
        """
services:
  base: {build: "https://git.example/app.git#main:docker"}
  web:
    pull_policy: build
    build:
      context: ./web
      dockerfile: prod.Dockerfile
      target: final
      args: [A=1, FROM_ENV, NOT_SET_ANYWHERE]
      labels: {team: shop}
      secrets: [token, {source: key, target: id}]
      ssh: [default, deploy=./key]
      additional_contexts: {base: "service:base", docs: ./docs, tool: "docker-image://tool:1"}
      extra_hosts: {db: [10.0.0.5, "::1"]}
      shm_size: 1m
      ulimits: {nofile: {soft: 1, hard: 2}}
      x-memory: 1g
      no_cache: true
      pull: true
      platforms: [linux/arm64]
      network: none
      tags: [shop/web:2]
      cache_from: [shop/web]
secrets:
  token: {environment: TOKEN}
  key: {file: ./key}
""",
    )
    assert (base.context, base.always_builds, warnings) == ("https://git.example/app.git#main:docker", False, ())
    assert web == ImageBuild(
        name="shop_web",
        stack="shop",
        context=tmp_path / "web",
        dockerfile="prod.Dockerfile",
        target="final",
        arguments={"A": "1", "FROM_ENV": "yes"},
        labels={"team": "shop"},
        secrets=(BuildSecret("token", variable="TOKEN"), BuildSecret("id", file=tmp_path / "key")),
        ssh=("default", f"deploy={tmp_path / 'key'}"),
        named_contexts={"base": "service:shop_base", "docs": tmp_path / "docs", "tool": "docker-image://tool:1"},
        extra_hosts=("db:10.0.0.5", "db:::1"),
        shm_bytes=1 << 20,
        ulimits=(Ulimit("nofile", 1, 2),),
        memory_bytes=1 << 30,
        no_cache=True,
        pull=True,
        always_builds=True,
        platform="linux/arm64",
        network="none",
        aliases=web.aliases,
        environment=web.environment,
        location=web.location,
    )
    assert {"shop-web:latest", "shop/web:2"} <= set(web.aliases)


def test_identical_builds_run_once_and_serve_every_user_of_their_names(tmp_path: Path) -> None:
    images, builds, _ = convert(
        tmp_path,
        """
services:
  worker: {build: ., image: acme/app}
  api: {build: {context: ./}}
  cron: {image: "docker.io/acme/app:latest"}
  docs: {build: {target: docs, additional_contexts: [app=service:worker]}}
  db: {image: acme/db}
""",
    )
    assert images == dict.fromkeys(("worker", "api", "cron"), "shop_api") | {"docs": "shop_docs", "db": "acme/db"}
    assert [(build.name, build.named_contexts) for build in builds] == [
        ("shop_api", {}),
        ("shop_docs", {"app": "service:shop_api"}),
    ]


def test_what_a_node_cannot_do_is_ignored_with_a_warning(tmp_path: Path) -> None:
    _, (build,), warnings = convert(tmp_path, "services:\n  web:\n    build: {network: host, cache_to: [x]}\n")
    assert build.network == ""
    assert sorted(line.split()[1] for line in warnings) == ["services.web.build.cache_to", "services.web.build.network"]


@pytest.mark.parametrize(
    ("build", "message"),
    [
        ("{contxt: .}", "unknown key services.web.build.contxt"),
        ("{dockerfile: a, dockerfile_inline: b}", "both dockerfile and dockerfile_inline"),
        ("{secrets: [token]}", "undefined secret token"),
        ("{additional_contexts: [a=service:nope]}", "unknown service nope"),
        ("{extra_hosts: [db]}", "invalid host db"),
        ("{shm_size: big}", "shm_size"),
        ("'ftp://files.example/app'", "unsupported context"),
        ("[.]", "services.web.build must be"),
    ],
)
def test_an_error_names_its_line(tmp_path: Path, build: str, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=rf"compose\.yaml:3:\d+: .*{message}"):
        convert(tmp_path, f"services:\n  web:\n    build: {build}\n")


def test_any_service_name_gives_a_valid_and_distinct_image_name() -> None:
    names = {image_name("shop", key) for key in ("web", "Web", "WEB", "_web", "web.", "a_-b", "___")}
    assert len({parse_reference(name) for name in names}) == 7


def test_an_image_is_built_in_a_user_namespace_if_any_of_its_services_has_one(tmp_path: Path) -> None:
    text = "services: {a: {build: .}, b: {build: ., userns_mode: auto}, c: {build: other, userns_mode: host}}"
    _, builds, _ = convert(tmp_path, text)
    assert {build.name: build.user_namespace for build in builds} == {"shop_a": True, "shop_c": False}
