"""Turn the `build:` sections of a Compose project into image builds, and name their images in the services.

This module reads no file. `build_inputs.py` reads the Dockerfiles and contexts, and `images.py` runs the builds.
"""

import hashlib
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.containers.host_settings import ulimits_of
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import KnownKeys
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.cli.library.projects.building.folder_listing import FolderListing
from pyswarm.common.dockerfile.flags import extra_host
from pyswarm.common.dockerfile.urls import IMAGE, is_web_address, repository_of, without_login
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidArgument, InvalidReference, Option, Remedy
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.spec import Ulimit

SERVICE = "service:"
MEMORY_KEY = "x-memory"

_NO_ATTESTATIONS = "images get no attestations"
_UNPRIVILEGED = "steps run with Docker's default capabilities"
_BUILD_KEYS = KnownKeys(
    frozenset(
        {"context", "dockerfile", "dockerfile_inline", "args", "target", "secrets", "ssh", "additional_contexts"}
        | {"labels", "extra_hosts", "shm_size", "ulimits", "no_cache", "no_cache_filter", "pull", "platforms"}
        # `cache_from` is only a hint, and the node has its own cache.
        | {"network", "tags", "cache_from"}
    ),
    ignored={
        "cache_to": "the cache stays on the node that builds",
        "isolation": "it applies only to Windows containers",
        "privileged": _UNPRIVILEGED,
        "entitlements": _UNPRIVILEGED,
        "provenance": _NO_ATTESTATIONS,
        "sbom": _NO_ATTESTATIONS,
    },
    harmless={"isolation": ("default",)} | dict.fromkeys(("privileged", "provenance", "sbom"), ("false",)),
)
_SECRET_KEYS = KnownKeys(
    frozenset({"source", "target"}),
    ignored=dict.fromkeys(("uid", "gid", "mode"), "set it in the Dockerfile's `RUN --mount=type=secret`"),
)
_NAME_COMPONENT = re.compile(r"[a-z0-9]++(?:(?:\.|__?|-++)[a-z0-9]++)*")


class BuildSecret(Struct, frozen=True):
    """A secret for `RUN --mount=type=secret,id=ID`, from a `file` or a `variable`. It is read only for a build."""

    id: str
    file: Path | None = None
    variable: str = ""


class ImageBuild(Struct, frozen=True, kw_only=True):
    """How to build the cluster image `name`, which belongs to `stack`.

    A context is a directory or a URL. A named context may also be `docker-image://IMAGE`, or `service:` and the `name`
    of another build. `dockerfile` is relative to the context; `dockerfile_text` replaces it.

    `ignored` are patterns that replace those of `.dockerignore`. With `folder`, the context has only those files, and
    their manifest. `aliases` are the normalized names under which Compose would tag the image; other Dockerfiles may
    use them. `environment` supplies secrets and the SSH agent. `untracked` are the shipped files and directories of
    the context that git does not track.
    """

    name: str
    stack: str
    context: Path | str
    dockerfile: str = ""
    dockerfile_text: str | None = None
    ignored: tuple[str, ...] | None = None
    folder: FolderListing | None = None
    untracked: frozenset[str] = frozenset()
    named_contexts: Mapping[str, Path | str] = {}
    arguments: Mapping[str, str] = {}
    target: str = ""
    labels: Mapping[str, str] = {}
    platform: str = ""
    network: str = ""
    extra_hosts: tuple[str, ...] = ()
    shm_bytes: int = 0
    ulimits: tuple[Ulimit, ...] = ()
    memory_bytes: int = 0
    secrets: tuple[BuildSecret, ...] = ()
    ssh: tuple[str, ...] = ()
    no_cache: bool = False
    no_cache_stages: tuple[str, ...] = ()
    pull: bool = False
    always_builds: bool = False
    user_namespace: bool = False
    aliases: tuple[str, ...] = ()
    environment: Mapping[str, str] = {}
    location: FilePosition | None = None


def image_name(stack: str, subject: str) -> str:
    """Return `STACK_SUBJECT`. A subject that is not valid in an image name is simplified, and gets a hash."""
    if not _NAME_COMPONENT.fullmatch(subject):
        words = re.findall(r"[a-z0-9]+", subject.lower())
        subject = "-".join((*words, hashlib.sha256(subject.encode(errors="replace")).hexdigest()[:8]))
    return f"{stack}_{subject}"


def normalized_image(text: str) -> str:
    """Return the form in which image names are compared. A text that is no image name is returned unchanged."""
    with suppress(InvalidReference):
        return parse_reference(text).familiar
    return text


