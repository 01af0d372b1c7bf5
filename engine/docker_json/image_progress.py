"""Pull and push progress as the JSON messages from which Docker's clients draw progress bars (pure)."""

from typing import Any, Final

from pyswarm.common.values.human import size
from pyswarm.common.values.image_reference import ImageReference, parse_reference
from pyswarm.proto.errors import InvalidArgument, InvalidReference, NotFound, PermissionDenied, Reason
from pyswarm.proto.v1 import runtime_pb2 as pb

Json = dict[str, Any]

_BAR_WIDTH: Final = 50
_ARCHITECTURES: Final = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "armhf": "arm", "i386": "386"}


def reference_from_query(name: str, tag: str) -> tuple[ImageReference, bool]:
    """Return the image that a query names, and whether it means all tags. `tag` may be a digest.

    Raises InvalidReference, with Docker's message.
    """
    try:
        reference = parse_reference(name)
        if tag:
            reference = parse_reference(f"{reference.name}{'@' if ':' in tag else ':'}{tag}")
    except InvalidReference as error:
        raise InvalidReference(f"invalid reference format: {error.message}", remedy=error.remedy) from error
    return reference, not tag and not reference.digest and ":" not in name.rpartition("/")[2]


def platform_from_query(text: str) -> str:
    """Return linux/ARCHITECTURE[/VARIANT] for a query's `platform`; "" for this machine's. Raises InvalidArgument."""
    parts = text.lower().split("/") if text else ["linux"]
    if parts[0] != "linux" and len(parts) == 1 and parts[0] not in ("windows", "darwin", "freebsd"):
        parts.insert(0, "linux")
    if parts[0] != "linux" or len(parts) > 3 or not all(parts):
        raise InvalidArgument(f"the platform {text} is not supported", remedy="Write linux/ARCHITECTURE[/VARIANT].")
    return "/".join(("linux", _ARCHITECTURES.get(parts[1], parts[1]), *parts[2:])) if len(parts) > 1 else ""


def platform_mismatch(name: str, image: pb.Image, platform: str) -> str:
    """Return Docker's message if an image is for another architecture than requested, otherwise ""."""
    if not platform or image.platform.architecture in ("", platform.split("/")[1]):
        return ""
    return (
        f"image with reference {name} was found but does not match the specified platform: wanted {platform}, "
        f"actual: linux/{image.platform.architecture}"
    )


class PullLines:
    """The progress lines of one pull. The runtime does not report when a layer starts or finishes downloading."""

    def __init__(self, reference: ImageReference) -> None:
        self._reference = reference
        self._started_layers: set[str] = set()
        self._header_sent = False

    def of(self, step: pb.PullProgress) -> list[Json]:
        lines: list[Json] = []
        if not step.layer and step.status.startswith("Pulling from"):
            # Deferred until the next line: a missing image must be reported as an HTTP status, before any output.
            return lines
        if not self._header_sent:
            self._header_sent = True
            reference = self._reference
            lines.append({"status": f"Pulling from {reference.repository}", "id": reference.digest or reference.tag})
        if step.HasField("image"):
            return [*lines, *self._digest(step.image)]
        if not step.layer:
            return [*lines, {"status": step.status}]
        if step.layer not in self._started_layers and step.status != "Already exists":
            self._started_layers.add(step.layer)
            lines.append(_layer_line("Pulling fs layer", step.layer))
        if step.status == "Downloading" and not step.current_bytes:
            return lines  # dockerd reports a download only once bytes have arrived
        if step.status == "Extracting":
            lines.append(_layer_line("Download complete", step.layer))
        return [*lines, _layer_line(step.status, step.layer, step.current_bytes, step.total_bytes)]

    def _digest(self, image: pb.Image) -> list[Json]:
        repo_digests = [name.partition("@") for name in image.details.digests]
        digests = [digest for name, _, digest in repo_digests if name == self._reference.name]
        return [{"status": f"Digest: {self._reference.digest or (digests[-1] if digests else image.digest)}"}]


def pulled_line(name: str, *, is_newer: bool) -> Json:
    return {"status": f"Status: {'Downloaded newer image' if is_newer else 'Image is up to date'} for {name}"}


def pull_error(reference: ImageReference, error: NotFound | PermissionDenied) -> NotFound:
    """Docker returns 404 for both a missing image and denied access; clients distinguish them by the message."""
    if isinstance(error, PermissionDenied):
        repository = ImageReference(reference.registry, reference.repository).familiar
        return NotFound(
            f"pull access denied for {repository}, repository does not exist or may require 'docker login': "
            f"denied: {error.message.removeprefix(f'pull access denied for {repository}: ')}",
            remedy="",
        )
    if error.reason == Reason.WRONG_PLATFORM:
        return error
    if error.reason == Reason.NO_MATCHING_PLATFORM:
        return NotFound(f"no matching manifest in the manifest list entries: {error.message}", remedy=error.remedy)
    cause = error.message.removesuffix(": manifest unknown")
    return NotFound(f"manifest for {reference.familiar} not found: manifest unknown: {cause}", remedy=error.remedy)


def loaded_lines(loaded: pb.LoadImageResponse) -> list[Json]:
    names = dict.fromkeys(loaded.names)
    untagged = [image.id for image in loaded.images if not any(name in names for name in image.references)]
    return [
        *({"stream": f"Loaded image: {parse_reference(name).familiar}\n"} for name in names),
        *({"stream": f"Loaded image ID: {image_id}\n"} for image_id in untagged),
    ]


def push_lines(step: pb.PushProgress) -> list[Json]:
    if step.digest:
        return [
            {"status": f"{step.tag}: digest: {step.digest} size: {step.size_bytes}"},
            {"progressDetail": {}, "aux": {"Tag": step.tag, "Digest": step.digest, "Size": step.size_bytes}},
        ]
    return [_layer_line(step.status, step.layer, step.current_bytes) if step.layer else {"status": step.status}]


def _layer_line(status: str, layer: str, current: int = 0, total: int = 0) -> Json:
    line = {"status": status, "progressDetail": {}, "id": layer}
    if not current:
        return line
    if total <= 0:
        return {**line, "progressDetail": {"current": current}, "progress": f"{size(current, 4):>8}"}
    filled = min(_BAR_WIDTH, _BAR_WIDTH * current // total)
    bar = f"[{'=' * filled}>{' ' * (_BAR_WIDTH - filled)}] {size(current, 4):>8}/{size(total, 4)}"
    return {**line, "progressDetail": {"current": current, "total": total}, "progress": bar}
