"""`pre_start`, `sidecars` and the other keys that Kubernetes workloads need: parsing, merging and `stack config`."""

from collections.abc import Iterator
from random import Random

import pytest
from msgspec.structs import replace

from pyswarm.cli.compose import StackFile, merged_text, parse_stack, parse_tree, tree_text
from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader import parse_document
from pyswarm.cli.compose.refusals import locating_refusals
from pyswarm.proto.errors import InvalidStackFile, PermissionDenied, Reason
from pyswarm.proto.model.networks import PortMapping
from pyswarm.proto.model.spec import Mount, ReplicatedJob, SecretReference, TaskSpec
from pyswarm.proto.model.states import CompanionKind, MountType, StableSlots

EVERY_KEY = """\
services:
  db:
    image: db:1
    main_container: postgres
    fs_group: 0
    expand_variables: true
    run_as_non_root: true
    environment: {B: text, PASSWORD: {secret: key}, A: "$$(B)", COPY: {secret: key}}
    volumes:
      - {type: task, source: logs, target: /logs, volume: {subpath: db, create_subpath: true}}
      - {type: task, source: tmp, target: /tmp, task: {memory: true, size: 64m}}
      - {type: volume, source: data, target: /d, volume: {nocopy: true, subpath: x, create_subpath: true}}
    healthcheck: {test: [HTTP, 8080/healthz], headers: {Host: example}}
    readiness: {test: [HTTP, 8080/ready], headers: ["Accept: a", "Accept: b"]}
    pre_start:
      - {name: migrate, image: tool:1, command: [up], per_replica: true, inherit: false}
      - {name: proxy, image: proxy:1, sidecar: true, inherit: false, cap_add: [NET_ADMIN]}
    sidecars:
      shipper:
        image: shipper:1
        resources: {limits: {memory: 64m}}
        volumes:
          - {type: task, source: logs, target: /in, read_only: true}
          - /var/log:/host
      exporter: {image: exporter:1, gpus: 1}
    networks:
      default:
        ready_aliases: [members]
        task_aliases: ["db-{{.Task.Ordinal}}.db"]
        port_map: {80: 8080, 53/udp: 5353}
    deploy: {stable_slots: ordered, replicas: 3}
  job:
    image: job:1
    deploy: {mode: replicated-job, replicas: 6, max_concurrent: 2}
volumes: {data: }
secrets: {key: {content_base64: "AP8K\\nYQ=="}}
"""

SHARED = "secrets: {key: {external: true}, other: {external: true}}\nconfigs: {site: {external: true}}\n"


def stack(*texts: str) -> StackFile:
    files = [(f"{index}.yml", text) for index, text in enumerate(texts)]
    return parse_stack(files, stack="s", environment={}, read_text=lambda _: "FILE=1\nTOKEN=plain\n")


def config(*texts: str) -> str:
    files = [(f"{index}.yml", text) for index, text in enumerate(texts)]
    return merged_text(files, environment={}, read_text=lambda _: "FILE=1\nTOKEN=plain\n")


def web(body: str) -> str:
    """Return a file whose service's body starts on line 4."""
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    return f"services:\n  web:\n    image: web:1\n{lines}{SHARED}"


def task(*texts: str) -> TaskSpec:
    return stack(*texts).services[0].task_template


def test_the_keys_of_a_task_reach_its_spec() -> None:
    parsed = stack(EVERY_KEY)
    db, job = parsed.services
    template, main = db.task_template, db.task_template.container_spec
    assert parsed.warnings == ()
    assert (template.main_container, template.fs_group, db.stable_slots) == ("postgres", "0", StableSlots.ORDERED)
    assert (main.env, main.expand_variables, main.run_as_non_root) == (("B=text", "A=$(B)"), True, True)
    assert main.secrets == tuple(SecretReference(secret_name="s_key", variable=name) for name in ("PASSWORD", "COPY"))
    assert main.mounts == (
        Mount(MountType.TASK, "logs", "/logs", subpath="db", create_subpath=True),
        Mount(MountType.TASK, "tmp", "/tmp", in_memory=True, tmpfs_size_bytes=64 << 20),
        Mount(MountType.VOLUME, "s_data", "/d", no_copy=True, subpath="x", create_subpath=True),
    )
    assert (main.healthcheck.headers, main.readiness.headers) == (("Host: example",), ("Accept: a", "Accept: b"))
    (network,) = template.networks
    assert (network.aliases, network.ready_aliases) == (("db",), ("members",))
    assert network.task_aliases == ("db-{{.Task.Ordinal}}.db",)
    assert network.port_map == (PortMapping(53, 5353, "udp"), PortMapping(80, 8080))
    assert job.mode.replicated_job == ReplicatedJob(max_concurrent=2, total_completions=6)
    assert parsed.secrets[0].content == b"\0\xff\na"