def with_builds(project: Project) -> tuple[Project, tuple[ImageBuild, ...]]:
    """Replace each `build:` by the name of its image, and return the distinct builds. Raises InvalidStackFile."""
    top, warnings = Section(project.tree, ""), Warnings()
    section = top.section("services")
    services = {key: section.section(key) for key in section.table.entries}
    parsed = {
        key: _Parser(project, services, key, warnings).build()
        for key in sorted(services)
        if services[key].get("build") is not None
    }
    builds, renamed = _merge_identical(list(parsed.values()))
    by_alias = {alias: build.name for build in reversed(builds) for alias in build.aliases}
    entries: dict[str, Node] = {}
    for key, service in services.items():
        name = renamed[parsed[key].name] if key in parsed else by_alias.get(normalized_image(service.text("image")))
        entries[key] = _with_image(service.table, name)
    if not builds and entries == section.table.entries:
        return project, ()
    tree = replace(project.tree, entries={**project.tree.entries, "services": replace(section.table, entries=entries)})
    return replace(project, tree=tree, warnings=(*project.warnings, *warnings.lines())), builds


def _with_image(service: Table, name: str | None) -> Table:
    entries = {key: node for key, node in service.entries.items() if key != "build"}
    keys = {key: position for key, position in service.keys.items() if key != "build"}
    if name is not None:
        entries["image"] = Scalar(name, keys.setdefault("image", service.keys.get("build", service.location)), False)
    return Table(entries, keys, service.location)


def _merge_identical(builds: list[ImageBuild]) -> tuple[tuple[ImageBuild, ...], dict[str, str]]:
    """Return the distinct builds, and for each original name the name of the build that replaces it."""
    distinct: dict[str, ImageBuild] = {}
    renamed = {}
    for build in builds:
        unnamed = replace(build, name="", aliases=(), environment={}, location=None)
        recipe = repr(replace(unnamed, always_builds=False, user_namespace=False))
        first = distinct.get(recipe, build)
        distinct[recipe] = replace(
            first,
            aliases=tuple(dict.fromkeys((*first.aliases, *build.aliases))),
            always_builds=first.always_builds or build.always_builds,
            user_namespace=first.user_namespace or build.user_namespace,
        )
        renamed[build.name] = first.name
    references = {SERVICE + old: SERVICE + new for old, new in renamed.items()}

    def with_final_names(build: ImageBuild) -> ImageBuild:
        contexts = {name: references.get(str(source), source) for name, source in build.named_contexts.items()}
        return replace(build, named_contexts=contexts)

    return tuple(map(with_final_names, distinct.values())), renamed


