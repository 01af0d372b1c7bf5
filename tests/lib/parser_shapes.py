"""Every parser of untrusted text, and adversarial inputs for them.

`PARSERS` has an entry, by file and name, for each public function of the shared packages and `cli/flags/` that takes
text; tests/proto/test_text_growth.py checks that none is missing. `growth_of` is what `make bench-growth` prints.
"""

import ast
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from lib import dockerfile_shapes
from lib.growth import growth
from lib.source import product_files, tree_of

from pyswarm.cli.commands.shared import parse_filters
from pyswarm.cli.flags import networks, since, values, words
from pyswarm.engine.http.target import read_target
from pyswarm.proto import backup_file, join_token, printable, unlock_key
from pyswarm.proto.codec import (
    affinity,
    canary,
    command_words,
    constraint,
    cron,
    device_text,
    env_file,
    generic_resources,
    image_reference,
    log_address,
    log_settings,
    mount_text,
    object_name,
    payload_template,
    placeholders,
    ports,
    problems,
    security_options,
    signals,
    stack_file,
    subnet_text,
    template,
    template_actions,
    template_expression,
    units,
    validate,
    validate_confinement,
    validate_network,
    validate_payload,
    validate_surroundings,
    volume_name,
)
from pyswarm.proto.codec.detach_keys import parse_keys
from pyswarm.proto.codec.docker import filters as docker_filters
from pyswarm.proto.codec.docker.container_body.create import parse_create_request
from pyswarm.proto.codec.docker.image_login import login_of
from pyswarm.proto.codec.docker.image_progress import platform_in
from pyswarm.proto.codec.docker.members import JsonObject, parse_json
from pyswarm.proto.codec.docker.times import parse_time_or_age, parse_timestamp
from pyswarm.proto.codec.docker.top import top_json
from pyswarm.proto.codec.node_settings import read as node_settings
from pyswarm.proto.codec.stack_file import comments, document
from pyswarm.proto.codec.text_encoding import encoding_of
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.networks import MTU_OPTION, NetworkSpec, Subnet
from pyswarm.proto.model.spec import (
    ClusterSpec,
    ConfigSpec,
    ContainerSpec,
    CronSchedule,
    EndpointSpec,
    LogDriver,
    Mount,
    NodeSpec,
    Placement,
    PortConfig,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.v1.runtime_pb2 import TopContainerResponse

SIZES: Final = (500, 5_000)
"""Python refuses to read a number of more than 4,300 digits, with an exception of its own."""

Parser = Callable[[str], object]

_NAMES_OF_TEXTS = frozenset({"text", "texts", "template", "content"})
_PARSING = ("parse_", "validate_")


def parsers_of_the_source() -> Iterator[str]:
    """Yield `file:function` for each public function that takes a text from outside, or what is made of some."""
    for file in product_files():
        if str(file).startswith(("proto/", "cli/flags/")):
            for node in tree_of(file).body:
                if isinstance(node, ast.FunctionDef) and not node.name.startswith("_"):
                    taken = {argument.arg for argument in (*node.args.args, *node.args.kwonlyargs)}
                    if taken & _NAMES_OF_TEXTS or node.name.startswith(_PARSING):
                        yield f"{file}:{node.name}"


def _payload(text: str) -> object:
    values = dict.fromkeys(placeholders.PLACEHOLDERS, "x")
    return payload_template.render_payload(text.encode(), values, env=str, secret=str, config=str)


def _service(text: str) -> object:
    """Validate a service that has the text in every text field, and each line of it as an entry of its lists."""
    many = tuple(text.split("\n"))
    container = ContainerSpec(
        image=text, command=many, env=many, dir=text, user=text, hostname=text, stop_signal=text, capability_add=many,
        mounts=tuple(Mount(source=each, target=f"/{each}") for each in many), dns_servers=many, dns_search=many,
        dns_options=many, extra_hosts=many, sysctls=dict.fromkeys(many, text), groups=many,
    )  # fmt: skip
    placement = Placement(constraints=many, preferences=many, affinities=many)
    task = TaskSpec(container_spec=container, placement=placement, log_driver=LogDriver("json-file", {"tag": text}))
    listening = EndpointSpec(ports=tuple(PortConfig(name=each, protocol=each, target_port=80) for each in many))
    return validate.validate_service_spec(
        ServiceSpec(name=text, labels=dict.fromkeys(many, ""), task_template=task, endpoint_spec=listening)
    )


def _creation(text: str) -> object:
    """Read a container that has each line of the text as an entry of its lists."""
    many = [f"/{number}{line}" for number, line in enumerate(text.split("\n"))]
    host = {"Binds": many, "Links": many, "ExtraHosts": many, "PortBindings": {"80": [{"HostIp": text}]}}
    body = {"Image": text, "Env": many, "Volumes": dict.fromkeys(many), "HostConfig": host}
    with suppress(SwarmError):
        parse_create_request(JsonObject(body), name=text, version=(1, 44))
    return parse_create_request(
        JsonObject({**body, "HostConfig": {**host, "PortBindings": None}}), name=text, version=(1, 44)
    )


def _network(text: str) -> object:
    subnets = (Subnet(text), Subnet("10.0.0.0/8", text), Subnet("10.0.0.0/8", aux_addresses={text: text}))
    return validate_network.validate_network(
        NetworkSpec(text, driver=text, options={MTU_OPTION: text}, subnets=subnets)
    )


def _words(text: str) -> object:
    with suppress(ValueError):
        return command_words.split_words(text)
    return ()


def _schedule(text: str) -> CronSchedule:
    return CronSchedule(expression=text)


def _stack(text: str) -> object:
    return stack_file.parse_stack([("web.yaml", text)], stack="s", environment={}, read_text=lambda _: text)


PARSERS: Final[Mapping[str, Parser]] = {
    **dockerfile_shapes.PARSERS,
    "proto/codec/detach_keys.py:parse_keys": parse_keys,
    "proto/codec/docker/filters.py:parse_filters": lambda text: docker_filters.parse_filters(
        json.dumps({"label": text.split(",")}), ["label"]
    ).labels({}),
    "proto/codec/docker/members.py:parse_json": parse_json,
    "proto/codec/docker/times.py:parse_timestamp": partial(parse_timestamp, what="since"),
    "proto/codec/docker/times.py:parse_time_or_age": partial(parse_time_or_age, now=0.0),
    "proto/codec/docker/top.py:top_json": lambda text: top_json(TopContainerResponse(), text, 0),
    "engine/http/target.py:read_target": lambda text: read_target(f"/{text}?{text}", (1, 44)),
    "cli/commands/shared.py:parse_filters": lambda text: parse_filters(text.split("\n"), ("name",)),
    "cli/flags/networks.py:long_form_fields": networks.long_form_fields,
    "cli/flags/networks.py:parse_network": networks.parse_network,
    "cli/flags/networks.py:parse_subnets": lambda text: networks.parse_subnets(
        ["10.0.0.0/8"], ranges=(), gateways=[text], auxiliary={}
    ),
    "cli/flags/since.py:parse_since": lambda text: since.parse_since(text, now=0.0),
    "cli/flags/values.py:parse_labels": lambda text: values.parse_labels(text.split("\n")),
    "cli/flags/values.py:parse_env": lambda text: values.parse_env(text.split("\n"), {}),
    "cli/flags/values.py:parse_publish": values.parse_publish,
    "cli/flags/values.py:parse_mount": values.parse_mount,
    "cli/flags/values.py:parse_file_use": lambda text: values.parse_file_use(text, "secret"),
    "cli/flags/values.py:parse_secret": values.parse_secret,
    "cli/flags/values.py:parse_config": values.parse_config,
    "cli/flags/values.py:parse_preference": values.parse_preference,
    "cli/flags/values.py:parse_scale": lambda text: values.parse_scale(text.split("\n")),
    "cli/flags/words.py:words_of": lambda text: words.words_of("--entrypoint", text),
    "proto/backup_file.py:parse_key": backup_file.parse_key,
    "proto/printable.py:escape_line": printable.escape_line,
    "proto/printable.py:escape_message": printable.escape_message,
    "proto/printable.py:escape_text": printable.escape_text,
    "proto/join_token.py:parse_join_token": join_token.parse_join_token,
    "proto/unlock_key.py:parse_unlock_key": unlock_key.parse_unlock_key,
    "proto/codec/affinity.py:parse_affinity": affinity.parse_affinity.__wrapped__,
    "proto/codec/affinity.py:with_stack_name": lambda text: affinity.with_stack_name(text, stack="s", services=()),
    "proto/codec/canary.py:parse_canary": lambda text: [*canary.canary_problems("update", canary.parse_canary(text))],
    "proto/codec/command_words.py:split_words": _words,
    "proto/codec/constraint.py:parse_constraint": constraint.parse_constraint.__wrapped__,
    "proto/codec/constraint.py:parse_preference": constraint.parse_preference,
    "proto/codec/cron.py:check_schedule": lambda text: cron.check_schedule(_schedule(text)),
    "proto/codec/device_text.py:is_cdi_name": device_text.is_cdi_name,
    "proto/codec/device_text.py:are_permissions": device_text.are_permissions,
    "proto/codec/device_text.py:parse_device": device_text.parse_device,
    "proto/codec/device_text.py:parse_devices": lambda text: device_text.parse_devices(text.split("\n")),
    "proto/codec/device_text.py:parse_rule": device_text.parse_rule,
    "proto/codec/device_text.py:parse_gpus": device_text.parse_gpus,
    "proto/codec/device_text.py:parse_count": device_text.parse_count,
    "proto/codec/mount_text.py:parse_volume": mount_text.parse_volume,
    "proto/codec/mount_text.py:parse_tmpfs": lambda text: mount_text.parse_tmpfs(f"/t:{text}"),
    "proto/codec/security_options.py:parse_security_options": lambda text: security_options.parse_security_options(
        text.split("\n")
    ),
    "proto/codec/validate_confinement.py:numbers_in": validate_confinement.numbers_in,
    "proto/codec/env_file.py:parse_env_file": lambda text: env_file.parse_env_file("web.env", text),
    "proto/codec/generic_resources.py:parse_reservation": generic_resources.parse_reservation,
    "proto/codec/generic_resources.py:parse_inventory": lambda t: generic_resources.parse_inventory(t.split("\n")),
    "proto/codec/image_reference.py:parse_reference": image_reference.parse_reference,
    "proto/codec/image_reference.py:pinned": lambda text: image_reference.pinned(text, f"sha256:{'0' * 64}"),
    "proto/codec/image_reference.py:is_pinned_from": lambda text: image_reference.is_pinned_from(text, text),
    "proto/codec/image_reference.py:without_digest": image_reference.without_digest,
    "proto/codec/log_address.py:parse_address": lambda text: log_address.parse_address(
        text, of="a log", kinds=("udp", "unix"), port=1
    ),
    "proto/codec/log_settings.py:tag_of": lambda text: log_settings.tag_of(
        text, container_id="1", name="a", image_id="2", image="b"
    ),
    "proto/codec/object_name.py:is_object_name": object_name.is_object_name,
    "proto/codec/payload_template.py:render_payload": _payload,
    "proto/codec/payload_template.py:template_problems": lambda t: [*payload_template.template_problems(t.encode())],
    "proto/codec/placeholders.py:placeholder_problems": lambda t: [*placeholders.placeholder_problems("tag", t)],
    "proto/codec/placeholders.py:placeholder_names": lambda text: [*placeholders.placeholder_names(text)],
    "proto/codec/placeholders.py:has_placeholder": placeholders.has_placeholder,
    "proto/codec/placeholders.py:expand_placeholders": lambda text: placeholders.expand_placeholders(
        text, {".Task.ID": "x"}
    ),
    "proto/codec/node_settings/read.py:read_text": lambda t: node_settings.read_text(t.encode()),
    "proto/codec/text_encoding.py:encoding_of": lambda text: encoding_of(text.encode()),
    "proto/codec/ports.py:without_address": ports.without_address,
    "proto/codec/docker/container_body/create.py:parse_create_request": _creation,
    "proto/codec/docker/image_progress.py:platform_in": platform_in,
    "proto/codec/docker/image_login.py:login_of": login_of,
    "proto/codec/ports.py:port_range": lambda text: ports.port_range(text, text),
    "proto/codec/ports.py:parse_short_port": ports.parse_short_port,
    "proto/codec/ports.py:check_protocol": ports.check_protocol,
    "proto/codec/problems.py:caught": lambda text: [*problems.caught(units.parse_bytes, text)],
    "proto/codec/signals.py:is_signal": signals.is_signal,
    "proto/codec/stack_file/comments.py:without_comments": lambda t: comments.without_comments(t, t.split("\n")),
    "proto/codec/stack_file/document.py:parse_document": lambda text: document.parse_document(text, "web.yaml"),
    "proto/codec/stack_file/dot_env.py:parse_dot_env": lambda text: stack_file.parse_dot_env(".env", text, {}),
    "proto/codec/stack_file/parse.py:parse_stack": _stack,
    "proto/codec/stack_file/parse.py:merged_text": lambda text: stack_file.merged_text([("a", text)], environment={}),
    "proto/codec/stack_file/parse.py:check_stack_name": stack_file.parse.check_stack_name,
    "proto/codec/subnet_text.py:parse_subnet": subnet_text.parse_subnet,
    "proto/codec/subnet_text.py:parse_usable_subnet": subnet_text.parse_usable_subnet,
    "proto/codec/subnet_text.py:parse_address": subnet_text.parse_address,
    "proto/codec/template.py:render": lambda text: template.render(text, {"A": "x"}),
    "proto/codec/template.py:compile_template": template.compile_template,
    "proto/codec/template.py:unescape": template.unescape,
    "proto/codec/template.py:heading": lambda text: template.heading(text, str.upper),
    "proto/codec/template_actions.py:actions_in": lambda text: [*template_actions.actions_in(text)],
    "proto/codec/template_expression.py:expression": template_expression.expression,
    "proto/codec/units.py:whole_number": lambda text: units.whole_number(text, most=9),
    "proto/codec/units.py:parse_duration": units.parse_duration,
    "proto/codec/units.py:parse_bytes": units.parse_bytes,
    "proto/codec/units.py:parse_nano_cpus": units.parse_nano_cpus,
    "proto/codec/validate.py:validate_service_spec": _service,
    "proto/codec/validate.py:validate_node_spec": lambda text: validate.validate_node_spec(NodeSpec(name=text)),
    "proto/codec/validate.py:validate_cluster_spec": lambda text: validate.validate_cluster_spec(
        ClusterSpec(node_cert_expiry_seconds=float(len(text)))
    ),
    "proto/codec/validate_network.py:validate_network": _network,
    "proto/codec/validate_payload.py:validate_payload": lambda text: validate_payload.validate_payload(
        ConfigSpec(name=text, data=text.encode(), template_driver="golang")
    ),
    "proto/codec/validate_surroundings.py:parse_host": validate_surroundings.parse_host,
    "proto/codec/validate_surroundings.py:parse_ulimit": validate_surroundings.parse_ulimit,
    "proto/codec/validate_surroundings.py:parse_sysctls": lambda t: validate_surroundings.parse_sysctls(t.split("\n")),
    "proto/codec/volume_name.py:check_volume_name": volume_name.check_volume_name,
}

_FRAGMENTS: Final = (
    *("a", "1", " ", "-", ".", ":", "/", ",", "=", "$", "#", "|", "(", "[", "{", '"', "'", "`", "\\", "\n", "é"),
    *(
        "{{",
        "{{.A}}",
        "{{if .A}}",
        "${A:-",
        "$A",
        "a.",
        "1h",
        "a ",
        "a=b,",
        "A=$A\n",
        "a: b\n",
        "- ",
        "&a ",
        "1,",
        "a|",
    ),
)
"""The fragments that are repeated to make adversarial texts."""

_SERVICE = "services:\n  a:\n    image: b\n"


def _each(head: str, line: str) -> Callable[[int], str]:
    """Return what makes a text of a head and as many lines as fit, each with its own number."""
    return lambda size: head + "".join(line.format(n) for n in range(size // len(line)))


DOCUMENTS: Final[Mapping[str, Callable[[int], str]]] = {
    "many services": _each("services:\n", "  a{0}:\n    image: b\n"),
    "many ports": _each(f"{_SERVICE}    ports:\n", "    - {0}:{0}\n"),
    "many mounts": _each(f"{_SERVICE}    volumes:\n", "    - /a:/a{0}\n"),
    "many variables": _each(f"{_SERVICE}    environment:\n", "      A{0}: $A{0}\n"),
    "many constraints": _each(
        f"{_SERVICE}    deploy:\n      placement:\n        constraints:\n", "        - node.id==a{0}\n"
    ),
    "many configs": _each("configs:\n", "  a{0}: {{content: b}}\n"),
    "many networks": _each(f"{_SERVICE}networks:\n", "  a{0}: {{internal: true}}\n"),
    "many links": _each(f"{_SERVICE}    links:\n", "    - a:b{0}\n"),
    "many labels filled in": _each(f"{_SERVICE}    environment:\n", "    - A{0}={{{{.Service.Labels.a{0}}}}}\n"),
    "many unknown keys": _each(_SERVICE, "    imagine{0}: b\n"),
    "many aliases": _each(f"x-a: &a {{b: c}}\n{_SERVICE}", "x-{0}: *a\n"),
    "many merges": _each("x-a: &a {image: b}\nservices:\n", "  a{0}:\n    <<: *a\n"),
    "a long command": _each(f"{_SERVICE}    command: >\n", "      a{0} 'b'\n"),
    "a deep list": lambda size: _SERVICE + "    x-a: " + "[" * size,
}
"""Stack files that are right, mostly, and long."""


def adversarial_texts(parser: str, size: int) -> Iterator[tuple[str, str]]:
    """Yield (what it is, text) of about `size` characters."""
    for fragment in _FRAGMENTS:
        yield f"{fragment!r} repeated", fragment * (size // len(fragment))
    for fragment in ("a", "1", "-", "a.", "a-", "a/", "a=b,", " "):
        yield f"a wrong end after {fragment!r}", f"a{fragment * (size // len(fragment))}\0"
    yield "an expression that nests", f"{{{{{'(' * (size // 2)}.A{')' * (size // 2)}}}}}"
    if parser.endswith(":parse_dockerfile"):
        for name, line in dockerfile_shapes.LINES.items():
            yield name, _each("FROM a\n", line)(size)
    if parser.startswith("proto/codec/stack_file/"):
        for name, made in DOCUMENTS.items():
            yield name, made(size)


def parsed(parser: Parser, text: str) -> str:
    """Return what the parser complains of; nothing if it does not. Any other exception is a fault."""
    try:
        parser(text)
    except SwarmError as error:
        return str(error)
    return ""


def growth_of(name: str, sizes: Sequence[int] = SIZES) -> dict[str, float]:
    """Return by text the exponent with which the parser's steps grow."""
    texts: dict[str, dict[int, str]] = {}
    for size in sizes:
        for what, text in adversarial_texts(name, size):
            texts.setdefault(what, {})[size] = text

    def work(by_size: Mapping[int, str], size: int) -> Callable[[], Any]:
        return partial(parsed, PARSERS[name], by_size[size])

    return {what: growth(partial(work, by_size), sizes) for what, by_size in texts.items()}
