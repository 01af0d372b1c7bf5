"""Wire up the components that manage a node's containers, for the daemon and for host shutdown (`shutdown.py`)."""

import asyncio
import resource
import socket
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo, RootlessLimits, limits_of
from pyswarm.agent_runtime.container.adoption import Adoption
from pyswarm.agent_runtime.container.apparmor import AppArmorProfiles
from pyswarm.agent_runtime.container.containers import Containers
from pyswarm.agent_runtime.container.events import Events
from pyswarm.agent_runtime.container.exits import ExitHandler
from pyswarm.agent_runtime.container.file_settlement import FileSettlement
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.logs.archive import LogArchive
from pyswarm.agent_runtime.container.mounts.database_journals import DatabaseJournals
from pyswarm.agent_runtime.container.mounts.init_layers import InitLayers
from pyswarm.agent_runtime.container.mounts.persistent_volumes import PersistentVolumes
from pyswarm.agent_runtime.container.mounts.seeds import VolumeSeeder
from pyswarm.agent_runtime.container.mounts.written_files import WrittenFileKeeper
from pyswarm.agent_runtime.container.oom_watch import OomWatch
from pyswarm.agent_runtime.container.prepare import Preparer
from pyswarm.agent_runtime.container.recovery import discover
from pyswarm.agent_runtime.container.removal import BackgroundEraser
from pyswarm.agent_runtime.container.spawner.client import SpawnerClient
from pyswarm.agent_runtime.container.spawner.exit_watch import ExitWatch
from pyswarm.agent_runtime.container.state_directory import StateDirectory, StoredContainer
from pyswarm.agent_runtime.container.stopping import ContainerStopper
from pyswarm.agent_runtime.container.update import ContainerUpdater
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.kernel import mounts, syscalls
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.cgroups import layout as cgroup_layout
from pyswarm.agent_runtime.kernel.cgroups.delegation import find_parent
from pyswarm.agent_runtime.kernel.cgroups.limits import Limits
from pyswarm.agent_runtime.kernel.cgroups.manager import CgroupPaths, Cgroups
from pyswarm.agent_runtime.kernel.cgroups.view import CgroupView, make_view
from pyswarm.agent_runtime.kernel.own_capabilities import own_capabilities
from pyswarm.agent_runtime.kernel.seccomp.filters import SeccompFilters
from pyswarm.agent_runtime.pool.mounts import PoolMounts
from pyswarm.agent_runtime.protection.node_protection import NodeProtection
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.agent_runtime.volume.mounted import MountedVolumes
from pyswarm.agent_runtime.volume.mounter import KernelMounter
from pyswarm.agent_runtime.volume.plugins import Plugins
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.common.node.data_root import prepare_data_root
from pyswarm.common.node.lock_file import try_lock
from pyswarm.common.node.probes.apparmor import HostAppArmor
from pyswarm.common.node.probes.id_map import last_mapped_id
from pyswarm.common.node.required_volumes import RequiredVolumes
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.procfs import machine_identity
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.resolv_conf import DnsDefaults
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import LogDriver
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

INIT_PROGRAM = Path(__file__).parent / "kernel" / "pyswarm-init"
"""The container init (`init: true`), which is built from `_init.c` if a compiler was available."""


@dataclass(frozen=True)
class RuntimeComponents:
    """The adopted containers and the components that manage them."""

    paths: NodePaths
    config: NodeSettings
    host: HostInfo
    images: ImageStore
    cgroups: Cgroups
    state: StateDirectory
    volumes: Volumes
    kept_files: KeptFiles
    mounted: MountedVolumes
    pool_mounts: PoolMounts
    apparmor: AppArmorProfiles
    spawner: SpawnerClient
    inventory: Inventory
    protection: NodeProtection
    preparer: Preparer
    locks: ContainerLocks
    launcher: Launcher
    stopping: ContainerStopper
    updater: ContainerUpdater
    containers: Containers
    exits: ExitWatch
    ooms: OomWatch

    def close(self) -> None:
        """Release all resources; containers keep running."""
        self.containers.close()
        self.exits.close()
        self.ooms.close()
        self.mounted.close()
        self.pool_mounts.close()
        self.spawner.close()


