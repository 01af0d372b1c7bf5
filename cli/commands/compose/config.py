"""`pyswarm compose config`: check a project and print it, or lists of its parts. The cluster is not contacted."""

from collections.abc import Sequence
from pathlib import Path

import click
import yaml

from pyswarm.cli.command_classes import Command, all_of
from pyswarm.cli.commands.compose.options import group_options
from pyswarm.cli.commands.compose.selection import load_services, services_argument
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.compose.conventions.long_syntax import with_long_syntax
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.paths import rebased
from pyswarm.cli.compose.document import Node, Scalar
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.serialize import serialize_tree
from pyswarm.cli.compose.trees import map_at, services_of, table_node, text_node, with_entries, without_keys
from pyswarm.cli.flags.unsupported import unsupported_option
from pyswarm.cli.library.projects.building.builds import with_builds
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.output import echo_document
from pyswarm.cli.view.table import json_text

_LISTS = ("services", "volumes", "networks", "profiles", "images", "environment")
_UNSUPPORTED = {
    "--no-interpolate": "`pyswarm stack config --skip-interpolation` merges files without it.",
    "--variables": "--environment prints the variables that are set.",
    "--models": "pyswarm runs no models.",
    **dict.fromkeys(("--resolve-image-digests", "--lock-image-digests"), "`up` pins every image to a digest."),
    **dict.fromkeys(("--no-consistency", "--no-env-resolution"), "The project is always read as `up` reads it."),
}


@click.command(cls=Command, help="Check the Compose files, and print them merged and interpolated.")
@click.option("--format", "format_", type=click.Choice(["yaml", "json"]), default="yaml", help="Format of the output")
@click.option("-o", "--output", metavar="FILE", help="Write to a file instead of standard output")
@click.option("-q", "--quiet", is_flag=True, help="Only check the project")
@all_of(*(click.option(f"--{name}", "part", flag_value=name, help=f"Print only the {name}") for name in _LISTS))
@click.option("--no-path-resolution", is_flag=True, help="Keep paths relative to the project directory")
@click.option("--no-normalize", is_flag=True, hidden=True, expose_value=False)
@all_of(*(unsupported_option(name, is_flag=True, remedy=remedy) for name, remedy in _UNSUPPORTED.items()))
@unsupported_option("--hash", remedy="`pyswarm up --dry-run` shows which services have changed.")
@services_argument
def config(
    format_: str, output: str | None, quiet: bool, part: str | None, no_path_resolution: bool, services: Sequence[str]
) -> None:
    project, keys = load_services(group_options(), services, with_dependencies=True)
    if part:
        text = "".join(f"{line}\n" for line in _list(project, keys, part))
    else:
        echo_warnings(translate_project(project, DeployedMounts(is_known=False)).stack.warnings)
        text = _document(project, keys, directory="." if no_path_resolution else Path(project.directory).as_posix())
        text = _as_json(text) if format_ == "json" else text
    if output and not quiet:
        Path(output).write_text(text, encoding="utf-8", errors="surrogateescape")
    elif not quiet:
        echo_document(text, end="")


def _list(project: Project, keys: Sequence[str], part: str) -> Sequence[str]:
    if part == "images":
        written, built = services_of(project.tree), services_of(with_builds(project)[0].tree)
        return [written[key].text("image") or built[key].text("image") for key in keys]
    if part == "environment":
        return [f"{name}={value}" for name, value in sorted(project.environment.items())]
    if part in ("volumes", "networks"):
        return list(Section(project.tree, "").section(part).table.entries)
    return project.profiles if part == "profiles" else keys


def _document(project: Project, keys: Sequence[str], *, directory: str) -> str:
    top = rebased(project.tree, directory)
    services = Section(top, "").section("services").table
    entries = {"name": text_node(project.name, top.location), **without_keys(top, ("name", "version")).entries}
    top = with_entries(
        table_node(entries, top.location), {"services": without_keys(services, services.entries.keys() - keys)}
    )
    # Compose prints these as strings, and YAML would read the port `22:22` as a number.
    for path in ("environment", "labels", "build.args", "ports"):
        top = map_at(top, f"services.*.{path}.*", _as_text)
    return serialize_tree(top, has_variables=False, is_for_compose=True)


def _as_json(text: str) -> str:
    document = yaml.safe_load(text)
    document["services"] = {key: with_long_syntax(service) for key, service in document["services"].items()}
    return f"{json_text(document, indent=2)}\n"


def _as_text(node: Node) -> Node:
    return text_node(node.text, node.location) if isinstance(node, Scalar) else node
