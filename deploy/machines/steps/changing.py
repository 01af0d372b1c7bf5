"""`up` and `scale`: validate, show the price, confirm, and then converge a deployment on its new record.

New machines are ready before old ones are removed, so that tasks and the managers' quorum have somewhere to move.
"""

from collections.abc import Sequence
from dataclasses import replace

from pyswarm.deploy.machines import artefacts, records
from pyswarm.deploy.machines.port import DeployError, Loss, Machine, MachineState, Role, Wish
from pyswarm.deploy.machines.records import Record
from pyswarm.deploy.machines.steps.choices import must_be_possible, staying, surplus, wanted
from pyswarm.deploy.machines.steps.cluster import Cluster, no_answer
from pyswarm.deploy.machines.steps.deployment import Deployment, on_each
from pyswarm.deploy.machines.steps.forming import form
from pyswarm.deploy.machines.steps.picture import Picture, objects_in, picture_of
from pyswarm.deploy.machines.steps.prices import price_text
from pyswarm.deploy.machines.steps.retiring import retire
from pyswarm.deploy.machines.steps.waiting import until_ready
from pyswarm.proto.errors import Unreachable


def change(
    deployment: Deployment, *, before: Record | None, remove: Sequence[Machine] = (), is_dry_run: bool = False
) -> Picture | None:
    """Return the cluster's state once all nodes are ready, or None after a dry run. `remove` names machines
    to remove.
    """
    provider, wish, say = deployment.provider, deployment.record.wish, deployment.say
    must_be_possible(wish)
    warnings = provider.check(wish)
    for warning in warnings:
        say(f"Warning: {warning}")
    cluster = Cluster(deployment)
    there = picture_of(provider.machines() if before else (), [])
    going = remove or _going(deployment, cluster, there, before)
    meanwhile = _with_those_that_go(wish, there, going)
    price = provider.price(wish)
    if is_dry_run:
        for line in provider.plan(meanwhile):
            say(line)
    for line in on_each(going, lambda machine: _farewell(deployment, machine)):
        say(line)
    if price.items:
        say(price_text(price))
    if is_dry_run:
        say("Nothing was changed.")
        return None
    is_lossy = going or any(isinstance(warning, Loss) for warning in warnings)
    if is_lossy or (price.items and not _was_agreed(deployment.record, before)):
        deployment.manner.confirm("Go on?")
    with records.held(deployment.folder, seen=before):
        if wish.artefact:
            copy = artefacts.kept(wish.artefact, deployment.folder, is_fetched_here=not deployment.offer.forms_itself)
            wish, meanwhile = replace(wish, artefact=copy), replace(meanwhile, artefact=copy)
        deployment.save(replace(deployment.record, wish=wish))
        return _carry_out(deployment, cluster, meanwhile, going)


def _carry_out(deployment: Deployment, cluster: Cluster, meanwhile: Wish, going: Sequence[Machine]) -> Picture:
    provider, wish = deployment.provider, deployment.record.wish
    leaving = {machine.id for machine in going}
    provider.apply(meanwhile)
    if not deployment.offer.forms_itself:
        form(deployment, cluster, [machine for machine in provider.machines() if machine.id not in leaving])
    picture = until_ready(deployment, cluster, wish, leaving=leaving)
    if deployment.offer.forms_itself:
        deployment.note_cluster(deployment.facts(cluster.manager).cluster_id)
    if going:
        retire(deployment, cluster, going)
        provider.remove(going, wish)
        picture = cluster.picture()
    return picture


def _was_agreed(record: Record, before: Record | None) -> bool:
    return before is not None and (record.wish, record.options) == (before.wish, before.options)


def _going(deployment: Deployment, cluster: Cluster, there: Picture, before: Record | None) -> list[Machine]:
    record = deployment.record
    if deployment.offer.names_machines:
        listed = {machine for role in Role for machine in record.options.machines(role)}
        going = [each.machine for each in there.members if each.machine.id not in listed]
        managers = [each.machine for each in staying(there.members, Role.MANAGER)]
        if record.cluster_id and managers and all(machine in going for machine in managers):
            deployment.say(
                "Warning: all managers are replaced. Nodes that are off meanwhile will not find the new ones."
            )
        return going
    if not surplus(there.members, record.wish):
        return []
    picture = cluster.picture()
    if picture.silence and before is not None and before.cluster_id:
        raise no_answer(picture)
    if picture.silence:
        raise DeployError(
            "the deployment has more machines than that, and no cluster that could give them up yet",
            remedy="Let `pyswarm deploy up` end with the earlier numbers, or begin anew after `pyswarm deploy down`.",
        )
    return [each.machine for each in surplus(picture.members, record.wish)]


def _with_those_that_go(wish: Wish, there: Picture, going: Sequence[Machine]) -> Wish:
    """Return an interim desired state that still counts the machines to remove, so that the provider deletes none by
    itself.
    """
    if not going:
        return wish
    managers, workers = (max(wanted(wish, role), len(staying(there.members, role))) for role in Role)
    return replace(wish, managers=managers, workers=workers)


def _farewell(deployment: Deployment, machine: Machine) -> str:
    line = f"{machine.id} ({machine.role}) is drained and removed."
    if machine.state is not MachineState.RUNNING:
        return line
    try:
        done = deployment.provider.shell(machine).run("pyswarm", "volume", "ls", "--format", "json")
    except Unreachable:
        return f"{line} It is out of reach."
    volumes = [each["Name"] for each in objects_in(done.output)]
    return f"{line} The cluster loses its volumes: {', '.join(volumes)}." if volumes else line
