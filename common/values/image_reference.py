"""Parse and normalize image references, with specific errors for invalid ones (pure).

The grammar is that of the OCI distribution project, with Docker's shorthands: no registry means docker.io, a bare name
there means `library/NAME`, and neither tag nor digest means `:latest`.
"""

import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.errors import InvalidReference

DEFAULT_REGISTRY: Final = "docker.io"
DEFAULT_TAG: Final = "latest"
MAX_NAME_LENGTH: Final = 255

_REFERENCE_CHARACTERS_MAX: Final = 1024
"""Longer than the longest name, tag and digest together."""


class ImageReference(Struct, frozen=True):
    """A normalised reference. `tag` is "" only when a digest pins the image and no tag was given."""

    registry: str
    repository: str
    tag: str = ""
    digest: str = ""

    @property
    def name(self) -> str:
        return f"{self.registry}/{self.repository}"

    @property
    def familiar(self) -> str:
        """Return the short form that users write, without docker.io/library."""
        if self.registry != DEFAULT_REGISTRY:
            return str(self)
        has_two_parts = self.repository.count("/") == 1
        return (self.repository.removeprefix("library/") if has_two_parts else self.repository) + self._suffix

    @property
    def _suffix(self) -> str:
        return (f":{self.tag}" if self.tag else "") + (f"@{self.digest}" if self.digest else "")

    def __str__(self) -> str:
        return self.name + self._suffix


def login_key(registry: str) -> str:
    """Return a registry's key in Docker's `config.json`, where Docker Hub has a legacy URL."""
    return "https://index.docker.io/v1/" if registry == DEFAULT_REGISTRY else registry


def parse_reference(text: str) -> ImageReference:
    """Return the normalised reference. Raises `InvalidReference`, which names the invalid part."""
    if not text:
        raise InvalidReference("the image reference is empty")
    if len(text) > _REFERENCE_CHARACTERS_MAX:
        raise InvalidReference(f"the image reference is too long: {len(text):,} characters")
    if any(c.isspace() for c in text):
        raise InvalidReference(f"image reference {text!r} contains white space")
    if "://" in text:
        raise InvalidReference(
            f"image reference {text!r} is a URL", remedy="Leave out the scheme, as in host:5000/name:tag."
        )

    rest, has_digest, digest = text.partition("@")
    if has_digest and not re.fullmatch(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}", digest):
        raise InvalidReference(
            f"image reference {text!r}: invalid digest {digest!r}",
            remedy="A digest is sha256: followed by 64 hexadecimal digits in lower case.",
        )
    # The last colon starts a tag only when no slash follows: before a slash it starts a port.
    name, colon, tag = rest.rpartition(":")
    if not colon or "/" in tag:
        name, colon, tag = rest, "", ""
    if colon and not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}", tag):
        raise InvalidReference(
            f"image reference {text!r}: invalid tag {tag!r}",
            remedy="A tag has at most 128 letters, digits, underscores, dots and dashes, and no leading dot or dash.",
        )
    registry, repository = _split_registry(text, name)
    _check_repository(text, registry, repository)
    return ImageReference(registry, repository, tag or ("" if digest else DEFAULT_TAG), digest)


def pinned(text: str, digest: str) -> str:
    """Return the familiar form of the reference, pinned to `digest`. Raises InvalidReference."""
    return replace(parse_reference(text), digest=digest).familiar


def is_pinned_from(pinned_text: str, text: str) -> bool:
    """Whether `pinned_text` is `text` with a digest added. Raises InvalidReference."""
    pinned_reference, reference = parse_reference(pinned_text), parse_reference(text)
    return bool(pinned_reference.digest) and replace(pinned_reference, digest="") == reference


def without_digest(text: str) -> str:
    """Return a reference as lists show it: without the digest, unless it has no tag."""
    name, _, digest = text.partition("@")
    return name if digest and ":" in name.rpartition("/")[2] else text


def is_one_name(names: Iterable[str]) -> bool:
    """Whether an image's names count as one, as in Docker: at most one tag, and digests of the same repository."""
    references = [parse_reference(name) for name in names]
    tags = [reference for reference in references if not reference.digest]
    return len(tags) <= 1 and len({reference.name for reference in references}) <= 1


def _split_registry(text: str, name: str) -> tuple[str, str]:
    first, slash, rest = name.partition("/")
    # A first part with a dot or a port cannot be a Docker Hub account: it is a host. Capitals alone do not make it one,
    # because in lower case it would read as an account again.
    if slash and ("." in first or ":" in first or first.lower() == "localhost"):
        match = re.fullmatch(
            r"(?:[a-z0-9][a-z0-9-]*+(?<!-)(?:\.[a-z0-9][a-z0-9-]*+(?<!-))*|\[[0-9a-f:]+\])"
            r"(?::(?P<port>[0-9]{1,5}))?",
            first,
            re.IGNORECASE,
        )
        if match is None or int(match["port"] or 1) not in range(1, 65536):
            raise InvalidReference(f"image reference {text!r}: invalid registry host {first!r}")
        if first.lower() not in (DEFAULT_REGISTRY, "index.docker.io"):
            return first.lower(), rest
        name = rest
    return DEFAULT_REGISTRY, name if "/" in name else f"library/{name}"


def _check_repository(text: str, registry: str, repository: str) -> None:
    if re.fullmatch(r"[0-9a-f]{64}", repository.removeprefix("library/")):
        raise InvalidReference(
            f"image reference {text!r} is an image id, which other nodes could not pull",
            remedy="Name the image by repository and tag or digest.",
        )
    if len(registry) + 1 + len(repository) > MAX_NAME_LENGTH:
        raise InvalidReference(f"image reference {text[:40]!r}… has a name of more than {MAX_NAME_LENGTH} characters")
    for component in repository.split("/"):
        if re.fullmatch(r"[a-z0-9]++(?:(?:\.|__?|-++)[a-z0-9]++)*", component):
            continue
        if not component or repository == "library/":
            raise InvalidReference(f"image reference {text!r} lacks a name between its separators")
        if component != component.lower():
            raise InvalidReference(
                f"image reference {text!r}: invalid reference format: {component!r} has capital letters",
                remedy=f"Repository names must be lowercase: {component.lower()}.",
            )
        raise InvalidReference(
            f"image reference {text!r}: invalid repository name {component!r}",
            remedy="Name parts have lower-case letters and digits, with single dots, underscores or dashes between.",
        )


def normalize_registry(registry: str) -> str:
    """Return the registry host in an address, which may have a scheme and a path."""
    host = registry.partition("://")[2] or registry
    host = host.partition("/")[0]
    return DEFAULT_REGISTRY if host in ("index.docker.io", "registry-1.docker.io") else host
