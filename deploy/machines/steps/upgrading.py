"""`upgrade`: install the package on one manager after another, then on the workers. Nothing is drained: containers keep
running.

A manager is restarted only while all others vote, and the next machine waits until it is back. So a package that does
not start costs one node, and never the quorum.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from pyswarm.deploy.machines import artefacts, records
from pyswarm.deploy.machines.port import Artefact, DeployError, Loss, Machine, MachineState
from pyswarm.deploy.machines.shells import run_script
from pyswarm.deploy.machines.steps.choices import in_turn, is_manager, missing_managers, surplus, votes
from pyswarm.deploy.machines.steps.cluster import Cluster, last_line, no_answer
from pyswarm.deploy.machines.steps.deployment import AGAIN, Deployment, on_each, succeeded
from pyswarm.deploy.machines.steps.facts import Facts, must_fit
from pyswarm.deploy.machines.steps.forming import JOIN_SECONDS, install
from pyswarm.deploy.machines.steps.picture import Member, Picture, objects_in
from pyswarm.deploy.machines.steps.waiting import Lacks, until
from pyswarm.proto.errors import Unreachable


def upgrade(
    deployment: Deployment, artefact: Artefact | None, *, workers_at_once: int = 1, is_dry_run: bool = False
) -> Picture | None:
    """Without an artefact, as in a lab, the daemons are restarted from the installation that they run from."""
    before, say = deployment.record, deployment.say
    wish = replace(before.wish, artefact=artefact)
    warnings = deployment.provider.check(wish)
    if loss := next((each for each in warnings if isinstance(each, Loss)), None):
        raise DeployError(
            f"{wish.name} cannot be upgraded as it is: at any change, {loss}",
            remedy=f"Make a backup. Then `pyswarm deploy up {before.provider} --name {wish.name}` asks, and does so.",
        )
    for warning in warnings:
        say(f"Warning: {warning}")
    cluster = Cluster(deployment)
    picture = cluster.picture()
    # The only manager may be down because of the package that is being replaced.
    if picture.silence and wish.managers > 1:
        raise no_answer(picture)
    if surplus(picture.members, wish):
        raise DeployError(
            "there are more machines than were asked for, as after a `scale` that was interrupted",
            remedy=f"`pyswarm deploy up {before.provider} --name {wish.name}` drains and removes them.",
        )
    members = [each for each in in_turn(picture.members) if each.machine.state is not MachineState.LEAVING]
    facts = dict(zip(members, on_each(members, lambda each: _fitting(deployment, each, artefact)), strict=True))
    behind = [each for each in members if artefact is None or not facts[each].has(artefact)]
    if is_dry_run:
        for each in behind:
            say(f"{each.machine.id} ({each.machine.role}, {facts[each].version}) would be upgraded")
        say("Nothing was changed.")
        return None
    if behind and artefact:
        say("Once all managers run a version that stores a new format, there is no way back: make a backup first.")
        deployment.manner.confirm(f"Install {artefact.name} on {len(behind)} of {len(members)} machines?")
    with records.held(deployment.folder, seen=before):
        if artefact:
            artefact = artefacts.kept(artefact, deployment.folder, is_fetched_here=not deployment.offer.forms_itself)
        deployment.save(replace(before, wish=replace(wish, artefact=artefact)))
        unlock_key = "" if picture.silence else _unlock_key(cluster)
        for each in filter(is_manager, members):
            if each in behind:
                _until_it_can_be_spared(deployment, cluster, each, is_alone=sum(map(is_manager, members)) == 1)
                _renew(deployment, each.machine, artefact)
            # Also one that was upgraded just before an interruption.
            _until_back(deployment, cluster, [each], unlock_key=unlock_key)
        # Only now: machines that join by themselves must not be newer than their managers.
        if deployment.offer.forms_itself:
            deployment.provider.apply(deployment.record.wish)
        _workers(deployment, cluster, [each for each in members if not is_manager(each)], behind, workers_at_once)
        if artefact:
            artefacts.drop_all_but(artefact, deployment.folder)
    return cluster.picture()


def _workers(
    deployment: Deployment, cluster: Cluster, workers: Sequence[Member], behind: Sequence[Member], at_once: int
) -> None:
    waiting = {each.machine.id for each in behind}
    # If the package has broken one worker, a retry must not spread it to the next.
    if doubtful := [each for each in workers if each.machine.id not in waiting and not each.is_ready]:
        _until_back(deployment, cluster, doubtful)
    workers = [each for each in workers if each.machine.id in waiting]
    for start in range(0, len(workers), at_once):
        batch = workers[start : start + at_once]
        on_each(batch, lambda each: _renew(deployment, each.machine, deployment.record.wish.artefact))
        _until_back(deployment, cluster, batch)


def _fitting(deployment: Deployment, member: Member, artefact: Artefact | None) -> Facts:
    machine = member.machine
    if machine.state is MachineState.RUNNING:
        facts = deployment.facts(machine)
        if artefact:
            must_fit(machine.id, facts, artefact)
        if facts.cluster_id:
            return facts
    raise DeployError(
        f"{machine.id} is no running node",
        remedy="Bring it up with `pyswarm deploy up`, or take it out with `pyswarm deploy scale --remove`.",
    )


def _unlock_key(cluster: Cluster) -> str:
    """Return what a restarted manager of an autolocked cluster needs; it stays in this process's memory."""
    done = cluster.attempt("unlock-key", "--quiet")
    if "not autolocked" in done.errors:
        return ""
    return last_line(succeeded(done, "cannot tell whether the managers need an unlock key"))


