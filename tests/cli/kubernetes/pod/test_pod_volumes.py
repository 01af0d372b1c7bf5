"""A pod's volumes become mounts, configs and secrets at the same paths, with the same modes and owners."""

import pytest
from lib.kubernetes.kubernetes_pods import Translated, config_map, pod_with, refusal, secret, translated

from pyswarm.manager.core.orchestrator.updates.in_place import with_in_place_files
from pyswarm.proto.model.spec import Mount, TaskSpec, files_of
from pyswarm.proto.model.states import MountType

OBJECTS = (
    config_map("c", "{a.conf: A, b.conf: B}"),
    config_map("empty", "{}"),
    secret("s", "{key: K, blank: ''}"),
    "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce]}}",
)


def pod(mounts: str, volumes: str, *, container: str = "", spec: str = "") -> str:
    return pod_with(f"volumeMounts: [{mounts}], {container}", f"volumes: [{volumes}], {spec}")


def mounted(source: str, mount: str = "", **fields: str) -> Translated:
    """Translate a pod that has the volume `source` at /v."""
    return translated(pod(f"{{name: v, mountPath: /v, {mount}}}", f"{{name: v, {source}}}", **fields), *OBJECTS)


def files(result: Translated) -> dict[str, tuple[bytes | None, bool]]:
    """Return each file's content, and whether it is replaced in place."""
    names = {each.path: getattr(each, "secret_name", None) or each.config_name for each in files_of(result.main)}
    return {each.path: (result.payloads[names[each.path]], each.file.in_place) for each in files_of(result.main)}


def directories(result: Translated) -> dict[str, tuple[MountType, bool]]:
    return {mount.target: (mount.type, mount.read_only) for mount in result.main.mounts}


def test_a_config_map_is_a_directory_of_files_that_are_replaced_in_place() -> None:
    result = mounted("configMap: {name: c}")
    assert (files(result), directories(result)) == ({"/v/a.conf": (b"A", True), "/v/b.conf": (b"B", True)}, {})
    assert {(each.file.mode, each.file.uid, each.file.gid) for each in result.main.configs} == {(0o644, "0", "0")}


def test_a_renamed_config_map_changes_more_than_the_files_so_that_tasks_are_replaced() -> None:
    def task_of(name: str, content: str) -> TaskSpec:
        spec = pod("{name: v, mountPath: /v}", f"{{name: v, configMap: {{name: {name}}}}}")
        return translated(spec, config_map(name, f"{{a: {content}}}")).task

    old, edited, renamed = task_of("c-1", "old"), task_of("c-1", "new"), task_of("c-2", "new")
    assert with_in_place_files(old, edited) == edited
    assert with_in_place_files(old, renamed) != renamed


def test_an_empty_value_of_a_secret_is_an_empty_file() -> None:
    assert files(mounted("secret: {secretName: s}")) == {"/v/key": (b"K", True), "/v/blank": (b"", True)}


@pytest.mark.parametrize(("written", "mode"), [("0400", 0o400), ("0o750", 0o750), ("493", 0o755), ("0", 0)])
def test_modes_are_octal_only_with_a_leading_zero(written: str, mode: int) -> None:
    items = "[{key: a.conf, path: a}, {key: b.conf, path: b, mode: 0x1ff, user: 7}]"
    result = mounted(f"configMap: {{name: c, defaultMode: {written}, items: {items}}}")
    assert [(each.file.mode, each.file.uid) for each in result.main.configs] == [(mode, "0"), (0o777, "7")]


def test_fs_group_can_read_the_files() -> None:
    result = mounted("secret: {secretName: s, defaultMode: 0400}", spec="securityContext: {fsGroup: 1001}")
    assert {(each.file.mode, each.file.gid) for each in files_of(result.main)} == {(0o440, "1001")}


def test_sub_path_mounts_one_file_and_declares_no_other() -> None:
    result = mounted("configMap: {name: c}", "subPath: ./b.conf")
    assert (files(result), directories(result), len(result.payloads)) == ({"/v": (b"B", False)}, {}, 1)


def test_sub_path_can_name_a_directory_of_items() -> None:
    result = mounted("configMap: {name: c, items: [{key: a.conf, path: d/a}, {key: b.conf, path: db}]}", "subPath: d")
    assert (files(result), directories(result)) == ({"/v/a": (b"A", False)}, {"/v": (MountType.TASK, True)})


@pytest.mark.parametrize(
    ("source", "mount"),
    [
        ("configMap: {name: empty}", ""),
        ("secret: {secretName: absent, optional: true}", ""),
        ("configMap: {name: c, optional: true, items: [{key: absent, path: a}]}", ""),
        ("configMap: {name: c}", "subPath: absent"),
        ("projected: {sources: []}", "readOnly: true"),
    ],
)
def test_a_volume_without_files_is_an_empty_directory(source: str, mount: str) -> None:
    result = mounted(source, mount)
    assert (files(result), directories(result)) == ({}, {"/v": (MountType.TASK, True)})


def test_a_deeper_mount_hides_the_files_below_it() -> None:
    mounts = """{name: c, mountPath: /etc/app/}, {name: s, mountPath: /etc/app/a.conf, subPath: key},
        {name: tmp, mountPath: /etc/app/cache}, {name: s, mountPath: /etc/app/tls}"""
    volumes = """{name: s, secret: {secretName: s, items: [{key: key, path: key}]}}, {name: tmp, emptyDir: {}},
        {name: c, configMap: {name: c, items: [{key: a.conf, path: a.conf}, {key: b.conf, path: b.conf},
            {key: b.conf, path: cache/hidden}]}}"""
    result = translated(pod(mounts, volumes), *OBJECTS)
    assert files(result) == {
        "/etc/app/a.conf": (b"K", False),
        "/etc/app/b.conf": (b"B", True),
        "/etc/app/tls/key": (b"K", True),
    }
    assert directories(result) == {"/etc/app/cache": (MountType.TASK, False)}


