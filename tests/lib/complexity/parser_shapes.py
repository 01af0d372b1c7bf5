"""Every parser of untrusted text, and adversarial inputs for them.

`PARSERS` has an entry, by file and name, for each public function of the shared packages and `cli/flags/` that takes
text; tests/common/test_text_growth.py checks that none is missing. `growth_of` is what `make bench-growth` prints.
"""

import ast
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from lib.complexity import dockerfile_shapes, kubernetes_shapes
from lib.complexity.growth import growth
from lib.source_checks.source import product_files, tree_of

from pyswarm.cli import compose, reboot_window
from pyswarm.cli.commands.shared import parse_filters
from pyswarm.cli.compose import trees
from pyswarm.cli.compose.conventions import command_lines, composition
from pyswarm.cli.compose.document import FilePosition
from pyswarm.cli.compose.dot_env import parse_dot_env_exactly
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.loader import comments, documents
from pyswarm.cli.dashboard.pages.urls import parse_url
from pyswarm.cli.flags import env_file, labels, networks, publish, shell_words, since, users, values
from pyswarm.cli.flags.cluster_volumes import parse_cluster_options
from pyswarm.common import audit_record, printable, problems, procfs
from pyswarm.common.alerts.catalogue import one_line
from pyswarm.common.backup import backup_file
from pyswarm.common.docker_api.container_body.create import parse_create_request
from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.common.docker_api.time_bounds import parse_time_or_age
from pyswarm.common.docker_api.times import parse_timestamp
from pyswarm.common.node_config import parse as node_settings
from pyswarm.common.pki import external_ca, invitation, join_token, pem_files, unlock_key
from pyswarm.common.restic import output as restic_output
from pyswarm.common.restic import repository
from pyswarm.common.rules.network.floating_address import parse_floating_address
from pyswarm.common.rules.node_support import platforms, windows
from pyswarm.common.rules.tasks.log_search import check_search
from pyswarm.common.specs import (
    affinity,
    autoscale,
    canary,
    constraint,
    log_settings,
    refusals,
    security_options,
    variable_expansion,
)
from pyswarm.common.specs.devices import device_text, generic_resources
from pyswarm.common.specs.port_access import parse_port_list
from pyswarm.common.specs.storage import mount_text
from pyswarm.common.specs.storage.storage_options import parse_layer_limit
from pyswarm.common.template import actions, engine, expression, payload_template, placeholders
from pyswarm.common.validation import confinement, host_settings, network, secrets_configs, specs
from pyswarm.common.validation.users import key_label, validate_user_spec
from pyswarm.common.values import (
    cloud_registries,
    cron,
    image_reference,
    log_address,
    logins,
    object_name,
    ports,
    route_options,
    routes,
    signals,
    units,
    volume_name,
)
from pyswarm.common.values import subnets as subnet_text
from pyswarm.common.values.detach_keys import parse_keys
from pyswarm.common.values.keep_policy import parse_keep
from pyswarm.common.values.network_address import is_public, is_public_ipv4, is_remote_host_address, unmapped_address
from pyswarm.common.values.resolv_conf import parse_nameservers
from pyswarm.engine.docker_json import query_filters
from pyswarm.engine.docker_json.image_progress import platform_from_query
from pyswarm.engine.docker_json.registry_auth import login_of
from pyswarm.engine.docker_json.top import top_json
from pyswarm.engine.http.target import read_target
from pyswarm.manager.features.backups.object_stores import requests as store_requests
from pyswarm.proto.errors import SwarmError, without_credentials, without_login
from pyswarm.proto.model.networks import MTU_OPTION, NetworkSpec, Subnet
from pyswarm.proto.model.objects import ExternalCA
from pyswarm.proto.model.spec import (
    Autoscale,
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
from pyswarm.proto.model.users import UserSpec
from pyswarm.proto.v1.runtime_pb2 import TopContainerResponse

SIZES: Final = (500, 5_000)
"""Python refuses to read a number of more than 4,300 digits, with an exception of its own."""

Parser = Callable[[str], object]

_NAMES_OF_TEXTS = frozenset({"text", "texts", "template", "content"})
_PARSER_DIRECTORIES: Final = (
    "proto/",
    "common/",
    "cli/flags/",
    "cli/compose/",
    "cli/kubernetes/",
    "engine/docker_json/",
)
_PARSING = ("parse_", "validate_")


def parsers_of_the_source() -> Iterator[str]:
    """Yield `file:function` for each public function that takes a text from outside, or what is made of some."""
    for file in product_files():
        if str(file).startswith(_PARSER_DIRECTORIES):
            for node in tree_of(file).body:
                if isinstance(node, ast.FunctionDef) and not node.name.startswith("_"):
                    taken = {argument.arg for argument in (*node.args.args, *node.args.kwonlyargs)}
                    if taken & _NAMES_OF_TEXTS or node.name.startswith(_PARSING):
                        yield f"{file}:{node.name}"


def _mountinfo(text: str) -> object:
    """Parse a line that has the text as its mount point, escaped as the kernel does it."""
    point = text.translate({ord(character): f"\\{ord(character):03o}" for character in " \t\n\\"})
    return procfs.parse_mountinfo(f"2 1 0:1 / /{point} rw - tmpfs tmpfs rw\n".encode())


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
    return specs.validate_service_spec(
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
    return network.validate_network(NetworkSpec(text, driver=text, options={MTU_OPTION: text}, subnets=subnets))


def _ip_address(text: str) -> object:
    try:
        return unmapped_address(text)
    except ValueError:  # as documented; its callers word the error
        return None


def _words(text: str) -> object:
    with suppress(ValueError):
        return shell_words.split_words(text)
    return ()


def _command_line(text: str) -> object:
    with suppress(ValueError):
        return command_lines.split_command(text)
    return ()


def _schedule(text: str) -> CronSchedule:
    return CronSchedule(expression=text)


def _stack(text: str) -> object:
    return compose.parse_stack([("web.yaml", text)], stack="s", environment={}, read_text=lambda _: text)


PARSERS: Final[Mapping[str, Parser]] = {
    **dockerfile_shapes.PARSERS,
    **kubernetes_shapes.PARSERS,
    "common/restic/output.py:parse_backup_message": lambda text: restic_output.parse_backup_message(text.encode()),
    "common/restic/output.py:parse_error_line": lambda text: restic_output.parse_error_line(text.encode()),
    "common/restic/output.py:parse_node": lambda text: restic_output.parse_node(text.encode()),
    "common/restic/output.py:parse_snapshots": lambda text: restic_output.parse_snapshots(text.encode()),
    "common/restic/output.py:parse_version": lambda text: restic_output.parse_version(text.encode()),
    "common/restic/repository.py:parse_credentials": lambda text: repository.parse_credentials(
        f"AZURE_ACCOUNT_KEY={text}".encode()
    ),
    "common/values/keep_policy.py:parse_keep": parse_keep,
    "manager/features/backups/object_stores/requests.py:is_plain_word": store_requests.is_plain_word,
    "common/values/cloud_registries.py:parse_cloud_registry": cloud_registries.parse_cloud_registry,
    "common/values/detach_keys.py:parse_keys": parse_keys,
    "common/values/logins.py:parse_registry": logins.parse_registry,
    "engine/docker_json/query_filters.py:parse_filters": lambda text: query_filters.parse_filters(
        json.dumps({"label": text.split(",")}), ["label"]
    ).labels({}),
    "common/docker_api/json_object.py:parse_json": parse_json,
    "common/docker_api/times.py:parse_timestamp": partial(parse_timestamp, what="since"),
    "common/docker_api/time_bounds.py:parse_time_or_age": partial(parse_time_or_age, now=0.0),
    "engine/docker_json/top.py:top_json": lambda text: top_json(TopContainerResponse(), text, 0),
    "engine/http/target.py:read_target": lambda text: read_target(f"/{text}?{text}", (1, 44)),
    "cli/commands/shared.py:parse_filters": lambda text: parse_filters(text.split("\n"), ("name",)),
    "cli/flags/networks.py:long_form_fields": networks.long_form_fields,
    "cli/dashboard/pages/urls.py:parse_url": lambda text: parse_url(f"/services/{text}?{text}&page={text}"),
    "cli/flags/networks.py:parse_network": networks.parse_network,
    "cli/flags/networks.py:parse_subnets": lambda text: networks.parse_subnets(
        ["10.0.0.0/8"], ranges=(), gateways=[text], auxiliary={}
    ),
    "cli/flags/cluster_volumes.py:parse_cluster_options": lambda text: parse_cluster_options(text.split("\n"), {}),
    "cli/reboot_window.py:parse_window": lambda text: reboot_window.parse_window(text, time_zone="UTC"),
    "cli/flags/since.py:parse_since": lambda text: since.parse_since(text, now=0.0),
    "cli/flags/labels.py:parse_labels": lambda text: labels.parse_labels(text.split("\n")),
    "cli/flags/values.py:parse_env": lambda text: values.parse_env(text.split("\n"), {}),
    "cli/flags/values.py:parse_publish": values.parse_publish,
    "cli/flags/values.py:is_route": values.is_route,
    "cli/flags/values.py:parse_route": lambda text: values.parse_route(f"target=80,host={text}"),
    "cli/flags/publish.py:removed_entries": lambda text: publish.removed_entries(text, EndpointSpec()),
    "cli/flags/values.py:parse_mount": values.parse_mount,
    "cli/flags/values.py:parse_file_use": lambda text: values.parse_file_use(text, "secret"),
    "cli/flags/values.py:parse_secret": values.parse_secret,
    "cli/flags/values.py:parse_config": values.parse_config,
    "cli/flags/values.py:parse_preference": values.parse_preference,
    "cli/flags/values.py:parse_scale": lambda text: values.parse_scale(text.split("\n")),
    "cli/flags/shell_words.py:words_of": lambda text: shell_words.words_of("--entrypoint", text),
    "common/backup/backup_file.py:parse_key": backup_file.parse_key,
    "common/audit_record.py:parse_line": lambda text: audit_record.parse_line(text.encode()),
    "common/pki/external_ca.py:parse_external_cas": lambda text: external_ca.parse_external_cas(
        [f"protocol=cfssl,url=https://{text}"], str.encode
    ),
    "common/pki/external_ca.py:validate_external_cas": lambda text: external_ca.validate_external_cas(
        [ExternalCA("cfssl", f"https://a/{text}", text)]
    ),
    "common/pki/pem_files.py:parse_certificates": lambda text: pem_files.parse_certificates(
        f"-----BEGIN CERTIFICATE-----{text}".encode(), source="a"
    ),
    "common/pki/pem_files.py:parse_private_key": lambda text: pem_files.parse_private_key(
        f"-----BEGIN {text}".encode(), source="a"
    ),
    "common/alerts/catalogue.py:one_line": one_line,
    "proto/errors.py:without_credentials": lambda text: without_credentials(f"https://{text}?{text}"),
    "proto/errors.py:without_login": lambda text: without_login(f"https://{text}"),
    "common/printable.py:escape_line": printable.escape_line,
    "common/printable.py:escape_message": printable.escape_message,
    "common/printable.py:escape_text": printable.escape_text,
    "common/procfs.py:parse_mountinfo": _mountinfo,
    "cli/flags/users.py:parse_domains": lambda text: users.parse_domains([text]),
    "cli/flags/users.py:parse_expiry": partial(users.parse_expiry, now=0),
    "cli/flags/users.py:parse_list": lambda text: users.parse_list([text]),
    "cli/flags/users.py:parse_port_ranges": lambda text: users.parse_port_ranges([text]),
    "cli/flags/users.py:parse_stacks": lambda text: users.parse_stacks([text]),
    "common/specs/refusals.py:parse_refusal": refusals.parse_refusal,
    "common/validation/users.py:key_label": key_label,
    "common/validation/users.py:validate_user_spec": lambda text: validate_user_spec(
        UserSpec(text, stacks=(text,), networks=(text,), domains=(text,))
    ),
    "common/pki/invitation.py:parse_invitation": invitation.parse_invitation,
    "common/pki/join_token.py:parse_join_token": join_token.parse_join_token,
    "common/pki/unlock_key.py:parse_unlock_key": unlock_key.parse_unlock_key,
    "common/specs/affinity.py:parse_affinity": affinity.parse_affinity.__wrapped__,
    "common/specs/affinity.py:with_stack_name": lambda text: affinity.with_stack_name(text, stack="s", services=()),
    "common/specs/autoscale.py:parse_autoscale": autoscale.parse_autoscale,
    "common/specs/autoscale.py:with_setting": lambda text: autoscale.with_setting(Autoscale(), "cpu", f"{text}%"),
    "common/specs/canary.py:parse_canary": lambda text: [*canary.canary_problems("update", canary.parse_canary(text))],
    "common/values/resolv_conf.py:parse_nameservers": parse_nameservers,
    "cli/flags/shell_words.py:split_words": _words,
    "common/specs/constraint.py:parse_constraint": constraint.parse_constraint.__wrapped__,
    "common/specs/constraint.py:parse_preference": constraint.parse_preference,
    "common/values/cron.py:check_schedule": lambda text: cron.check_schedule(_schedule(text)),
    "common/specs/devices/device_text.py:is_cdi_name": device_text.is_cdi_name,
    "common/specs/devices/device_text.py:are_permissions": device_text.are_permissions,
    "common/specs/devices/device_text.py:parse_device": device_text.parse_device,
    "common/specs/devices/device_text.py:parse_devices": lambda text: device_text.parse_devices(text.split("\n")),
    "common/specs/devices/device_text.py:parse_rule": device_text.parse_rule,
    "common/specs/devices/device_text.py:parse_gpus": device_text.parse_gpus,
    "common/specs/devices/device_text.py:parse_count": device_text.parse_count,
    "common/rules/network/floating_address.py:parse_floating_address": parse_floating_address,
    "common/rules/node_support/platforms.py:parse_platforms": lambda text: platforms.parse_platforms(text.split(",")),
    "common/rules/node_support/windows.py:parse_isolation": windows.parse_isolation,
    "common/rules/node_support/windows.py:split_short_mount": windows.split_short_mount,
    "common/rules/tasks/log_search.py:check_search": partial(check_search, context=0),
    "common/specs/storage/mount_text.py:parse_volume": mount_text.parse_volume,
    "common/specs/storage/mount_text.py:tmpfs_mount": lambda text: mount_text.tmpfs_mount("/t", text.split(",")),
    "common/specs/security_options.py:parse_security_options": lambda text: security_options.parse_security_options(
        text.split("\n")
    ),
    "common/validation/confinement.py:numbers_in": confinement.numbers_in,
    "cli/flags/env_file.py:parse_env_file": lambda text: env_file.parse_env_file("web.env", text),
    "common/specs/devices/generic_resources.py:parse_reservation": generic_resources.parse_reservation,
    "common/specs/devices/generic_resources.py:parse_inventory": lambda t: generic_resources.parse_inventory(
        t.split("\n")
    ),
    "common/values/image_reference.py:parse_reference": image_reference.parse_reference,
    "common/values/image_reference.py:pinned": lambda text: image_reference.pinned(text, f"sha256:{'0' * 64}"),
    "common/values/image_reference.py:is_pinned_from": lambda text: image_reference.is_pinned_from(text, text),
    "common/values/image_reference.py:without_digest": image_reference.without_digest,
    "common/values/log_address.py:parse_address": lambda text: log_address.parse_address(
        text, of="a log", kinds=("udp", "unix"), port=1
    ),
    "common/specs/log_settings.py:tag_of": lambda text: log_settings.tag_of(
        text, container_id="1", name="a", image_id="2", image="b"
    ),
    "common/values/object_name.py:is_object_name": object_name.is_object_name,
    "common/template/payload_template.py:render_payload": _payload,
    "common/template/payload_template.py:template_problems": lambda t: [
        *payload_template.template_problems(t.encode())
    ],
    "common/template/placeholders.py:placeholder_problems": lambda t: [*placeholders.placeholder_problems("tag", t)],
    "common/template/placeholders.py:placeholder_names": lambda text: [*placeholders.placeholder_names(text)],
    "common/template/placeholders.py:is_template": placeholders.is_template,
    "common/template/placeholders.py:fields_used": lambda text: [*placeholders.fields_used(text)],
    "common/template/placeholders.py:render_placeholders": lambda text: placeholders.render_placeholders(
        text, dict.fromkeys(placeholders.PLACEHOLDERS, "x")
    ),
    "common/template/placeholders.py:substitute_placeholders": lambda text: placeholders.substitute_placeholders(
        text, {".Task.ID": "x"}
    ),
    "common/template/placeholders.py:has_placeholder": placeholders.has_placeholder,
    "common/template/placeholders.py:expand_placeholders": lambda text: placeholders.expand_placeholders(
        text, {".Task.ID": "x"}
    ),
    "common/values/network_address.py:is_public": is_public,
    "common/values/network_address.py:is_public_ipv4": is_public_ipv4,
    "common/values/network_address.py:is_remote_host_address": is_remote_host_address,
    "common/values/network_address.py:unmapped_address": _ip_address,
    "common/template/placeholders.py:escape_placeholders": placeholders.escape_placeholders,
    "common/specs/storage/storage_options.py:parse_layer_limit": lambda text: parse_layer_limit(
        {"size": text, text: "1"}
    ),
    "common/specs/variable_expansion.py:expand_command": lambda text: variable_expansion.expand_command(
        [f"A={text}"], [text, "$(" * len(text), "$(B)" * len(text)], {"B": "b"}
    ),
    "common/specs/variable_expansion.py:escape_references": variable_expansion.escape_references,
    "common/specs/variable_expansion.py:split_references": lambda text: [*variable_expansion.split_references(text)],
    "common/node_config/parse.py:read_text": lambda t: node_settings.read_text(t.encode()),
    "common/node_config/parse.py:validate_config_values": lambda t: node_settings.validate_config_values(
        {"registry-mirrors": t.split("\n")}
    ),
    "common/values/ports.py:split_address": ports.split_address,
    "common/docker_api/container_body/create.py:parse_create_request": _creation,
    "engine/docker_json/image_progress.py:platform_from_query": platform_from_query,
    "engine/docker_json/registry_auth.py:login_of": login_of,
    "common/values/ports.py:port_range": lambda text: ports.port_range(text, text),
    "common/specs/port_access.py:parse_port_list": parse_port_list,
    "common/values/ports.py:parse_bound_port": ports.parse_bound_port,
    "common/values/ports.py:parse_short_port": ports.parse_short_port,
    "common/values/ports.py:check_protocol": ports.check_protocol,
    "common/values/route_options.py:parse_redirect": route_options.parse_redirect,
    "common/values/route_options.py:parse_secret_name": route_options.parse_secret_name,
    "common/values/route_options.py:parse_network": route_options.parse_network,
    "common/values/route_options.py:parse_hsts": route_options.parse_hsts,
    "common/values/route_options.py:parse_inherit": route_options.parse_inherit,
    "common/values/route_options.py:parse_backend": route_options.parse_backend,
    "common/values/routes.py:is_short_route": routes.is_short_route,
    "common/values/routes.py:parse_protocol": routes.parse_protocol,
    "common/values/routes.py:parse_target_port": routes.parse_target_port,
    "common/values/routes.py:parse_host": routes.parse_host,
    "common/values/routes.py:parse_path": routes.parse_path,
    "common/values/routes.py:parse_short_route": lambda text: routes.parse_short_route(f"{text}:80/https"),
    "common/problems.py:problems_from": lambda text: [*problems.problems_from(units.parse_bytes, text)],
    "common/values/signals.py:is_signal": signals.is_signal,
    "cli/compose/loader/comments.py:without_comments": lambda t: comments.without_comments(t, t.split("\n")),
    "cli/compose/loader/documents.py:parse_document": lambda text: documents.parse_document(text, "web.yaml"),
    "cli/compose/loader/documents.py:parse_documents": lambda text: documents.parse_documents(text, "web.yaml", []),
    "cli/compose/dot_env.py:parse_dot_env": lambda text: compose.parse_dot_env(".env", text, {}),
    "cli/compose/dot_env.py:parse_dot_env_exactly": lambda text: parse_dot_env_exactly(".env", text, {}, Warnings()),
    "cli/compose/loader/documents.py:parse_project_file": lambda text: documents.parse_project_file(text, "a"),
    "cli/compose/conventions/command_lines.py:split_command": _command_line,
    "cli/compose/conventions/composition.py:parse_file": lambda text: composition.parse_file("a", "a", text),
    "cli/compose/trees.py:text_node": lambda text: trees.text_node(text, FilePosition("a", 1, 1)),
    "cli/compose/parse.py:parse_stack": _stack,
    "cli/compose/parse.py:parse_tree": lambda t: compose.parse_tree(documents.parse_document(t, "a"), stack="s"),
    "cli/compose/parse.py:merged_text": lambda text: compose.merged_text([("a", text)], environment={}),
    "cli/compose/parse.py:check_stack_name": compose.parse.check_stack_name,
    "common/values/subnets.py:parse_subnet": subnet_text.parse_subnet,
    "common/values/subnets.py:parse_usable_subnet": subnet_text.parse_usable_subnet,
    "common/values/subnets.py:parse_address": subnet_text.parse_address,
    "common/template/engine.py:render": lambda text: engine.render(text, {"A": "x"}),
    "common/template/engine.py:compile_template": engine.compile_template,
    "common/template/engine.py:unescape": engine.unescape,
    "common/template/engine.py:heading": lambda text: engine.heading(text, str.upper),
    "common/template/actions.py:actions_in": lambda text: [*actions.actions_in(text)],
    "common/template/expression.py:expression": expression.expression,
    "common/values/units.py:whole_number": lambda text: units.whole_number(text, maximum=9),
    "common/values/units.py:parse_duration": units.parse_duration,
    "common/values/units.py:parse_long_duration": units.parse_long_duration,
    "common/values/units.py:parse_bytes": units.parse_bytes,
    "common/values/units.py:parse_nano_cpus": units.parse_nano_cpus,
    "common/validation/specs.py:validate_service_spec": _service,
    "common/validation/specs.py:validate_node_spec": lambda text: specs.validate_node_spec(NodeSpec(name=text)),
    "common/validation/specs.py:validate_cluster_spec": lambda text: specs.validate_cluster_spec(
        ClusterSpec(node_cert_expiry_seconds=float(len(text)))
    ),
    "common/validation/network.py:validate_network": _network,
    "common/validation/secrets_configs.py:validate_payload": lambda text: secrets_configs.validate_payload(
        ConfigSpec(name=text, data=text.encode(), template_driver="golang")
    ),
    "common/validation/host_settings.py:parse_host": host_settings.parse_host,
    "common/validation/host_settings.py:parse_ulimit": host_settings.parse_ulimit,
    "common/validation/host_settings.py:parse_sysctls": lambda t: host_settings.parse_sysctls(t.split("\n")),
    "common/values/volume_name.py:check_volume_name": volume_name.check_volume_name,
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
    "many companions": _each("services:\n", "  a{0}: {{image: b, pre_start: [{{}}], sidecars: {{c: {{image: d}}}}}}\n"),
    "many inherited secrets": _each(
        f"secrets: {{s: {{external: true}}}}\n{_SERVICE}    pre_start: [{{}}]\n    environment:\n",
        "      A{0}: {{secret: s}}\n",
    ),
    "many task volumes": _each(f"{_SERVICE}    volumes:\n", "    - {{type: task, source: a{0}, target: /a{0}}}\n"),
    "many documents": _each("", "---\n# Source: a{0}\nkind: A\na: 1\na: 2\n"),
    "many JSON values": _each("", '{{"kind": "A\\n", "a": [{0}, null], "a": 2}}\n'),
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
    if parser.startswith("cli/compose/"):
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
