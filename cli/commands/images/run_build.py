"""Implementation of `pyswarm build`: turn the options into a request, show progress, and write the outputs."""

import json
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

import click

from pyswarm.cli.atomic_file import open_atomic
from pyswarm.cli.client.builds.build import Offered
from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.local.runtime import CHUNK_BYTES
from pyswarm.cli.client.run import run
from pyswarm.cli.flags import build as flags
from pyswarm.cli.library.images.build_output import unpack_output
from pyswarm.cli.library.images.builds import build_on_node, check_request, push_built, save_built
from pyswarm.cli.progress.build_display import BuildDisplay
from pyswarm.cli.settings import Settings
from pyswarm.common.dockerfile.flags import extra_host
from pyswarm.common.dockerfile.lines import BYTES_MAX
from pyswarm.common.dockerfile.urls import repository_of
from pyswarm.common.validation.host_settings import parse_ulimit
from pyswarm.common.values.units import parse_bytes
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


@dataclass(frozen=True)
class BuildOptions:
    """The options as they were typed."""

    context: str
    file: str
    contexts: Sequence[str]
    tags: Sequence[str]
    target: str
    arguments: Sequence[str]
    labels: Sequence[str]
    platforms: Sequence[str]
    no_cache: bool
    no_cache_stages: Sequence[str]
    pull: bool
    network: str
    userns: str
    allow: Sequence[str]
    hosts: Sequence[str]
    memory: str
    shm_size: str
    ulimits: Sequence[str]
    secrets: Sequence[str]
    agents: Sequence[str]
    outputs: Sequence[str]
    load: bool
    push: bool
    progress: str
    quiet: bool
    iidfile: str
    metadata_file: str


def run_build(settings: Settings, options: BuildOptions) -> None:
    outputs = flags.outputs_of(options.outputs)
    request = _request(options, outputs)
    pushes = options.push or any(output.pushes for output in outputs)
    check_request(request, pushes=pushes)

    is_in_cluster = settings.context is not None and not reaches_node(settings)
    if is_in_cluster:
        _check_remote_options(options, request, outputs)

    inputs = _collect_inputs(options, request)
    display = BuildDisplay("quiet" if options.quiet else options.progress)
    with ExitStack() as files:
        archives = {output: files.enter_context(_archive(output)) for output in outputs if output.destination}
        # The build itself exports files. An image's archive is saved after it.
        file_archives = [archive for output, archive in archives.items() if output.kind != "docker"]

        if settings.context is None:
            result = run(display.follow(build_on_node(settings, request, inputs, display.update, file_archives)))
        else:
            from pyswarm.cli.library.images.remote_builds import build_in_cluster, store_in_cluster, with_logins

            if is_in_cluster:
                built = run(
                    build_in_cluster(settings, request, inputs, on_progress=display.update, follow=display.follow)
                )
                stored = [f"built on {built.node_name} and stored in the cluster: {i.reference}" for i in built.images]
                display.echo(stored if display.mode != "quiet" else ())
                result = built.result
            else:
                # The context reaches the node itself, which builds as it would for a local command.
                inputs = with_logins(settings, request, inputs)
                result = run(display.follow(build_on_node(settings, request, inputs, display.update, file_archives)))
                if result.names and not pushes:
                    run(store_in_cluster(settings, result.names))

        _finish_outputs(settings, result, archives)

    def on_pushed(reference: str) -> None:
        display.echo([f"pushed {reference}"] if display.mode != "quiet" else ())

    digest = run(push_built(settings, result.names, on_pushed)) if pushes else result.digest
    _report_result(options, outputs, result, digest)


def _check_remote_options(options: BuildOptions, request: pb.BuildRequest, outputs: Sequence[flags.Output]) -> None:
    used = {
        "--push": options.push or any(out.pushes for out in outputs),
        "--output": any(out.destination for out in outputs) or request.no_image,
        f"--network {options.network}": options.network not in ("default", "none"),
    }
    if option := next((option for option, is_used in used.items() if is_used), ""):
        raise InvalidArgument(
            f"{option} cannot be used for a build through a context, which stores its image in the cluster",
            remedy="Leave it out: services can use the image by its name. Or run the build on a node.",
        )
    if not request.tags:
        raise InvalidArgument(
            "a build through a context stores its image in the cluster, and needs a name for it",
            remedy="Add --tag STACK_NAME.",
        )


def _finish_outputs(settings: Settings, result: pb.BuildResult, archives: Mapping[flags.Output, IO[bytes]]) -> None:
    for output, archive in archives.items():
        if output.kind == "local":
            unpack_output(archive, Path(output.destination))
        elif output.kind == "docker":
            run(save_built(settings, result, archive))
        archive.flush()