def _until_it_can_be_spared(deployment: Deployment, cluster: Cluster, member: Member, *, is_alone: bool) -> None:
    if is_alone:
        deployment.say(f"{member.machine.id} is the only manager: no change is possible until it is back")
        return

    def lacking() -> Lacks:
        picture = cluster.picture()
        raft = None if picture.silence else cluster.raft(cluster.manager)
        if raft is None:
            return {"the managers": picture.silence or "they have no quorum"}
        missing = missing_managers(raft, but=member.node.id if member.node else "")
        return dict.fromkeys(missing, f"it must be in reach before {member.machine.id} is restarted")

    until(deployment, lacking)


def _renew(deployment: Deployment, machine: Machine, artefact: Artefact | None) -> None:
    if artefact:
        install(deployment, machine, artefact)
        return
    deployment.say(f"{machine.id}: restarting its daemons")
    done = run_script(deployment.provider.shell(machine), "restart", timeout_seconds=JOIN_SECONDS)
    succeeded(done, f"the daemons of {machine.id} do not stop")


def _until_back(deployment: Deployment, cluster: Cluster, members: Sequence[Member], *, unlock_key: str = "") -> None:
    machines = [each.machine for each in members]
    versions = {machine.id: deployment.facts(machine).version for machine in machines}

    def lacking() -> Lacks:
        # Check the machine itself first: the managers consider a node ready for a while after it has stopped.
        if lacks := {m.id: lack for m in machines if (lack := _own_lack(deployment, cluster, m, unlock_key))}:
            return lacks
        picture = cluster.picture()
        return {"a manager": picture.silence} if picture.silence else _not_at(picture, versions)

    until(deployment, lacking)
    for machine in machines:
        deployment.say(f"{machine.id}: ready with {versions[machine.id]}")


def _own_lack(deployment: Deployment, cluster: Cluster, machine: Machine, unlock_key: str) -> str:
    shell = deployment.provider.shell(machine)
    try:
        done = shell.run("pyswarm", "info", "--format", "json")
        if done.status:
            return done.complaint
        (info,) = objects_in(done.output)
        if info["LocalNodeState"] == "locked":
            if not unlock_key:
                raise DeployError(f"{machine.id} is locked", remedy=f"It needs `pyswarm unlock`. {AGAIN}")
            done = shell.run("pyswarm", "unlock", input=unlock_key.encode(), timeout_seconds=JOIN_SECONDS)
            return done.complaint if done.status else "it was locked"
        if info.get("Error"):
            return str(info["Error"])
        if info["Role"] == "manager":
            raft = cluster.raft(machine)
            return "" if raft and votes(raft, info["NodeID"]) else "it does not vote yet"
    except Unreachable as error:
        return error.message
    return ""


def _not_at(picture: Picture, versions: Mapping[str, str]) -> Lacks:
    lacks = {}
    for each in picture.members:
        if (version := versions.get(each.machine.id)) is not None:
            if each.lack:
                lacks[each.machine.id] = each.lack
            elif each.node and each.node.version != version:
                lacks[each.machine.id] = f"it has {version}, and its daemons are those of {each.node.version}"
    return lacks