def test_steps_start_before_sidecars_and_only_steps_are_waited_for() -> None:
    migrate, proxy, shipper, exporter = companions = task(EVERY_KEY).companions
    assert [(each.name, each.kind, each.blocks_start) for each in companions] == [
        ("migrate", CompanionKind.INIT, False),
        ("proxy", CompanionKind.SIDECAR, True),
        ("shipper", CompanionKind.SIDECAR, False),
        ("exporter", CompanionKind.SIDECAR, False),
    ]
    for container in (migrate.container_spec, proxy.container_spec, exporter.container_spec):
        assert (container.env, container.mounts, container.secrets, container.expand_variables) == ((), (), (), False)
    assert shipper.resources.limits.memory_bytes == 64 << 20
    assert [(need.kind, need.count) for need in exporter.resources.reservations.generic] == [("gpu", 1)]


def test_a_step_inherits_environment_mounts_and_files_unless_it_has_its_own() -> None:
    text = web("""\
user: app
working_dir: /srv
entrypoint: [serve]
cap_add: [NET_ADMIN]
healthcheck: {test: ok}
expand_variables: true
environment: {A: a, B: b, C: {secret: key}, D: {secret: key}, E: e}
volumes: ["/one:/one", "/two:/two"]
secrets: [key]
configs: [{source: site, target: /etc/site/a, propagation: in-place, signal: SIGHUP}]
pre_start:
  - {command: migrate up, per_replica: true}
  - image: tool:1
    per_replica: true
    environment: {B: own, C: own, E: {secret: other}}
    volumes: ["/own:/two/"]
    secrets: [{source: other, target: key}]""")
    template = task(text)
    main, (plain, own) = template.container_spec, (each.container_spec for each in template.companions)
    assert [each.name for each in template.companions] == ["pre-start-0", "pre-start-1"]
    assert (plain.image, plain.user, plain.dir, plain.args) == ("web:1", "app", "/srv", ("migrate", "up"))
    assert (plain.env, plain.mounts, plain.secrets, plain.expand_variables) == (
        main.env,
        main.mounts,
        main.secrets,
        True,
    )
    assert (plain.command, plain.capability_add, plain.healthcheck.test) == ((), (), ())
    assert plain.configs[0].file == replace(main.configs[0].file, signal="")
    assert (own.image, own.user, own.env) == ("tool:1", "", ("A=a", "B=own", "C=own"))
    assert [mount.source for mount in own.mounts] == ["/one", "/own"]
    assert [(each.secret_name, each.variable or each.path) for each in own.secrets] == [
        ("key", "D"),
        ("other", "/run/secrets/key"),
        ("other", "E"),
    ]


def test_a_step_is_warned_of_where_it_differs_from_composes() -> None:
    (once,) = stack(web("volumes: [/cache]\npre_start: [{command: x}]")).warnings
    assert once.startswith("0.yml:5:17: services.web.pre_start[0] runs before each task")
    assert "x-per-replica: true" in once

    replicas = "volumes: [/cache]\npre_start: [{command: x, x-per-replica: true}]\ndeploy: {replicas: 2}"
    (anonymous,) = stack(web(replicas)).warnings
    assert "does not share the volume at /cache" in anonymous


def test_labels_are_filled_in_for_companions() -> None:
    text = web('deploy: {labels: {a: b}}\nsidecars: {x: {image: x, environment: {A: "{{.Service.Labels.a}}"}}}')
    assert task(text).companions[0].container_spec.env == ("A=b",)


@pytest.mark.parametrize("key", ["ready_aliases", "task_aliases"])
def test_a_services_name_does_not_lead_to_the_virtual_ip_if_it_names_the_tasks(key: str) -> None:
    assert task(web(f"networks: {{default: {{{key}: [web]}}}}")).networks[0].aliases == ()