def _report_result(options: BuildOptions, outputs: Sequence[flags.Output], result: pb.BuildResult, digest: str) -> None:
    """Write what --iidfile, --metadata-file and --quiet ask for."""
    if options.iidfile and result.image_id:
        Path(options.iidfile).write_text(result.image_id)

    if options.metadata_file:
        fields = {
            "containerimage.config.digest": result.image_id,
            "containerimage.digest": digest,
            "image.name": ",".join(result.names),
        }
        metadata = {key: text for key, text in fields.items() if text}
        Path(options.metadata_file).write_text(json.dumps(metadata, indent=2))

    stdout_has_archive = any(output.destination == "-" for output in outputs)
    if options.quiet and result.image_id and not stdout_has_archive:
        click.echo(result.image_id)


def _archive(output: flags.Output) -> AbstractContextManager[IO[bytes]]:
    if output.kind == "local":
        return TemporaryFile()
    return nullcontext(sys.stdout.buffer) if output.destination == "-" else open_atomic(Path(output.destination))


def _request(options: BuildOptions, outputs: Sequence[flags.Output]) -> pb.BuildRequest:
    kinds = {item.kind for item in outputs}
    limits = map(parse_ulimit, options.ulimits)
    return pb.BuildRequest(
        tags=(*options.tags, *(name for item in outputs for name in item.names)),
        target=options.target,
        arguments=flags.arguments_of(options.arguments, os.environ),
        labels=dict(text.partition("=")[::2] for text in options.labels),
        platform=",".join(options.platforms),
        no_cache=options.no_cache,
        no_cache_stages=[name for text in options.no_cache_stages for name in text.split(",")],
        pull=options.pull,
        network=options.network if options.network in ("none", "host") else "",
        allows_host_network=bool(options.allow),
        user_namespace=options.userns == AUTO,
        extra_hosts=[extra_host(item) for text in options.hosts for item in text.split(",")],
        shm_bytes=parse_bytes(options.shm_size),
        ulimits=[types.Ulimit(name=limit.name, soft=limit.soft, hard=limit.hard) for limit in limits],
        limits=types.Resources(memory_bytes=parse_bytes(options.memory)),
        no_image=not (options.load or options.push or kinds & {"image", "docker"}),
        exports_files=bool(kinds & {"local", "tar"}),
    )


def _collect_inputs(options: BuildOptions, request: pb.BuildRequest) -> Offered:
    """Return the inputs that the build may request, and declare them in `request`."""
    inputs = _main_context(options, request)
    directories = dict(inputs.directories)
    for name, _, source in (text.partition("=") for text in options.contexts):
        if not name or not source:
            raise InvalidArgument(f"invalid --build-context {name}", remedy="Use NAME=DIRECTORY or NAME=ADDRESS.")
        if flags.is_address(source):
            request.named_contexts[name].address = source
        else:
            directories[name] = flags.directory_of(source)
            request.named_contexts[name].directory = ascii(str(directories[name].path))[1:-1]

    secrets = flags.secrets_of(options.secrets, os.environ)
    agents = flags.agents_of(options.agents, os.environ)
    is_cloned_over_ssh = repository_of(options.context) and not options.context.startswith(("http", "git:"))
    if is_cloned_over_ssh and os.environ.get("SSH_AUTH_SOCK"):
        agents.setdefault("default", os.environ["SSH_AUTH_SOCK"])
    request.secrets.extend(secrets)
    request.ssh.extend(agents)

    network = "" if options.network == "default" else options.network
    return replace(inputs, directories=directories, secrets=secrets, agents=agents, network=network)


def _main_context(options: BuildOptions, request: pb.BuildRequest) -> Offered:
    if options.file == "-":
        if options.context == "-":
            raise InvalidArgument(
                "standard input cannot be both context and Dockerfile",
                remedy="Pass a file to -f, or use a directory as the context.",
            )
        request.dockerfile_text = sys.stdin.buffer.read(BYTES_MAX + 1)
    else:
        request.dockerfile = options.file

    if options.context == "-":
        head = sys.stdin.buffer.read(CHUNK_BYTES)
        if flags.is_archive(head):
            request.context.archive = True
            return Offered(archive=(head, sys.stdin.buffer))
        if options.file:
            raise InvalidArgument(
                "cannot use --file when the Dockerfile is read from standard input",
                remedy="Remove --file, or pass a tar archive.",
            )
        request.dockerfile_text = head + sys.stdin.buffer.read(BYTES_MAX)
        return Offered()

    if flags.is_address(options.context):
        request.context.address = options.context
        return Offered()

    path = None
    if options.file != "-" and Path(options.context).is_dir():
        path, request.dockerfile_text = flags.dockerfile_of(options.context, options.file)
        request.dockerfile = options.file or path.name
    directory = flags.directory_of(options.context, path)
    request.context.directory = ascii(str(directory.path))[1:-1]
    return Offered(directories={"": directory})