async def assemble(
    paths: NodePaths, config: NodeSettings, open_images: Callable[[], ImageStore], tasks: asyncio.TaskGroup
) -> RuntimeComponents:
    """Adopt the containers of this root. Raises FailedPrecondition if a running daemon owns them."""
    prepare_data_root(paths, config.data_root)
    if not try_lock(paths.runtime / "lock"):
        raise FailedPrecondition(
            f"another runtime daemon is using {paths.root}", remedy="Stop that daemon, or use another --root."
        )
    images = open_images()
    _raise_descriptor_limit()
    # A container that runs as the same user must not be able to read this process through /proc.
    syscalls.prctl(n.PR_SET_DUMPABLE, 0)
    layout = cgroup_layout.detect()
    placement = find_parent(config.cgroup_parent, layout, paths.delegated_cgroup_file)
    cgroups = Cgroups(layout, placement.parent, placement.delegated_root, CgroupPaths(paths.run / "runtime/places"))
    cgroups.prepare()
    state = StateDirectory(paths.containers)
    state.prepare()
    paths.logs.mkdir(parents=True, exist_ok=True)
    inventory = Inventory(SYSTEM_CLOCK)
    volumes = Volumes(paths.volumes, SYSTEM_CLOCK.now, _volume_event_emitter(inventory.events), RequiredVolumes(paths))
    volumes.prepare()
    kept_files = KeptFiles(paths.kept_files, SYSTEM_CLOCK.now)
    spawner = SpawnerClient(
        paths.run / "runtime",
        paths.logs / "spawner.log",
        native=config.native_executor,
        on_exit=lambda container_id, ended: exit_handler.on_exit(container_id, ended),
        on_lost=lambda: adoption.on_spawner_lost(),
    )
    view = make_view(cgroups.layout, cgroups.parent, paths.run / "runtime/cgroup")
    protection = NodeProtection(paths, config, cgroups, partial(_configured_limits, inventory))
    protection.priority.lower_own_oom_score()
    host = _host_info(cgroups, paths, view, config)
    pool_mounts = PoolMounts(
        volumes,
        tasks,
        runtime_directory=paths.runtime,
        links=Path(host.pool_links),
        dedicated_mount=config.volumes_pool,
    )
    mounted = MountedVolumes(volumes, KernelMounter(), Plugins(str(paths.volumes)), tasks)
    apparmor = AppArmorProfiles(HostAppArmor(), SYSTEM_CLOCK)
    filters, init_layers = SeccompFilters(paths.runtime / "seccomp"), InitLayers(paths.runtime / "init-layers")
    preparer = Preparer(
        state, cgroups, filters, volumes, pool_mounts, host, init_layers, apparmor, view, protection.caps
    )
    persistent_volumes = PersistentVolumes(preparer, inventory, private=Path(host.secrets))
    locks = ContainerLocks(inventory, tasks)
    launcher = Launcher(preparer, mounted, spawner, SYSTEM_CLOCK)
    stopping = ContainerStopper(inventory, locks, cgroups)
    eraser = BackgroundEraser(tasks)
    exits = ExitWatch()
    ooms = OomWatch(cgroups, lambda container_id, kills: exit_handler.on_oom_kill(container_id, kills))
    exit_handler: ExitHandler = ExitHandler(
        inventory=inventory,
        state=state,
        cgroups=cgroups,
        launcher=launcher,
        spawner=spawner,
        exits=exits,
        ooms=ooms,
        clock=SYSTEM_CLOCK,
        tasks=tasks,
    )
    adoption: Adoption = Adoption(
        inventory=inventory,
        exit_handler=exit_handler,
        state=state,
        cgroups=cgroups,
        launcher=launcher,
        spawner=spawner,
        persistent_volumes=persistent_volumes,
        clock=SYSTEM_CLOCK,
        tasks=tasks,
    )
    containers = Containers(
        inventory=inventory,
        locks=locks,
        stopping=stopping,
        exit_handler=exit_handler,
        launcher=launcher,
        preparer=preparer,
        images=images,
        seeder=VolumeSeeder(volumes, images, inventory, scratch=state.root),
        eraser=eraser,
        log_archive=LogArchive(paths.log_archive, config.logs_archive_size, SYSTEM_CLOCK),
        written_files=WrittenFileKeeper(kept_files, host),
        settlement=FileSettlement(state=state, store=kept_files),
        journals=DatabaseJournals(paths.runtime / "database-journals", preparer),
        persistent_volumes=persistent_volumes,
        clock=SYSTEM_CLOCK,
        tasks=tasks,
        default_log_driver=LogDriver(config.log_driver, dict(config.log_opts)),
    )

    await spawner.connect(may_start=False)
    stored = state.load_all()
    _restore_mounts(state, stored)
    if stored:  # otherwise the first container starts the spawner, which saves 7 MiB until then
        await spawner.connect()
    if stored or spawner.pid is not None or cgroups.names():  # a previous daemon has left something to adopt or remove
        adoption.adopt(discover(stored, owned=spawner.owned, machine=machine_identity()))
    mounted.adopt({record.id: record.config.mounts for record in inventory.running()})
    eraser.add_nowait([*state.leftovers(), *volumes.leftovers(), *kept_files.leftovers()])
    pool_mounts.delete_unfinished()
    images.protect_layers(inventory.layers)
    return RuntimeComponents(
        paths=paths,
        config=config,
        host=host,
        images=images,
        cgroups=cgroups,
        state=state,
        volumes=volumes,
        kept_files=kept_files,
        mounted=mounted,
        pool_mounts=pool_mounts,
        apparmor=apparmor,
        spawner=spawner,
        inventory=inventory,
        protection=protection,
        preparer=preparer,
        locks=locks,
        launcher=launcher,
        stopping=stopping,
        updater=ContainerUpdater(inventory, locks, preparer),
        containers=containers,
        exits=exits,
        ooms=ooms,
    )