@pytest.mark.parametrize(
    ("body", "place", "message"),
    [
        ("pre_start: [{command: x}]\ndeploy: {replicas: 2}", "4:17", "would run once for all replicas"),
        ("pre_start: [{command: x}]\ndeploy: {mode: global}", "4:17", "would run once for all replicas"),
        ("pre_start: [{command: x}]\ndeploy: {autoscale: {max: 2, cpu: 1}}", "4:17", "would run once for all"),
        ("pre_start: [echo]", "4:17", "pre_start must be a list of mappings"),
        ("pre_start: [{healthcheck: {test: x}}]", "4:17", "init container pre-start-0: it runs to completion"),
        ("pre_start:\n" + "- {}\n" * 17, "21:7", "has 17 init containers and sidecars"),
        ("sidecars: {a: }", "4:16", "services.web.sidecars.a has no image"),
        ("sidecars: {a: {image: a, dns: 1.1.1.1}}", "4:30", "services.web.sidecars.a.dns is not supported"),
        ("sidecars: {a: {image: a, inherit: true}}", "4:30", "unknown key services.web.sidecars.a.inherit"),
        ("sidecars:\n  a: {image: a}\n  b: {image: b, cap_add: [X]}", "6:7", "sidecar b: capability 'X' is unknown"),
        ("sidecars: {main: {image: a}}", "4:16", "two containers are named main"),
        ("environment: {A: {secret: nope}}", "4:31", 'environment.A: "nope" is not defined in the top-level secrets'),
        ("environment: {A: {secret: key, file: x}}", "4:36", "unknown key services.web.environment.A.file"),
        ("environment: {A: {b: c}}", "4:22", "environment.A must be a string, not a mapping"),
        ("fs_group: staff", "4:15", "fs_group must be a whole number"),
        ("volumes: [{type: task, target: /a}]", "2:3", "the task volume at /a has no name"),
        ("volumes: [{type: tmpfs, target: /a, task: {memory: true}}]", "4:47", "only valid for type: task"),
        ("healthcheck: {test: [HTTP, 80/], headers: [Host: a]}", "4:48", "headers must be a list of strings"),
        ("networks: {default: {port_map: {http: 80}}}", "4:37", '"http" is not a port'),
        ("networks: {default: {port_map: {80/sctp: 80}}}", "4:37", '"80/sctp" is not a port'),
        ("networks: {default: {port_map: {80: 70000}}}", "4:41", "must be a port from 1 to 65535"),
        ("deploy: {stable_slots: true}", "4:28", "must be one of ordered, parallel"),
        ("deploy: {max_concurrent: 2}", "4:30", "requires mode: replicated-job"),
    ],
)
def test_a_mistake_is_reported_at_its_line(body: str, place: str, message: str) -> None:
    with pytest.raises(InvalidStackFile) as caught:
        stack(web(body))
    assert message in caught.value.message
    assert caught.value.message.startswith(f"0.yml:{place}: ")
    assert caught.value.remedy


def test_invalid_base64_is_not_quoted() -> None:
    with pytest.raises(InvalidStackFile) as caught:
        stack("services: {a: {image: b}}\nsecrets: {x: {content_base64: 'hunter2!'}}")
    assert caught.value.message == "0.yml:2:31: secrets.x.content_base64: it is not valid base64"


BASE = web("""\
environment: [A=a, B=b]
pre_start:
  - {name: one, command: [a], environment: {X: x}, per_replica: true}
  - {name: two, per_replica: true}
sidecars:
  test: {image: a, volumes: ["/a:/data"], env_file: [{path: f}], environment: {TOKEN: {secret: key}}}
networks: {default: {port_map: {80: 8080, 81: 8081}}}""")
OVERRIDE = web("""\
environment: {A: {secret: key}}
pre_start:
  - {command: [c], per_replica: true}
  - {name: one, command: [b]}
sidecars:
  test: {volumes: ["/b:/data"]}
  more: {image: b}
networks: {default: {port_map: {80: 9090}}}""")