class _Parser:
    """Parses one service's `build:`."""

    def __init__(self, project: Project, services: Mapping[str, Section], key: str, warnings: Warnings) -> None:
        self._project = project
        self._services = services
        self._key = key
        self._warnings = warnings
        self._service = services[key]
        node = self._service.table.entries["build"]
        if isinstance(node, Scalar):
            node = Table({"context": node}, {"context": node.location}, node.location)
        if not isinstance(node, Table):
            raise self._service.type_error("build", node, "a path or a mapping")
        self._build = Section(node, self._service.name("build"))

    def build(self) -> ImageBuild:
        project, build = self._project, self._build
        build.check_keys(_BUILD_KEYS, self._warnings)
        if build.text("dockerfile") and build.text("dockerfile_inline"):
            message = f"{build.path} has both dockerfile and dockerfile_inline"
            raise failure(build.table.keys["dockerfile_inline"], message, "Remove one of them.")
        arguments = {name: project.environment.get(name) if v is None else v for name, v, _ in build.pairs("args")}
        default_context = self._context(".")
        return ImageBuild(
            name=image_name(project.name, self._key),
            stack=project.name,
            context=build.parsed("context", self._context, default_context),
            dockerfile=build.text("dockerfile"),
            dockerfile_text=build.text("dockerfile_inline") or None,
            named_contexts=self._named_contexts(),
            arguments={name: value for name, value in sorted(arguments.items()) if value is not None},
            target=build.text("target"),
            labels=dict(sorted(build.text_map("labels").items())),
            platform=self._platform(),
            network=self._network(),
            extra_hosts=self._extra_hosts(),
            shm_bytes=build.size("shm_size"),
            ulimits=ulimits_of(build, self._warnings),
            memory_bytes=build.size(MEMORY_KEY),
            secrets=tuple(map(self._secret, build.items("secrets"))),
            ssh=tuple(f"{name}={self._path(path)}" if path else name for name, path, _ in build.pairs("ssh")),
            no_cache=build.flag("no_cache"),
            no_cache_stages=self._text_or_list("no_cache_filter"),
            pull=build.flag("pull"),
            always_builds=self._service.text("pull_policy") == "build",
            user_namespace=self._service.text("userns_mode") == AUTO,
            aliases=self._aliases(),
            environment=project.environment,
            location=self._service.table.keys["build"],
        )

    def _path(self, text: str) -> Path:
        return Path(os.path.normpath(Path(self._project.directory, os.path.expanduser(text))))

    def _context(self, text: str) -> Path | str:
        address = f"https://{text}" if text.startswith("github.com/") else text
        remote, hash_sign, fragment = address.partition("#")
        # Compose takes a URL with a fragment, and any repository on GitHub, for git even without the suffix.
        is_git = bool(hash_sign) or re.fullmatch(r"https://github\.com/[^/]+/[^/]+/?", remote) is not None
        if is_web_address(remote) and is_git and not remote.endswith(".git"):
            address = f"{remote.rstrip('/')}.git{hash_sign}{fragment}"
        if repository_of(address) or is_web_address(address):
            return address
        if "://" in text:
            raise InvalidArgument(
                f"unsupported context {without_login(text)}", remedy="Use a directory, a git repository or an HTTP URL."
            )
        return self._path(text)

    def _named_contexts(self) -> dict[str, Path | str]:
        contexts: dict[str, Path | str] = {}
        for name, source, location in self._build.pairs("additional_contexts"):
            subject = f"{self._build.name('additional_contexts')}.{name}"
            if not source:
                raise failure(location, f"{subject} has no value", "Write NAME=DIRECTORY, or NAME=service:SERVICE.")
            if source.startswith(SERVICE):
                contexts[name] = self._service_context(source.removeprefix(SERVICE), subject, location)
                continue
            with located(location, subject):
                contexts[name] = source if source.startswith(IMAGE) else self._context(source)
        return contexts

    def _service_context(self, key: str, subject: str, location: FilePosition) -> str:
        if key in self._project.inactive_services:
            message = f"{subject} needs the service {key}, whose profile is not active"
            raise failure(location, message, Remedy("Activate that profile with ", Option("--profile"), "."))
        if key not in self._services:
            raise failure(location, f"{subject} needs the unknown service {key}", did_you_mean(key, self._services))
        if self._services[key].get("build") is None:
            return IMAGE + self._services[key].text("image")
        return SERVICE + image_name(self._project.name, key)

    def _platform(self) -> str:
        """Return the one platform to build for. Of several, the build node's own is built."""
        platforms, wanted = self._build.texts("platforms"), self._service.text("platform")
        if wanted and platforms and wanted not in platforms:
            message = f"{self._build.name('platforms')} does not include the service's platform {wanted}"
            raise failure(self._build.table.keys["platforms"], message, "Add it to the list.")
        return wanted or (platforms[0] if len(platforms) == 1 else "")

    def _network(self) -> str:
        network = self._build.text("network")
        if network not in ("", "default", "bridge", "none"):
            self._build.ignore("network", "steps run on a node, in a network that reaches the internet", self._warnings)
        return network if network == "none" else ""

    def _extra_hosts(self) -> tuple[str, ...]:
        node = self._build.get("extra_hosts")
        if isinstance(node, Table):
            entries = [
                (f"{name}={self._build.text_of('extra_hosts', address)}", address.location)
                for name, value in node.entries.items()
                for address in (value.items if isinstance(value, Sequence) else (value,))
            ]
        else:
            items = self._build.items("extra_hosts")
            entries = [(self._build.text_of("extra_hosts", item), item.location) for item in items]
        hosts = []
        for text, location in entries:
            with located(location, self._build.name("extra_hosts")):
                hosts.append(extra_host(text))
        return tuple(hosts)

    def _text_or_list(self, key: str) -> tuple[str, ...]:
        return (self._build.text(key),) if isinstance(self._build.get(key), Scalar) else self._build.texts(key)

    def _secret(self, node: Node) -> BuildSecret:
        subject = self._build.name("secrets")
        if isinstance(node, Table):
            use = Section(node, subject)
            use.check_keys(_SECRET_KEYS, self._warnings)
            source, target = use.text("source"), use.text("target")
        else:
            source, target = self._build.text_of("secrets", node), ""
        declared = Section(self._project.tree, "").section("secrets")
        if source not in declared.table.entries:
            message = f"{subject} names the undefined secret {source}"
            raise failure(node.location, message, "Define it under the top-level key secrets.")
        definition = declared.section(source)
        if definition.text("file"):
            return BuildSecret(target or source, file=self._path(definition.text("file")))
        if definition.text("environment"):
            return BuildSecret(target or source, variable=definition.text("environment"))
        message = f"{subject}: a build cannot read the secret {source}, which has no file or environment"
        raise failure(node.location, message, f"Set file or environment in {definition.path}.")

    def _aliases(self) -> tuple[str, ...]:
        names = [self._service.text("image")]
        if not names[0]:
            # Compose joins the two with a hyphen, and its first version did so with an underscore.
            projects = (self._project.name, self._project.default_name)
            names = [f"{project}{separator}{self._key}".lower() for project in projects for separator in "-_"]
        return tuple(dict.fromkeys(map(normalized_image, (*names, *self._build.texts("tags")))))