def _restore_mounts(state: StateDirectory, stored: Sequence[StoredContainer]) -> None:
    """Unmount what a killed daemon has left, before anything is erased, and mount the layers that a reboot has lost."""
    layers = [(layer, each.record) for each in stored if (layer := state.limited_layer(each.record))]
    roots = {layer.root.resolve() for layer, _ in layers}
    for point in mounts.mounts_below(state.root):
        if point not in roots:
            syscalls.unmount(point)
    for layer, record in layers:
        try:
            has_passed_layer_on = record.config.keeps_files and not path_exists(layer.image)
            if not has_passed_layer_on and not (record.is_alive and layer.root.is_mount()):
                layer.mount()
        except FailedPrecondition as error:
            log.error("failed to mount a container's writable layer; retrying at its start", error=error)


def _configured_limits(inventory: Inventory, container_id: str) -> Limits | None:
    entry = inventory.find(container_id)
    return None if entry is None else limits_of(entry.record.current_config.limits)


def _volume_event_emitter(events: Events) -> Callable[[str, str, str], None]:
    """Return a thread-safe emitter of volume events. On the loop's thread it emits at once, to preserve event order."""
    loop, loop_thread = asyncio.get_running_loop(), threading.get_ident()

    def emit(action: str, name: str, driver: str) -> None:
        if threading.get_ident() == loop_thread:
            events.emit_for("volume", action, name, {"driver": driver or LOCAL})
        else:
            loop.call_soon_threadsafe(emit, action, name, driver)

    return emit


def _raise_descriptor_limit() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _host_info(cgroups: Cgroups, paths: NodePaths, view: CgroupView | None, settings: NodeSettings) -> HostInfo:
    return HostInfo(
        capabilities=own_capabilities("CapBnd"),
        nofile_hard=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        cgroup_parent=cgroups.parent,
        cgroup_v2=not cgroups.layout.v1,
        init_program=str(INIT_PROGRAM) if INIT_PROGRAM.exists() else "",
        containers=str(paths.containers),
        volumes=str(paths.volumes),
        pool_links=str(paths.run / "runtime/cluster-volumes"),
        secrets=str(paths.run / "secrets"),
        oom_score_adj=int(Path("/proc/self/oom_score_adj").read_text()),
        cgroup_names=(*view.directories, *view.shared) if view else (),
        all_cgroups=tuple(cgroups.privileged_view),
        root=str(paths.root),
        hostname=socket.gethostname,
        dns=DnsDefaults(settings.dns, settings.dns_search, settings.dns_opts),
        ulimits=settings.default_ulimits,
        rootless=_rootless_limits(),
    )


def _rootless_limits() -> RootlessLimits | None:
    if (last_id := last_mapped_id()) is None:
        return None
    # Python reports RLIM_INFINITY as -1, and a spec has it as the largest unsigned number.
    hard_rlimits = {name: resource.getrlimit(number)[1] % 2**64 for name, number in n.RLIMIT_NUMBERS.items()}
    return RootlessLimits(last_id, hard_rlimits)