def test_a_volume_with_only_subdirectories_still_hides_the_images_files() -> None:
    result = mounted("configMap: {name: c, items: [{key: a.conf, path: d/a}]}")
    assert (files(result), directories(result)) == ({"/v/d/a": (b"A", True)}, {"/v": (MountType.TASK, True)})


def test_a_projected_volume_joins_its_sources() -> None:
    downward = """[{path: name, fieldRef: {fieldPath: metadata.name}},
        {path: labels, fieldRef: {fieldPath: metadata.labels}},
        {path: cpu, resourceFieldRef: {containerName: app, resource: requests.cpu, divisor: 1m}}]"""
    sources = f"""[{{configMap: {{name: c}}}}, {{secret: {{name: s, items: [{{key: key, path: a.conf}}]}}}},
        {{downwardAPI: {{items: {downward}}}}}]"""
    result = mounted(f"projected: {{sources: {sources}}}", container="resources: {requests: {cpu: 0.25}}")
    assert {path: content for path, (content, _) in files(result).items()} == {
        "/v/a.conf": b"K",
        "/v/b.conf": b"B",
        "/v/name": b"web-{{.Task.ID}}",
        "/v/labels": b'app="web"',
        "/v/cpu": b"250",
    }
    assert [result.payloads[name] for name in result.templates] == [b"web-{{.Task.ID}}"]


@pytest.mark.parametrize(
    ("source", "mount", "expected"),
    [
        ("", "", Mount(MountType.TASK, "v", "/v")),
        ("emptyDir: {}", "subPath: a/", Mount(MountType.TASK, "v", "/v", subpath="a", create_subpath=True)),
        (
            "emptyDir: {medium: Memory, sizeLimit: 1.5Mi}",
            "",
            Mount(MountType.TASK, "v", "/v", in_memory=True, tmpfs_size_bytes=1536 * 1024),
        ),
        ("ephemeral: {volumeClaimTemplate: {spec: {volumeMode: Filesystem}}}", "", Mount(MountType.TASK, "v", "/v")),
        ("hostPath: {path: /srv/, type: Directory}", "readOnly: on", Mount(MountType.BIND, "/srv", "/v", True)),
        ("hostPath: {path: /srv}", "subPath: a", Mount(MountType.BIND, "/srv/a", "/v", create_source=True)),
    ],
)
def test_directories(source: str, mount: str, expected: Mount) -> None:
    assert mounted(source, mount).main.mounts == (expected,)


def test_mounts_of_the_host_can_propagate() -> None:
    (mount,) = mounted("hostPath: {path: /, type: Directory}", "mountPropagation: HostToContainer").main.mounts
    assert mount.rslave


def test_a_claim_is_never_filled_from_the_image() -> None:
    (mount,) = mounted("persistentVolumeClaim: {claimName: data, readOnly: true}").main.mounts
    assert (mount.type, mount.no_copy, mount.read_only) == (MountType.VOLUME, True, True)


def test_sub_path_expr_can_use_the_pods_name() -> None:
    env = "env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]"
    (mount,) = mounted("emptyDir: {}", "subPathExpr: logs/$(POD)", container=env).main.mounts
    assert mount.subpath == "logs/web-{{.Task.ID}}"


def test_an_unmounted_volume_has_no_effect() -> None:
    result = translated(pod("", "{name: a, csi: {driver: x}}, {name: b, secret: {secretName: absent}}"))
    assert (result.main.mounts, result.warnings) == ((), "")


@pytest.mark.parametrize(
    ("source", "mount", "expected"),
    [
        ("csi: {driver: x}", "", "volumes[0].csi is not supported"),
        ("emptydir: {medium: Memory}", "", "Did you mean emptyDir?"),
        ("emptyDir: {medium: HugePages-2Mi}", "", "HugePages is not supported"),
        ("configMap: {name: c}, secret: {secretName: s}", "", "cannot be combined"),
        ("configMap: {}", "", "configMap.name is missing"),
        ("hostPath: {}", "", "hostPath.path is missing"),
        ("configMap: {name: c, defaultMode: 755}", "", "Write octal with a leading 0"),
        ("configMap: {name: c, items: [{key: a.cnf, path: a}]}", "", "Did you mean a.conf?"),
        ("configMap: {name: c, items: [{key: a.conf, path: ../a}]}", "", "must be a relative path inside the volume"),
        ("configMap: {name: c, items: [{key: a.conf, path: a}, {key: b.conf, path: a/b}]}", "", "and as a directory"),
        ("projected: {sources: [{serviceAccountToken: {path: t}}]}", "", "Only the Kubernetes API can provide it"),
        ("hostPath: {path: srv}", "", "must be an absolute path"),
        ("hostPath: {path: /srv}", "subPath: ../etc", "must be a relative path inside the volume"),
        ("emptyDir: {}", "subPathExpr: $(UNSET)", "uses $(UNSET), which has no value"),
        ("emptyDir: {}", "}, {name: v, mountPath: /v/", "mounts a second volume at /v"),
        ("emptyDir: {}", "}, {name: w, mountPath: /w", 'names "w", which is not a volume of the pod'),
    ],
)
def test_refusals(source: str, mount: str, expected: str) -> None:
    assert expected in refusal(pod(f"{{name: v, mountPath: /v, {mount}}}", f"{{name: v, {source}}}"), *OBJECTS)