def test_a_later_file_merges_into_companions_of_the_same_name_and_appends_others() -> None:
    template = task(BASE, OVERRIDE)
    containers = {each.name: each.container_spec for each in template.companions}
    assert list(containers) == ["one", "two", "pre-start-2", "test", "more"]
    assert (containers["one"].args, containers["one"].env) == (("b",), ("B=b", "X=x"))
    assert [(mount.source, mount.target) for mount in containers["test"].mounts] == [("/b", "/data")]
    assert (containers["test"].env, containers["test"].secrets[0].variable) == (("FILE=1",), "TOKEN")
    assert template.networks[0].port_map == (PortMapping(80, 9090), PortMapping(81, 8081))


@pytest.mark.parametrize("texts", [(EVERY_KEY,), (BASE, OVERRIDE)], ids=["every key", "merged"])
def test_stack_config_prints_a_file_with_the_same_specs(texts: tuple[str, ...]) -> None:
    printed = config(*texts)
    assert stack(printed).services == stack(*texts).services
    assert [each.content for each in stack(printed).secrets] == [each.content for each in stack(*texts).secrets]
    assert "env_file" not in printed


def tree_of(value: object) -> Node:
    location = FilePosition("manifest", 1, 1)
    if isinstance(value, dict):
        return Table({key: tree_of(item) for key, item in value.items()}, dict.fromkeys(value, location), location)
    if isinstance(value, list):
        return Sequence(tuple(map(tree_of, value)), location)
    return Scalar(str(value), location, is_plain=False)


@pytest.mark.long
def test_a_tree_keeps_every_text_through_its_printed_form() -> None:
    random = Random(1)
    pieces = [*"$#:'\"\\ \t\r\n\x1b\x85\u2028\ufeffé", "${A}", "\n# a\n", "null", "true", "010", "<<", "---", "a" * 70]
    for _ in range(100):
        text = "".join(random.choices(pieces, k=random.randrange(5)))
        container = {"image": "a", "command": [text], "environment": {"command": text}, "labels": {f"a{text}": text}}
        tree = tree_of(
            {"services": {"a": {**container, "sidecars": {"ports": container}}}, "configs": {"a": {"content": text}}}
        )
        assert isinstance(tree, Table)
        direct, printed = parse_tree(tree, stack="s"), stack(tree_text(tree))
        assert direct.services[0].task_template.container_spec.args == (text,)
        assert (printed.services, printed.configs[0].content) == (direct.services, text.encode())


def mutations(node: Node, others: tuple[Node, ...]) -> Iterator[Node]:
    """Yield the tree with each of its nodes replaced by each of `others`."""
    yield from others
    if isinstance(node, Table):
        for key, value in node.entries.items():
            yield from (replace(node, entries={**node.entries, key: each}) for each in mutations(value, others))
    elif isinstance(node, Sequence):
        for at, item in enumerate(node.items):
            before, after = node.items[:at], node.items[at + 1 :]
            yield from (replace(node, items=(*before, each, *after)) for each in mutations(item, others))


@pytest.mark.long
def test_a_value_of_any_type_in_any_place_is_accepted_or_refused_with_a_position() -> None:
    root = parse_document(EVERY_KEY, "f")
    others = tuple(parse_document("{a: , b: -1, c: [[]], d: {secret: []}}", "f").entries.values())
    messages = []
    for tree in mutations(root, others):
        try:
            if isinstance(tree, Table):
                parse_tree(tree, stack="s")
        except InvalidStackFile as error:
            messages.append(error.message)
    assert len(messages) > 300
    assert [message for message in messages if not message.startswith("f:")] == []


@pytest.mark.parametrize(
    ("refusal", "place"),
    [
        ("companions.shipper.mounts: the bind mount /var/log is not allowed", "24:13"),
        ("companions.proxy.capability_add: capability NET_ADMIN is not allowed", "17:80"),
        ("companions.migrate.mounts: an inherited mount is not allowed", "16:9"),
        ("secrets: secret s_key is not yours", "8:5"),
    ],
)
def test_a_managers_refusal_points_at_the_companions_line(refusal: str, place: str) -> None:
    with pytest.raises(PermissionDenied) as caught, locating_refusals(stack(EVERY_KEY).document, "s"):
        raise PermissionDenied(f"service s_db: {refusal}", remedy="Ask an administrator.", reason=Reason.FIELDS_REFUSED)
    assert caught.value.message == f"0.yml:{place}: service s_db: {refusal}"
